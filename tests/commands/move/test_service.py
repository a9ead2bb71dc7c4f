"""A drained pod leaves the Service before it restarts, and an interrupted drain lets it return."""

import pytest

from tests.support.checks.guard import Guard
from tests.support.running.runs import run
from tests.support.setups.move_trouble import kill_when
from tests.support.setups.nodes import stop_pods
from tests.support.setups.orders import FIRST, NEW, SECOND, with_orders

pytestmark = pytest.mark.slow

DRAIN = "drain --replicas=3"


@pytest.fixture
def sandbox(make_sandbox):
    cluster = with_orders(make_sandbox, 4)
    probe = {"httpGet": {"path": "/_up", "port": 5984}, "periodSeconds": 5}
    cluster.edit_container(readinessProbe=probe)
    return cluster


def kill_a_drain_at_nolb(sandbox):
    kill_when(sandbox, lambda _: sandbox.node(NEW).maintenance == "nolb", *DRAIN.split()).expect(4)


@pytest.mark.parametrize("liveness", ["/_up", "/"])
def test_a_pod_is_not_ready_when_it_restarts(sandbox, liveness):
    """Three probes must fail, 5 s apart. A liveness probe that fails would kill CouchDB."""
    sandbox.edit_container(livenessProbe={"httpGet": {"path": liveness}})
    guard = Guard(sandbox)
    requests = run(sandbox, *DRAIN.split()).expect(0).requests
    first_seen = {each.path.rpartition("/")[2]: each.time for each in reversed(requests)}
    assert guard.harmful == []
    if liveness == "/_up":
        assert "maintenance_mode" not in first_seen
    else:
        assert first_seen["_restart"] - first_seen["maintenance_mode"] >= 18
    assert sandbox.node(NEW).maintenance is None


@pytest.mark.parametrize("command", [DRAIN, "drain --cancel", "scale --replicas=4"])
def test_a_killed_run_leaves_no_pod_out_of_the_service(sandbox, command):
    kill_a_drain_at_nolb(sandbox)
    assert "resume_traffic" in run(sandbox, *command.split()).expect(0).step_kinds
    assert sandbox.ask(NEW, "GET", "/_up")["status"] == "ok"


@pytest.mark.parametrize("down", [FIRST, SECOND])
def test_each_command_names_the_pod_and_a_cancel_returns_it_while_another_is_down(sandbox, down):
    """One failed Kubernetes node can take both the Job and a pod with it."""
    kill_a_drain_at_nolb(sandbox)
    for command in ("run", "plan", "adopt", "check", "check --wait", "check --for serving"):
        assert f"before their restart: {NEW}." in run(sandbox, *command.split()).out, command
    assert f"before their restart: {NEW}." in run(sandbox, pod=FIRST).out
    stop_pods(sandbox, down)
    run(sandbox, "drain", "--cancel", "--timeout=30s")
    assert sandbox.ask(NEW, "GET", "/_up")["status"] == "ok"
