"""Guards against failures that the simulator could hide, by using real CouchDB nodes.

The tests cover simultaneous runs, killed commands, disconnected pods, restores and upgrades.
"""

import signal
import time

import pytest

from couchdiscover_sandbox.real import RealNode
from tests.support.running.processes import REAL_PASSWORD
from tests.support.running.runs import form_cluster, run, start
from tests.support.running.scheduler import run_together
from tests.support.setups.nodes import (
    ask,
    assert_ready,
    create_documents,
    has_equal_copies,
    send_request,
)
from tests.support.setups.releases import real_3_3, real_3_5
from tests.support.waiting import wait_until


@pytest.mark.in_ci
def test_simultaneous_runs_all_succeed_and_finish_through_one_node(real_sandbox):
    """The command runs in each of the three pods and in two Jobs at the same time."""
    sandbox = real_sandbox(3)
    results = run_together(sandbox, [*sandbox.pods, None, None])
    assert {result.code for result in results} == {0}, [result.err for result in results]
    assert [result.json["warnings"] for result in results[:3]] == [[], [], []]
    finished = {step for result in results for step in result.steps if step.startswith("finish")}
    assert finished == {"finish_cluster couchdb-0"}
    assert_ready(sandbox)


@pytest.mark.in_ci
def test_a_disconnected_pod_does_not_become_ready(real_sandbox, tmp_path):
    """A restarted node cannot resolve the other nodes' names yet. Until it is connected, it reads
    only its own copies, which lack the latest documents."""
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    wait_until(lambda: has_equal_copies(sandbox, "orders"))
    others = [sandbox.nodes[pod] for pod in ("couchdb-0", "couchdb-2")]
    node = sandbox.nodes["couchdb-1"]
    assert isinstance(node, RealNode)
    known, node.network.inetrc = node.network.inetrc, tmp_path / "inetrc"
    own = next(line for line in known.read_text().splitlines() if node.host in line)
    node.network.inetrc.write_text(f"{{lookup, [file]}}.\n{own}\n")
    sandbox.stop("couchdb-1")
    late = [f"late{number}" for number in range(20)]
    for name in late:
        assert send_request(sandbox, "couchdb-0", f"/orders/{name}", "PUT", {}).ok

    def read():
        answers = (send_request(sandbox, "couchdb-1", f"/orders/{name}") for name in late)
        return {answer.status_code for answer in answers}

    for other in others:  # or they would connect to it first
        assert isinstance(other, RealNode)
        other.send_signal(signal.SIGSTOP)
    try:
        sandbox.start("couchdb-1")
        assert read() == {404}
        running = start(sandbox, pod="couchdb-1")
        time.sleep(3)
        assert running.poll() is None  # it does not let the pod become ready
    finally:
        for other in others:
            assert isinstance(other, RealNode)
            other.send_signal(signal.SIGCONT)
        node.network.inetrc = known
    running.wait().expect(0)
    assert read() == {200}


def test_a_killed_run_is_completed_by_the_next_run(real_sandbox):
    sandbox = real_sandbox(3)
    for seconds in (0.1, 0.3, 0.6, 1.0):
        running = start(sandbox)
        time.sleep(seconds)
        running.kill()
        running.wait()
    assert_ready(form_cluster(sandbox))


def test_volumes_in_another_namespace_are_adopted_without_partial_reads(real_sandbox):
    """Reads fail or return all documents, during a killed adoption and during the next one."""
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    wait_until(lambda: has_equal_copies(sandbox, "orders"))
    documents = ask(sandbox, "couchdb-0", "/orders")["doc_count"]
    sandbox.rename(namespace="restored")
    run(sandbox).expect(6)
    for is_killed in (True, False):
        adopting = start(sandbox, "adopt")
        while adopting.poll() is None:
            for pod in sandbox.pods:
                answer = send_request(sandbox, pod, "/orders/_all_docs?limit=0")
                assert answer.json().get("total_rows", answer.status_code) in (500, documents)
            if is_killed and "update_shard_maps" in adopting.read("err"):
                adopting.kill()
    adopting.wait().expect(0)
    assert {ask(sandbox, pod, "/orders")["doc_count"] for pod in sandbox.pods} == {documents}
    run(sandbox).expect(0)


@pytest.mark.real
def test_documents_stay_readable_during_an_upgrade_pod_by_pod(make_sandbox, pytestconfig):
    new, old = real_3_5(), real_3_3(pytestconfig)
    sandbox = form_cluster(make_sandbox(3, real=old, password=REAL_PASSWORD))
    create_documents(sandbox, "couchdb-0", "orders")
    for pod in reversed(sandbox.pods):
        sandbox.upgrade(pod, new)
        run(sandbox, pod=pod).expect(0)
        assert all(send_request(sandbox, other, "/orders/d7").ok for other in sandbox.pods)
    run(sandbox).expect(0)
