"""Guards against seeds that make real nodes miss a purge, repeat one, or replicate for ever.

A document that is created again with the same content gets the same revision as before its purge,
so a repeated purge removes it.
"""

import signal
from collections.abc import Iterable

import pytest

from couchdiscover.net.workers import batches
from tests.support.histories.seeding import BEFORE_SHARD_FILE
from tests.support.running.processes import Running
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import Make, ask, put, send_request
from tests.support.setups.pod_exec import STDIN
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST = "couchdb-0"
KEPT = 600
RETURNING = [f"returning-{number}" for number in range(20)]
"""The documents that are purged first, and later created again."""


def create(sandbox: Sandbox, names: Iterable[str]) -> list[tuple[str, list[str]]]:
    """Returns each new document's ID and revisions."""
    body = {"docs": [{"_id": name} for name in names]}
    rows = ask(sandbox, FIRST, "/orders/_bulk_docs", "POST", body)
    return [(row["id"], [row["rev"]]) for row in rows]


def synchronize(sandbox: Sandbox) -> None:
    """Waits for CouchDB's replications, the last of which begins 5 s after a change."""
    ask(sandbox, FIRST, "/orders/_sync_shards", "POST")
    sandbox.network.sleep(8)


def purge(sandbox: Sandbox, documents: Iterable[tuple[str, list[str]]]) -> None:
    for batch in batches(documents, len(RETURNING)):
        ask(sandbox, FIRST, "/orders/_purge", "POST", dict(batch))


def with_old_purges(sandbox: Sandbox, limit: int = 100, count: int = 300) -> Sandbox:
    """Forms a cluster whose copies will forget the purges of ``RETURNING`` when they compact."""
    put(form_cluster(sandbox), FIRST, f"/orders?q=1&n={min(3, len(sandbox.pods))}")
    put(sandbox, FIRST, "/orders/_purged_infos_limit", limit)
    create(sandbox, (f"kept-{number}" for number in range(KEPT)))
    purged = create(sandbox, [*RETURNING, *(f"purged-{number}" for number in range(count))])
    synchronize(sandbox)
    purge(sandbox, purged)
    synchronize(sandbox)
    return sandbox


def return_and_forget(sandbox: Sandbox, pods: Iterable[str]) -> None:
    """Creates the documents again, and lets the copies on these pods forget their purges."""
    create(sandbox, RETURNING)
    paths = dict(paths_by_pod(sandbox, "orders"))
    for pod in pods:
        ask(sandbox, pod, f"{paths[pod]}/_compact", "POST", {})
    synchronize(sandbox)


def move(sandbox: Sandbox, *words: str, patches: str = "") -> Running:
    patches = f"seed_small_files expect_short_requests {patches}"
    return start(sandbox, *words, "--timeout=60s", TEST_PATCHES=patches)


def scale(sandbox: Sandbox, replicas: int, patches: str = "") -> Running:
    return move(sandbox, "scale", f"--replicas={replicas}", "--copy-files", patches=patches)


def count_documents(sandbox: Sandbox) -> list[int]:
    """Returns the number of documents in each mapped copy."""
    return [ask(sandbox, *copy)["doc_count"] for copy in paths_by_pod(sandbox, "orders")]


def assert_returned(sandbox: Sandbox) -> None:
    def has_all(pod: str, path: str) -> bool:
        return all(send_request(sandbox, pod, f"{path}/{name}").ok for name in RETURNING)

    synchronize(sandbox)
    copies = paths_by_pod(sandbox, "orders")
    assert len(copies) == len(sandbox.pods)
    wait_until(lambda: all(has_all(*copy) for copy in copies), 30, pause=1)
    run(sandbox, "check", "--all-copies", "--wait").expect(0)


@pytest.mark.parametrize("nodes", [1, 2])
def test_all_copies_forget_purges_during_the_seed(real_sandbox: Make, nodes: int) -> None:
    sandbox = with_old_purges(real_sandbox(nodes))
    old_pods = [*sandbox.pods]
    sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, lambda _: return_and_forget(sandbox, old_pods))
    assert "Copied the files of " in scale(sandbox, nodes + 1).wait(300).expect(0).err
    assert_returned(sandbox)


def test_all_copies_forget_purges_after_a_killed_seed(real_sandbox: Make) -> None:
    sandbox = with_old_purges(real_sandbox(2))
    old_pods = [*sandbox.pods]
    assert scale(sandbox, 3, "die_after_rename").wait(300).code == -signal.SIGKILL
    return_and_forget(sandbox, old_pods)
    scale(sandbox, 3).wait(300).expect(0)
    assert_returned(sandbox)


@pytest.mark.parametrize("pod", [FIRST, "couchdb-1"])
def test_only_one_copy_has_forgotten_purges(real_sandbox: Make, pod: str) -> None:
    sandbox = with_old_purges(real_sandbox(2))
    return_and_forget(sandbox, [pod])
    assert "Copied the files of " in scale(sandbox, 3).wait(300).expect(0).err
    assert_returned(sandbox)


def test_a_run_is_killed_after_two_seeds_from_one_source(real_sandbox: Make) -> None:
    """With so many purges, a push to either file would never end without its purge checkpoint."""
    sandbox = with_old_purges(real_sandbox(1), limit=1000, count=1800)
    create(sandbox, RETURNING)
    assert scale(sandbox, 3, "die_after_two_seeds").wait(300).code == -signal.SIGKILL
    scale(sandbox, 3).wait(300).expect(0)
    assert_returned(sandbox)


def test_the_source_forgets_purges_that_the_seed_has_missed(real_sandbox: Make) -> None:
    sandbox = with_old_purges(real_sandbox(1), count=0)
    later = create(sandbox, (f"later-{number}" for number in range(150)))

    def purge_and_forget(_: object) -> None:
        purge(sandbox, later)
        return_and_forget(sandbox, [FIRST])

    sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, purge_and_forget)
    assert "Copied the files of " in scale(sandbox, 2).wait(300).expect(0).err
    assert_returned(sandbox)
    assert count_documents(sandbox) == [KEPT + len(RETURNING)] * 2


def test_many_purges_follow_a_killed_seed(real_sandbox: Make) -> None:
    sandbox = with_old_purges(real_sandbox(1), limit=1000, count=700)
    assert scale(sandbox, 2, "die_after_rename").wait(300).code == -signal.SIGKILL
    purge(sandbox, create(sandbox, (f"later-{number}" for number in range(1100))))
    scale(sandbox, 2).wait(300).expect(0)
    assert count_documents(sandbox) == [KEPT] * 2


def test_a_killed_seed_is_continued_from_another_source(real_sandbox: Make) -> None:
    sandbox = with_old_purges(real_sandbox(4), limit=1000, count=700)
    first, second, _ = (pod for pod, _ in paths_by_pod(sandbox, "orders"))
    killed = move(sandbox, "drain", f"--pod={first}", "--copy-files", patches="die_after_seed")
    assert killed.wait(300).code == -signal.SIGKILL
    run(sandbox, "drain", "--cancel").expect(0)
    move(sandbox, "drain", f"--pod={second}").wait(300).expect(0)
    assert count_documents(sandbox) == [KEPT] * 3


@pytest.mark.parametrize("is_synchronized", [False, True])
def test_a_range_with_many_purges_returns_to_its_old_file(
    real_sandbox: Make, is_synchronized: bool
) -> None:
    """Like a seeded file, an old one already has the purges, so a push does not change it."""
    sandbox = with_old_purges(real_sandbox(4), limit=1000, count=700)
    owners = [pod for pod, _ in paths_by_pod(sandbox, "orders")]
    (other,) = {*sandbox.pods} - {*owners}
    move(sandbox, "drain", f"--pod={owners[0]}", "--copy-files").wait(300).expect(0)
    run(sandbox, "drain", "--cancel").expect(0)
    if is_synchronized:
        synchronize(sandbox)  # CouchDB deletes the checkpoints for the old file
    move(sandbox, "drain", f"--pod={other}").wait(300).expect(0)
    assert count_documents(sandbox) == [KEPT] * 3
