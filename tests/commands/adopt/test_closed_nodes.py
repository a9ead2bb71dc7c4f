"""``adopt`` in pods of our chart, whose nodes start in maintenance mode."""

import pytest

from tests.support.checks.guard import Guard
from tests.support.running.runs import run
from tests.support.setups.nodes import ask
from tests.support.setups.orders import with_settled_orders


def ids(sandbox, pod):
    return {row["id"] for row in ask(sandbox, pod, "/orders/_all_docs")["rows"]}


@pytest.mark.parametrize("pods_run_first", [True, False], ids=["pods first", "adopt first"])
@pytest.mark.parametrize("change", ["renamed", "shuffled"])
def test_restored_volumes_are_adopted_and_all_nodes_open(make_sandbox, change, pods_run_first):
    sandbox = with_settled_orders(make_sandbox)
    documents = ids(sandbox, sandbox.pods[0])
    if change == "renamed":
        sandbox.rename(namespace="restored")
    else:
        sandbox.shuffle_volumes()
    sandbox.starts_closed = True
    for pod in sandbox.pods:
        sandbox.stop(pod)
        sandbox.initialize(pod)
    for pod in sandbox.pods:
        sandbox.start(pod)
    guard = Guard(sandbox)

    for pod in sandbox.pods if pods_run_first else ():
        if run(sandbox, "run", "--timeout=20s", pod=pod).code == 0:
            sandbox.end_initialization(pod)
    run(sandbox, "adopt").expect(0)
    for pod in sandbox.pods:
        if sandbox.existing[pod].initializing:
            run(sandbox, "run", pod=pod).expect(0)
            sandbox.end_initialization(pod)

    assert not guard.harmful
    for pod in sandbox.pods:
        assert sandbox.node(pod).maintenance == "false"
        assert ids(sandbox, pod) == documents
    run(sandbox, "check").expect(0)
