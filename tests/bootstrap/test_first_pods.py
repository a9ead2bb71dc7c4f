"""Pods that see no cluster: when they may start, and what they say."""

import pytest

from tests.support.nodes import (
    Make,
    ask,
    make_statefulset_old,
    put,
    start_pod,
    stop_pods,
)
from tests.support.runs import form_cluster, run

pytestmark = pytest.mark.proof


def test_an_empty_first_pod_waits_for_the_earlier_cluster(newest_or_real: Make) -> None:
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
def test_empty_pods_wait_for_a_peer_that_has_an_address(make_sandbox: Make, pod: str) -> None:
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-2")
    ended = run(sandbox, "--timeout=5s", pod=pod)
    assert ended.code == 4
    assert "couchdb-2 to answer: connection refused" in ended.last_line
    assert ("--start-alone" in ended.last_line) is (pod == "couchdb-0")


@pytest.mark.parametrize("has_address", [False, True])
def test_the_option_lets_the_first_pod_start(make_sandbox: Make, has_address: bool) -> None:
    sandbox = make_sandbox(2)
    make_statefulset_old(sandbox)
    (sandbox.stop if has_address else sandbox.delete)("couchdb-1")
    ended = run(sandbox, "--timeout=5s", "--start-alone", pod="couchdb-0")
    assert ended.code == 0
    assert "Not checked: couchdb-1 (unavailable)" in ended.last_line


@pytest.mark.parametrize("size", [1, 3])
def test_empty_pods_start_if_all_of_them_answer(make_sandbox: Make, size: int) -> None:
    sandbox = make_sandbox(size)
    make_statefulset_old(sandbox)
    sandbox.network.skip(60)  # former members have had time to connect
    assert [run(sandbox, pod=pod).code for pod in sandbox.pods] == [0] * size
    assert run(sandbox, "check").code == 0


def test_adopt_says_that_the_volumes_are_empty(make_sandbox: Make) -> None:
    ended = run(make_sandbox(2), "adopt")
    assert (ended.code, "volumes have no data" in str(ended.json["warnings"])) == (0, True)


def test_the_last_line_names_the_pod_that_is_missing(make_sandbox: Make) -> None:
    sandbox = make_sandbox(3)
    sandbox.delete("couchdb-2")  # it cannot be scheduled
    run(sandbox, pod="couchdb-0")
    for pod in ("couchdb-1", "couchdb-0"):
        ended = run(sandbox, pod=pod)
        assert ended.code == 0
        assert "is not finished. These pods have not joined yet: couchdb-2." in ended.last_line
        assert ended.json["verified"] == []
