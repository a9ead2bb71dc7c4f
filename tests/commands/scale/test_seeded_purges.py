"""Guards against seeds that make real nodes repeat a purge which they have forgotten.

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


def with_old_purges(sandbox: Sandbox, limit: int = 100, count: int = 300) -> Sandbox:
    """Forms a cluster whose copies will forget the purges of ``RETURNING`` when they compact."""
    put(form_cluster(sandbox), FIRST, f"/orders?q=1&n={len(sandbox.pods)}")
    put(sandbox, FIRST, "/orders/_purged_infos_limit", limit)
    create(sandbox, (f"kept-{number}" for number in range(600)))
    purged = create(sandbox, [*RETURNING, *(f"purged-{number}" for number in range(count))])
    synchronize(sandbox)
    for batch in batches(purged, len(RETURNING)):
        ask(sandbox, FIRST, "/orders/_purge", "POST", dict(batch))
    synchronize(sandbox)
    return sandbox


def return_and_forget(sandbox: Sandbox, pods: Iterable[str]) -> None:
    """Creates the documents again, and lets the copies on these pods forget their purges."""
    create(sandbox, RETURNING)
    paths = dict(paths_by_pod(sandbox, "orders"))
    for pod in pods:
        ask(sandbox, pod, f"{paths[pod]}/_compact", "POST", {})
    synchronize(sandbox)


def scale(sandbox: Sandbox, replicas: int, patches: str = "") -> Running:
    words = "scale", f"--replicas={replicas}", "--copy-files", "--timeout=60s"
    return start(sandbox, *words, TEST_PATCHES=f"seed_small_files expect_short_requests {patches}")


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
