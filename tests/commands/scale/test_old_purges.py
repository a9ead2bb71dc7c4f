"""Guards against moves that make real nodes miss a purge, repeat one, or replicate for ever.

A document that is created again with the same content gets the same revision as before its purge,
so a repeated purge removes it.
"""

import signal

import pytest

from couchdiscover.net.workers import batches
from tests.support.histories.moving import BEFORE_SHARD_FILE
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.remedies import Operator, json_values
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.pod_exec import STDIN
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

PAGE = "docs/how-to/moving-data.md"
FIRST = "couchdb-0"
KEPT = 600
RETURNING = [f"returning-{number}" for number in range(20)]
"""The documents that are purged first, and later created again."""


def create(sandbox, names, database="orders"):
    """Returns each new document's ID and revisions."""
    body = {"docs": [{"_id": name} for name in names]}
    rows = ask(sandbox, FIRST, f"/{database}/_bulk_docs", "POST", body)
    return [(row["id"], [row["rev"]]) for row in rows]


def synchronize(sandbox):
    """Waits for CouchDB's replications, the last of which begins 5 s after a change."""
    ask(sandbox, FIRST, "/orders/_sync_shards", "POST")
    sandbox.network.sleep(8)


def purge(sandbox, documents, database="orders"):
    for batch in batches(documents, len(RETURNING)):
        ask(sandbox, FIRST, f"/{database}/_purge", "POST", dict(batch))


def with_old_purges(sandbox, count=300, n=3):
    """Forms a cluster whose copies will forget the purges of ``RETURNING`` when they compact.

    ``count`` purges follow these. With None, nothing is purged at all.
    """
    put(form_cluster(sandbox), FIRST, f"/orders?q=1&n={min(n, len(sandbox.pods))}")
    put(sandbox, FIRST, "/orders/_purged_infos_limit", 100)
    create(sandbox, (f"kept-{number}" for number in range(KEPT)))
    if count is None:
        return sandbox
    purged = create(sandbox, [*RETURNING, *(f"purged-{number}" for number in range(count))])
    synchronize(sandbox)
    purge(sandbox, purged)
    synchronize(sandbox)
    return sandbox


def return_and_forget(sandbox, pods):
    """Creates the documents again, and lets the copies on these pods forget their purges."""
    create(sandbox, RETURNING)
    paths = dict(paths_by_pod(sandbox, "orders"))
    for pod in pods:
        ask(sandbox, pod, f"{paths[pod]}/_compact", "POST", {})
    synchronize(sandbox)


def move(sandbox, *words, patches=""):
    patches = f"seed_small_files expect_short_requests {patches}"
    return start(sandbox, *words, "--timeout=60s", TEST_PATCHES=patches)


def scale(sandbox, replicas, patches=""):
    return move(sandbox, "scale", f"--replicas={replicas}", "--copy-files", patches=patches)


def count_documents(sandbox, database="orders"):
    """Returns the number of documents in each mapped copy."""
    return [ask(sandbox, *copy)["doc_count"] for copy in paths_by_pod(sandbox, database)]


def assert_returned(sandbox):
    def has_all(pod, path):
        return all(send_request(sandbox, pod, f"{path}/{name}").ok for name in RETURNING)

    synchronize(sandbox)
    copies = paths_by_pod(sandbox, "orders")
    assert len(copies) == len(sandbox.pods)
    wait_until(lambda: all(has_all(*copy) for copy in copies), 30, pause=1)
    run(sandbox, "check", "--all-copies", "--wait").expect(0)


@pytest.mark.parametrize("pod", [FIRST, "couchdb-1"])
def test_only_one_copy_has_forgotten_purges(real_sandbox, pod):
    sandbox = with_old_purges(real_sandbox(2))
    return_and_forget(sandbox, [pod])
    assert "its range has had purges" in scale(sandbox, 3).wait(300).expect(0).err
    assert_returned(sandbox)


def test_the_source_has_forgotten_its_only_purge(real_sandbox):
    """On 3.5.2, the ``purge_seq`` of two copies falls back to 0, and the third sends it again."""
    sandbox = form_cluster(real_sandbox(4))
    put(sandbox, FIRST, "/orders?q=1&n=3")
    create(sandbox, (f"kept-{number}" for number in range(KEPT)))
    purged = create(sandbox, RETURNING[:1])
    synchronize(sandbox)
    purge(sandbox, purged)
    synchronize(sandbox)
    return_and_forget(sandbox, dict(paths_by_pod(sandbox, "orders")))
    _, source = min((ask(sandbox, *c)["purge_seq"], c[0]) for c in paths_by_pod(sandbox, "orders"))
    ended = move(sandbox, "drain", f"--pod={source}", "--copy-files").wait(300).expect(0)
    assert "its range has had purges" in ended.err
    synchronize(sandbox)
    assert count_documents(sandbox) == [KEPT + len(RETURNING)] * 3


def test_the_first_purges_come_during_the_seed_and_are_forgotten(real_sandbox):
    sandbox = with_old_purges(real_sandbox(1), count=None)
    later = create(sandbox, (f"later-{number}" for number in range(150)))

    def purge_and_forget(_):
        purge(sandbox, later)
        return_and_forget(sandbox, [FIRST])

    sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, purge_and_forget)
    assert "its range has had purges" in scale(sandbox, 2).wait(300).expect(0).err
    assert_returned(sandbox)
    assert count_documents(sandbox) == [KEPT + len(RETURNING)] * 2


def test_many_purges_follow_a_killed_seed(real_sandbox):
    sandbox = with_old_purges(real_sandbox(1), count=None)
    later = create(sandbox, (f"later-{number}" for number in range(150)))
    assert scale(sandbox, 2, "die_after_rename").wait(300).code == -signal.SIGKILL
    purge(sandbox, later)
    return_and_forget(sandbox, [FIRST])
    scale(sandbox, 2).wait(300).expect(0)
    assert count_documents(sandbox) == [KEPT + len(RETURNING)] * 2


def test_a_range_returns_to_a_file_with_purges_that_the_others_have_forgotten(real_sandbox):
    """The old file lacks the documents that were created again, so it could not return them."""
    sandbox = with_old_purges(real_sandbox(2), n=1)
    ((first, _),) = paths_by_pod(sandbox, "orders")
    (second,) = {*sandbox.pods} - {first}
    drain = "drain", "--allow-one-copy"
    configure(sandbox, sandbox.pods, "cluster/n", "1")
    move(sandbox, *drain, f"--pod={first}").wait(300).expect(0)
    run(sandbox, *drain, "--cancel").expect(0)
    return_and_forget(sandbox, [second])
    move(sandbox, *drain, f"--pod={second}").wait(300).expect(0)
    assert count_documents(sandbox) == [KEPT + len(RETURNING)]


def test_a_late_write_does_not_make_an_old_file_repeat_its_purges(real_sandbox):
    sandbox = with_old_purges(real_sandbox(2), n=1)
    configure(sandbox, sandbox.pods, "cluster/n", "1")
    ((old, path),) = paths_by_pod(sandbox, "orders")
    drain = "drain", "--allow-one-copy", f"--pod={old}"
    assert move(sandbox, *drain, patches="die_after_the_edit").wait(300).code == -signal.SIGKILL
    returning = create(sandbox, RETURNING)
    synchronize(sandbox)
    purge(sandbox, returning)
    synchronize(sandbox)
    create(sandbox, RETURNING)
    move(sandbox, *drain).wait(300).expect(0)

    ((new, _),) = paths_by_pod(sandbox, "orders")
    # The old file has a purge that the new copy is about to forget.
    purge(sandbox, create(sandbox, (f"later-{number}" for number in range(150))))
    ask(sandbox, new, f"{path}/_compact", "POST", {})
    wait_until(lambda: not ask(sandbox, new, path)["compact_running"])
    put(sandbox, old, f"{path}/late", {})
    sandbox.network.sleep(15)  # it replicates after 5 s, unless 3.3 misses the forgotten purges
    is_replicated = send_request(sandbox, new, f"{path}/late").ok
    assert is_replicated or ask(sandbox, new, "/")["version"].startswith("3.3")
    assert count_documents(sandbox) == [KEPT + len(RETURNING) + is_replicated]


def with_many_purges(sandbox, databases):
    """Adds a node to a cluster whose databases need several batches for their purges alone."""
    for name in databases:
        put(form_cluster(sandbox), FIRST, f"/{name}?q=1")
        create(sandbox, (f"kept-{number}" for number in range(KEPT)), name)
        purge(sandbox, create(sandbox, (f"purged-{number}" for number in range(2500)), name), name)
    return sandbox


def test_several_idle_databases_with_many_purges_move_in_one_run(real_sandbox):
    databases = "orders", "invoices", "customers", "articles"
    sandbox = with_many_purges(real_sandbox(1), databases)
    scale(sandbox, 2).wait(300).expect(0)
    for name in databases:
        assert count_documents(sandbox, name) == [KEPT] * 2


def test_no_push_outlasts_an_interrupted_command(real_sandbox):
    """The push is slow, because it sends one document at a time."""
    sandbox = with_many_purges(real_sandbox(1), ["orders"])
    ((_, path),) = paths_by_pod(sandbox, "orders")
    sandbox.scale(2)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "2")
    configure(sandbox, sandbox.pods, "mem3/sync_delay", "600000")
    configure(sandbox, sandbox.pods, "mem3/sync_batch_size", "1")
    moving = move(sandbox, "rebalance")
    wait_until(lambda: send_request(sandbox, "couchdb-1", path).ok)
    moving.send_signal(signal.SIGTERM)
    moving.wait().expect(143)
    sandbox.network.sleep(5)
    assert ask(sandbox, FIRST, "/_node/_local/_system")["internal_replication_jobs"] == 0


@pytest.mark.runs(PAGE, "url=")
def test_rebuilding_a_view_returns_a_document_that_a_purge_has_hidden(real_sandbox, tmp_path):
    sandbox = form_cluster(real_sandbox(1))
    put(sandbox, FIRST, "/orders?q=1")
    design = {"views": {"by_date": {"map": "function (doc) { emit(doc._id, '\\n') }"}}}
    put(sandbox, FIRST, "/orders/_design/reports", design)
    create(sandbox, RETURNING)
    view = "/orders/_design/reports/_view/by_date"
    assert ask(sandbox, FIRST, view)["total_rows"] == len(RETURNING)
    purge(sandbox, [(RETURNING[0], [f"1-{'0' * 32}"])])  # like one that CouchDB repeats
    assert ask(sandbox, FIRST, view)["total_rows"] == len(RETURNING) - 1
    output = Operator(sandbox, tmp_path).type(block_of(ROOT / PAGE, "url="))
    assert json_values(output)[-1]["total_rows"] == len(RETURNING)


@pytest.mark.parametrize("option", [(), ("--copy-files",)], ids=["plain", "seeded"])
def test_a_view_that_is_added_during_a_move_is_built_in_each_range(real_sandbox, option):
    """One of the two ranges gets no write, not even the design document."""
    sandbox = form_cluster(real_sandbox(1))
    put(sandbox, FIRST, "/orders?q=2")
    create(sandbox, (f"kept-{number}" for number in range(4 * KEPT)))
    moving = move(sandbox, "scale", "--replicas=2", *option, patches="add_a_view_late")
    moving.wait(400).expect(0)
    sandbox.stop(FIRST)
    view = ask(sandbox, "couchdb-1", "/orders/_design/late/_view/all?update=false&limit=0")
    assert view["total_rows"] == 4 * KEPT
