"""Guards against harm from clusters or commands that compete with each other.

Two separate clusters must not be joined, and two commands must not move data at the same time.
``commands/run/test_schedules.py`` covers races between starting pods.
"""

import pytest

from tests.support.checks.guard import Guard, random_for
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import Scheduler
from tests.support.setups.nodes import (
    DEAD,
    DOCUMENTS,
    ask,
    count_documents,
    create_documents,
    finish_setup,
    put,
)


@pytest.mark.random
@pytest.mark.in_ci
@pytest.mark.parametrize("draw", range(3))
def test_two_clusters_are_not_joined(make_sandbox, draw):
    """Also not if nodes list a dead member, or only one node lists the other."""
    chance = random_for("clusters", draw)
    sandbox = make_sandbox(chance.choice([2, 3]))
    first, second = (sandbox.nodes[pod].name for pod in sandbox.pods[:2])
    sandbox.network.cut(first, second)
    for pod in sandbox.pods[:2]:
        finish_setup(sandbox, pod)
        put(sandbox, pod, "/orders")
        put(sandbox, pod, f"/orders/of-{pod}", {})
    members = [(pod, DEAD) for pod in sandbox.pods]
    members.append(chance.choice([("couchdb-0", second), ("couchdb-1", first)]))
    for pod, name in chance.sample(members, chance.randint(1, len(members))):
        put(sandbox, pod, f"/_node/_local/_nodes/{name}", {})
    guard = Guard(sandbox)
    for own_pod in sandbox.pods:
        run(sandbox, "--timeout=6s", pod=own_pod)  # the guard judges what it writes
    ended = run(sandbox, "--timeout=6s")
    ended.expect(6, reason="two_clusters")
    assert guard.harmful == []
    for pod in sandbox.pods[:2]:
        assert ask(sandbox, pod, f"/orders/of-{pod}"), f"the document of {pod} is hidden"


@pytest.mark.random
@pytest.mark.parametrize("second", ["rebalance", "drain --replicas=3"])
def test_two_simultaneous_commands_that_move_data_both_succeed(make_sandbox, second):
    """One waits for the other, which can take three minutes, and neither does harm."""
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.scale(4)
    guard = Guard(form_cluster(sandbox))
    with Scheduler(sandbox) as scheduler:
        processes = [scheduler.start(*one.split(), "--timeout=5m") for one in ("rebalance", second)]
        results = [scheduler.wait(process) for process in processes]
    assert {ended.code for ended in results} == {0}, [ended.err[-2000:] for ended in results]
    assert guard.harmful == []
    shards = ask(sandbox, "couchdb-0", "/orders/_shards")["shards"]
    assert [len(names) for names in shards.values()] == [3, 3]
    counts = count_documents(sandbox, "orders").values()
    assert sum(max(by_pod.values()) for by_pod in counts) == DOCUMENTS
