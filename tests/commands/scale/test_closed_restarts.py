"""A drain restarts CouchDB, which in a pod of our chart comes back in maintenance mode.

The pod's container ``reopen`` then executes ``run`` beside the drain. The referee of the scaling
histories checks the documents, and that no peer reads a node before it has caught up.
"""

import math

import pytest

from tests.support.checks.guard import Guard
from tests.support.histories.scaling.generator import SCALING
from tests.support.running.runs import run
from tests.support.running.scheduler import KILLED, Load, Scheduler
from tests.support.setups.nodes import ask
from tests.support.setups.orders import FIRST, NEW, with_settled_orders

pytestmark = pytest.mark.slow

DRAIN = ("drain", "--replicas=3")


def four_chart_pods(make):
    sandbox = with_settled_orders(make, 4)
    for pod in sandbox.pods:
        sandbox.node(pod).start_closed()
    return sandbox


def ids(sandbox):
    return {row["id"] for row in ask(sandbox, FIRST, "/orders/_all_docs")["rows"]}


def assert_drained(sandbox, documents):
    assert sandbox.node(NEW).name not in ask(sandbox, FIRST, "/_node/_local/_dbs/orders")["by_node"]
    assert ids(sandbox) == documents


@pytest.mark.parametrize("writes", [math.inf, 1, 2, 3, 4])
def test_reopen_runs_beside_the_drain_and_may_be_killed(make_sandbox, writes):
    sandbox = four_chart_pods(make_sandbox)
    node, documents, guard = sandbox.node(NEW), ids(sandbox), Guard(sandbox)
    first_start = node.started_at
    with Scheduler(sandbox, Load.STALLING) as scheduler:
        drain = scheduler.start(*DRAIN)
        scheduler.wait_until(lambda: node.running and node.started_at != first_start)
        assert node.maintenance == "true"
        reopened = scheduler.wait(scheduler.start("run", pod=NEW, writes=writes))
        assert reopened.code in (0, KILLED), reopened.err
        if reopened.code == KILLED:
            scheduler.wait(scheduler.start("run", pod=NEW)).expect(0)
        scheduler.wait(drain).expect(0)
    assert node.maintenance == "false"
    assert not guard.harmful
    assert_drained(sandbox, documents)


def test_a_drain_loses_nothing_if_reopen_is_late(make_sandbox):
    sandbox = four_chart_pods(make_sandbox)
    documents, guard = ids(sandbox), Guard(sandbox)
    run(sandbox, *DRAIN, "--timeout=60s")
    assert sandbox.node(NEW).maintenance == "true"
    assert ids(sandbox) == documents

    run(sandbox, "run", pod=NEW).expect(0)
    run(sandbox, *DRAIN).expect(0)
    assert not guard.harmful
    assert_drained(sandbox, documents)


@pytest.mark.in_ci
@pytest.mark.parametrize("then", ["settle 3", "settle 4"], ids=["repeated", "taken back"])
def test_a_scale_down_that_is_killed_at_the_restart_leaves_no_node_closed(then):
    with SCALING.after("replicas=4 writes=1:") as actions:
        cluster, play_on = actions.cluster, actions.cluster.intercept
        assert play_on

        def kill_after_restart(pod, request, proceed):
            answer = play_on(pod, request, proceed)
            if request.path.endswith("/_restart"):
                cluster.intercept = play_on
                actions.commands.signal(9)
            return answer

        cluster.intercept = kill_after_restart
        actions.play("before 3")
        assert actions.last.code == 128 + 9
        actions.play("wait")
        assert cluster.ready_pods == cluster.pods
        actions.play(then)


def test_a_remaining_node_restarts_closed_during_a_scale_down():
    SCALING.play("replicas=4 writes=1: at 40 restart 1; upgrade 3; settle 3")
