"""Guards against moves that make real nodes miss a purge, repeat one, or replicate for ever.

A document that is created again with the same content gets the same revision as before its purge,
so a repeated purge removes it. Each database is one scenario, and those of a test share its runs.
"""

import re
import signal

import pytest

from couchdiscover.couch.releases import Behaviour
from couchdiscover.net.workers import batches
from tests.support.histories.moving import BEFORE_SHARD_FILE
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.remedies import Operator, json_values
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import ask, put, send_request, stop_pods
from tests.support.setups.pod_exec import STDIN
from tests.support.setups.real_moves import create_on, move, start_move, wait_for_kill
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = "docs/how-to/moving-data.md"
FIRST, SECOND = "couchdb-0", "couchdb-1"
KEPT = 600
RETURNING = [f"returning-{number}" for number in range(20)]
"""The documents that are purged first, and later created again."""
ALL = KEPT + len(RETURNING)

TIMEOUT = "--timeout=60s"
SEEDING = "seed_small_files"


def numbered(kind, count):
    return [f"{kind}-{number}" for number in range(count)]


def create(sandbox, database, names):
    """Returns each new document's ID and revisions."""
    body = {"docs": [{"_id": name} for name in names]}
    rows = ask(sandbox, FIRST, f"/{database}/_bulk_docs", "POST", body)
    return [(row["id"], [row["rev"]]) for row in rows]


def synchronize(sandbox, *databases):
    """Waits for CouchDB's replications, the last of which begins 5 s after a change."""
    for database in databases:
        ask(sandbox, FIRST, f"/{database}/_sync_shards", "POST")
    sandbox.network.sleep(8)


def purge(sandbox, database, documents):
    for batch in batches(documents, len(RETURNING)):
        ask(sandbox, FIRST, f"/{database}/_purge", "POST", dict(batch))


def add_database(sandbox, database, pods, names):
    """Creates a database that remembers 100 purges, and returns the documents with these names."""
    create_on(sandbox, database, pods)
    put(sandbox, FIRST, f"/{database}/_purged_infos_limit", 100)
    create(sandbox, database, numbered("kept", KEPT))
    return create(sandbox, database, names)


def add_old_purges(sandbox, databases, pods):
    """Creates databases whose copies will forget the purges of ``RETURNING`` when they compact."""
    names = [*RETURNING, *numbered("purged", 300)]
    documents = {database: add_database(sandbox, database, pods, names) for database in databases}
    synchronize(sandbox, *databases)
    for database in databases:
        purge(sandbox, database, documents[database])
    synchronize(sandbox, *databases)


def add_many_purges(sandbox, database):
    """Creates a database on the only node, which needs several batches for its purges alone."""
    put(sandbox, FIRST, f"/{database}?q=1")
    create(sandbox, database, numbered("kept", KEPT))
    purge(sandbox, database, create(sandbox, database, numbered("purged", 2500)))


def return_and_forget(sandbox, database, pods):
    """Creates the documents again, and lets the copies on these pods forget their purges."""
    create(sandbox, database, RETURNING)
    paths = dict(paths_by_pod(sandbox, database))
    for pod in pods:
        ask(sandbox, pod, f"{paths[pod]}/_compact", "POST", {})
    wait_until(lambda: not any(ask(sandbox, pod, paths[pod])["compact_running"] for pod in pods))


def count_documents(sandbox, database):
    """Returns the number of documents in each mapped copy."""
    return [ask(sandbox, *copy)["doc_count"] for copy in paths_by_pod(sandbox, database)]


def assert_returned(sandbox, databases, copies):
    synchronize(sandbox, *databases)
    counts = {database: count_documents(sandbox, database) for database in databases}
    assert counts == {database: [ALL] * copies for database in databases}
    run(sandbox, "check", "--all-copies", "--wait").expect(0)


def not_seeded(ended):
    """Returns the databases whose files a run has refused to copy because of their purges."""
    return set(re.findall(r"Cannot copy shards/\S+/(\S+)\.\d+, .* has had purges", ended.err))


@pytest.mark.moves
def test_only_one_copy_has_forgotten_purges_and_a_view_is_added_late(real_sandbox):
    """One of the two seeded ranges of ``orders`` gets no write, not even the design document."""
    sandbox = form_cluster(real_sandbox(2))
    forgetting = {"forgotten-on-first": FIRST, "forgotten-on-second": SECOND}
    add_old_purges(sandbox, forgetting, sandbox.pods)
    for database, pod in forgetting.items():
        return_and_forget(sandbox, database, [pod])
    put(sandbox, FIRST, "/orders?q=2")
    create(sandbox, "orders", numbered("kept", 4 * KEPT))
    synchronize(sandbox, *forgetting)
    words = "scale", "--replicas=3", "--copy-files", TIMEOUT
    ended = move(sandbox, *words, patches=f"{SEEDING} add_a_view_late")
    assert not_seeded(ended) == {*forgetting}
    assert_returned(sandbox, forgetting, copies=3)
    stop_pods(sandbox, FIRST, SECOND)
    view = ask(sandbox, "couchdb-2", "/orders/_design/late/_view/all?update=false&limit=0")
    assert view["total_rows"] == 4 * KEPT


@pytest.mark.moves
def test_the_source_has_forgotten_its_only_purge(real_sandbox):
    """On 3.5.2, the ``purge_seq`` of two copies falls back to 0, and the third sends it again."""
    sandbox = form_cluster(real_sandbox(4))
    put(sandbox, FIRST, "/orders?q=1&n=3")
    create(sandbox, "orders", numbered("kept", KEPT))
    purged = create(sandbox, "orders", RETURNING[:1])
    synchronize(sandbox, "orders")
    purge(sandbox, "orders", purged)
    synchronize(sandbox, "orders")
    copies = paths_by_pod(sandbox, "orders")
    return_and_forget(sandbox, "orders", dict(copies))
    synchronize(sandbox, "orders")
    _, source = min((ask(sandbox, pod, path)["purge_seq"], pod) for pod, path in copies)
    ended = move(sandbox, "drain", f"--pod={source}", "--copy-files", TIMEOUT, patches=SEEDING)
    assert not_seeded(ended) == {"orders"}
    synchronize(sandbox, "orders")
    assert count_documents(sandbox, "orders") == [ALL] * 3


@pytest.mark.moves
def test_purges_come_during_a_seed_and_after_a_killed_seed_beside_idle_databases(real_sandbox):
    sandbox = form_cluster(real_sandbox(1))
    seeded, idle = ("orders", "invoices"), numbered("idle", 4)
    later = {name: add_database(sandbox, name, [FIRST], numbered("later", 150)) for name in seeded}
    for database in idle:
        add_many_purges(sandbox, database)

    def purge_and_forget(database):
        purge(sandbox, database, later[database])
        return_and_forget(sandbox, database, [FIRST])

    words = "scale", "--replicas=2", "--copy-files", TIMEOUT
    wait_for_kill(sandbox, start_move(sandbox, *words, patches=f"{SEEDING} die_after_rename"))
    files = str(ask(sandbox, SECOND, "/_node/_local/_all_dbs"))
    (killed,) = (database for database in seeded if f"/{database}." in files)
    (other,) = {*seeded} - {killed}
    purge_and_forget(killed)
    sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, lambda _: purge_and_forget(other))
    assert not_seeded(move(sandbox, *words, patches=SEEDING)) == {*seeded, *idle}
    assert_returned(sandbox, seeded, copies=2)
    assert [count_documents(sandbox, database) for database in idle] == [[KEPT] * 2] * len(idle)


@pytest.mark.moves
def test_an_old_file_repeats_no_purge_after_a_late_write_or_when_its_range_returns(real_sandbox):
    sandbox = form_cluster(real_sandbox(2))
    add_old_purges(sandbox, ["late", "returning"], [FIRST])
    configure(sandbox, sandbox.pods, "cluster/n", "1")
    ((_, path),) = paths_by_pod(sandbox, "late")
    drain = "drain", "--allow-one-copy", TIMEOUT
    killed = start_move(sandbox, *drain, f"--pod={FIRST}", patches="die_after_the_edit")
    wait_for_kill(sandbox, killed)
    documents = create(sandbox, "late", RETURNING)
    synchronize(sandbox, "late")
    purge(sandbox, "late", documents)
    synchronize(sandbox, "late")
    create(sandbox, "late", RETURNING)
    move(sandbox, *drain, f"--pod={FIRST}")

    # The old file has a purge that the new copy is about to forget.
    purge(sandbox, "late", create(sandbox, "late", numbered("later", 150)))
    ask(sandbox, SECOND, f"{path}/_compact", "POST", {})
    wait_until(lambda: not ask(sandbox, SECOND, path)["compact_running"])
    put(sandbox, FIRST, f"{path}/late", {})
    # The other old file lacks the documents that are created again, so it could not return them.
    return_and_forget(sandbox, "returning", [SECOND])
    sandbox.network.sleep(15)  # it replicates after 5 s, unless 3.3 misses the forgotten purges
    is_replicated = send_request(sandbox, SECOND, f"{path}/late").ok
    version = ask(sandbox, SECOND, "/")["version"]
    is_expected = Behaviour.USES_UNMAPPED_FILES.holds_in(version)
    assert is_replicated == is_expected or version.startswith("3.3")
    assert count_documents(sandbox, "late") == [ALL + is_replicated]

    ask(sandbox, FIRST, "/late", "DELETE")
    move(sandbox, *drain, "--cancel")
    move(sandbox, *drain, f"--pod={SECOND}")
    assert count_documents(sandbox, "returning") == [ALL]


@pytest.mark.moves
def test_no_push_outlasts_an_interrupted_command(real_sandbox):
    """The push is slow, because it sends one document at a time."""
    sandbox = form_cluster(real_sandbox(1))
    add_many_purges(sandbox, "orders")
    ((_, path),) = paths_by_pod(sandbox, "orders")
    sandbox.scale(2)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "2")
    configure(sandbox, sandbox.pods, "mem3/sync_delay", "600000")
    configure(sandbox, sandbox.pods, "mem3/sync_batch_size", "1")
    moving = start_move(sandbox, "rebalance", TIMEOUT)
    wait_until(lambda: send_request(sandbox, SECOND, path).ok)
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
    create(sandbox, "orders", RETURNING)
    view = "/orders/_design/reports/_view/by_date"
    assert ask(sandbox, FIRST, view)["total_rows"] == len(RETURNING)
    purge(sandbox, "orders", [(RETURNING[0], [f"1-{'0' * 32}"])])  # like one that CouchDB repeats
    is_hidden = Behaviour.EMPTY_PURGES_EMPTY_VIEWS.holds_in(ask(sandbox, FIRST, "/")["version"])
    assert ask(sandbox, FIRST, view)["total_rows"] == len(RETURNING) - is_hidden
    output = Operator(sandbox, tmp_path).type(block_of(ROOT / PAGE, "url="))
    assert json_values(output)[-1]["total_rows"] == len(RETURNING)
