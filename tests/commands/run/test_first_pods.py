"""When a pod with an empty volume that finds no cluster may become Ready, and what it reports.

Such a pod cannot easily tell a new installation from a lost volume. If it starts too early, clients
see no databases, and if it waits too long, a new installation never starts.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import Load, Scheduler
from tests.support.setups.nodes import (
    ask,
    has_equal_copies,
    make_statefulset_old,
    put,
    start_in_order,
    start_pod,
    stop_pods,
)

pytestmark = pytest.mark.slow


def test_an_empty_first_pod_waits_for_the_earlier_cluster(newest_or_real):
    sandbox = form_cluster(newest_or_real(3))
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first?w=3", {})
    make_statefulset_old(sandbox)
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.replace("couchdb-0", data=False)
    ended = run(sandbox, "--timeout=4s", pod="couchdb-0")
    assert ended.code == 4
    for advice in (
        "could have a cluster",
        "Parallel and --cluster-state existing",
        "--start-alone",
    ):
        assert advice in ended.last_line
    for pod in ("couchdb-1", "couchdb-2"):
        start_pod(sandbox, pod)
    assert run(sandbox, pod="couchdb-0").code == 0
    assert ask(sandbox, "couchdb-0", "/orders")["doc_count"] == 1


@pytest.mark.parametrize("pod", ["couchdb-0", "couchdb-1"])
def test_empty_pods_wait_for_a_peer_that_has_an_address(make_sandbox, pod):
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-2")
    ended = run(sandbox, "--timeout=5s", pod=pod)
    assert ended.code == 4
    assert "couchdb-2 to answer: connection refused" in ended.last_line
    assert ("--start-alone" in ended.last_line) is (pod == "couchdb-0")


@pytest.mark.parametrize("has_address", [False, True])
def test_start_alone_lets_the_first_pod_become_ready(make_sandbox, has_address):
    sandbox = make_sandbox(2)
    make_statefulset_old(sandbox)
    if has_address:
        sandbox.stop("couchdb-1")
    else:
        sandbox.delete("couchdb-1")
    ended = run(sandbox, "--timeout=5s", "--start-alone", pod="couchdb-0")
    assert ended.code == 0
    assert "Not checked: couchdb-1 (unavailable)" in ended.last_line


@pytest.mark.parametrize("size", [1, 3])
def test_empty_pods_of_an_old_statefulset_wait_for_a_person(make_sandbox, size):
    sandbox = start_in_order(make_sandbox(size))
    make_statefulset_old(sandbox)
    sandbox.network.skip(60)  # former members have had time to connect
    assert [run(sandbox, pod=pod).reason for pod in sandbox.pods] == ["volumes_empty"] * size
    assert [run(sandbox, "--start-alone", pod=pod).code for pod in sandbox.pods] == [0] * size
    assert run(sandbox, "check").code == 0


def test_adopt_says_that_the_volumes_are_empty(make_sandbox):
    ended = run(make_sandbox(2), "adopt")
    ended.expect(0)
    assert "volumes have no data" in str(ended.json["warnings"])


# --- a first installation with Parallel ---


@pytest.mark.parametrize("load", Load)
def test_the_first_pod_waits_while_the_others_join(make_sandbox, load):
    sandbox = make_sandbox(3)
    with Scheduler(sandbox, load) as scheduler:
        first = scheduler.start(pod="couchdb-0")
        scheduler.wait_until(lambda: "couchdb-1, couchdb-2 to join" in first.err.getvalue())
        second = scheduler.start(pod="couchdb-1")
        scheduler.wait_until(lambda: "Waiting for couchdb-2 to join" in second.err.getvalue())
        assert (first.result, second.result) == (None, None)
        results = [*map(scheduler.wait, [scheduler.start(pod="couchdb-2"), second, first])]
    for ended in results:
        ended.expect(0)
        assert ended.json["verified"][:1] == ["1 node"]
        assert ended.json["warnings"] == []
    run(sandbox, "check").expect(0, "3 nodes")
    put(sandbox, "couchdb-0", "/orders")
    assert has_equal_copies(sandbox, "orders")


@pytest.mark.parametrize("timeout", ["0", "3s"])
def test_at_the_timeout_the_pods_become_ready_without_the_missing_one(make_sandbox, timeout):
    sandbox = make_sandbox(3)
    sandbox.delete("couchdb-2")  # it cannot be scheduled
    run(sandbox, "--start-alone", pod="couchdb-1")
    for pod in ("couchdb-1", "couchdb-0"):
        ended = run(sandbox, f"--timeout={timeout}", pod=pod)
        ended.expect(0)
        assert "These pods have not joined yet: couchdb-2." in ended.last_line
        assert "could get too few copies" in str(ended.json["warnings"])


def test_pods_with_a_hook_do_not_wait_for_each_other(make_sandbox):
    sandbox = make_sandbox(3)
    sandbox.edit_container(lifecycle={"postStart": {"exec": {"command": ["/join.sh"]}}})
    ended = run(sandbox, pod="couchdb-0")
    ended.expect(0)
    assert ended.json["warnings"] == []
    assert ended.json["elapsed_seconds"] < 10
