"""When a pod with an empty volume that finds no cluster may become Ready, and what it reports.

Such a pod cannot easily tell a new installation from a lost volume. If it starts too early, clients
see no databases, and if it waits too long, a new installation never starts.
"""

import pytest

from tests.support.running.runs import run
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


@pytest.mark.parametrize("words", [[], ["--cluster-state=existing"]])
@pytest.mark.in_ci
def test_an_empty_first_pod_waits_for_the_earlier_cluster(sandbox, words):
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first?w=3", {})
    make_statefulset_old(sandbox)
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.replace("couchdb-0", data=False)
    advice = "could have a cluster", "Parallel and --cluster-state existing", "--start-alone"
    run(sandbox, "--timeout=4s", *words, pod="couchdb-0").expect(4, *(() if words else advice))

    for pod in ("couchdb-1", "couchdb-2"):
        start_pod(sandbox, pod)
    assert [run(sandbox, *words, pod=pod).code for pod in sandbox.pods] == [0, 0, 0]
    assert has_equal_copies(sandbox, "orders")
    assert ask(sandbox, "couchdb-0", "/orders")["doc_count"] == 1


@pytest.mark.parametrize("size", [1, 3])
def test_empty_pods_of_an_old_statefulset_wait_for_a_person(make_sandbox, size):
    sandbox = start_in_order(make_sandbox(size))
    make_statefulset_old(sandbox)
    sandbox.network.skip(60)  # former members have had time to connect
    assert [run(sandbox, pod=pod).reason for pod in sandbox.pods] == ["volumes_empty"] * size
    assert [run(sandbox, "--start-alone", pod=pod).code for pod in sandbox.pods] == [0] * size
    assert run(sandbox, "check").code == 0


def test_adopt_says_that_the_volumes_are_empty(make_sandbox):
    ended = run(make_sandbox(2), "adopt").expect(0)
    assert "volumes have no data" in str(ended.json["warnings"])


# --- a first installation with Parallel ---


@pytest.mark.parametrize("timeout", ["0", "3s"])
def test_no_timeout_lets_the_pods_become_ready_without_the_missing_one(make_sandbox, timeout):
    sandbox = make_sandbox(3)
    sandbox.delete("couchdb-2")  # it cannot be scheduled
    run(sandbox, "--start-alone", pod="couchdb-1")
    for pod in ("couchdb-1", "couchdb-0"):
        run(sandbox, f"--timeout={timeout}", pod=pod).expect(4)
    assert "couchdb-2" in run(sandbox, "--timeout=3s", pod="couchdb-0").expect(4).last_line
