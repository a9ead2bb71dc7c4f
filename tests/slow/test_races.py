"""Several runs at the same time, some of which are killed and started again."""

import random
import time

import pytest

from tests.support.guard import DRAWS, Guard, random_for
from tests.support.nodes import (
    DEAD,
    DOCUMENTS,
    Make,
    ask,
    assert_ready,
    count_documents,
    create_documents,
    finish_setup,
    put,
)
from tests.support.processes import Result, Running
from tests.support.runs import form_cluster, run, start
from tests.support.sandbox import Sandbox


def run_concurrently(sandbox: Sandbox, chance: random.Random, runs: int) -> list[Result]:
    """Runs the command twice from outside and, if ``runs`` is larger, also in pods."""
    pods = [None, None, *sandbox.pods][:runs]
    timeout = "--timeout=90s"  # a killed run's lock expires in real time, but pauses are shortened
    processes = list[Running]()
    for pod in chance.sample(pods, runs):
        process = start(sandbox, "run", timeout, pod=pod)
        time.sleep(chance.uniform(0, 0.3))
        if chance.random() < 0.3:
            process.kill()
            process = start(sandbox, "run", timeout, pod=pod)
        # A pod can close its node after a Job has ended, so Jobs are judged last.
        processes.insert(0 if pod else len(processes), process)
    return [process.wait() for process in processes]


@pytest.mark.parametrize("runs", [2, 5])
@pytest.mark.parametrize("situation", ["fresh", "restarted", "lost volume", "own _users"])
@pytest.mark.parametrize("draw", range(DRAWS))
def test_concurrent_runs(make_sandbox: Make, situation: str, runs: int, draw: int) -> None:
    chance = random_for("race", situation, runs, draw)
    sandbox = make_sandbox(3, secret=chance.choice(["", "shared by all"]))
    sandbox.network.loss = chance.choice([0.0, 0.5])
    if situation == "own _users":
        for pod in sandbox.pods:
            put(sandbox, pod, "/_users")
    elif situation != "fresh":
        form_cluster(sandbox)
    if situation == "restarted":
        for pod in sandbox.pods:
            sandbox.restart(pod)
    elif situation == "lost volume":
        sandbox.lose_volume(chance.choice(sandbox.pods))
    guard = Guard(sandbox)
    results = run_concurrently(sandbox, chance, runs)
    assert {ended.code for ended in results} == {0}, [ended.err[-2000:] for ended in results]
    finished = sum(ended.step_kinds.count("finish_cluster") for ended in results)
    assert finished <= (situation in ("fresh", "own _users"))
    form_cluster(sandbox)
    assert guard.harmful == []
    assert_ready(sandbox)
    assert run(sandbox).written == set()


@pytest.mark.parametrize("draw", range(4 * DRAWS))
def test_two_clusters_are_not_joined(make_sandbox: Make, draw: int) -> None:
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


@pytest.mark.parametrize("draw", range(2 * DRAWS))
@pytest.mark.sampled
def test_two_commands_that_move_data(make_sandbox: Make, draw: int) -> None:
    """One waits for the other, which can take three minutes, and neither does harm."""
    chance = random_for("movers", draw)
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.scale(4)
    guard = Guard(form_cluster(sandbox))
    second = chance.choice([("rebalance",), ("drain", "--replicas=3")])
    processes = []
    for command in (("rebalance",), second):
        processes.append(start(sandbox, *command, "--timeout=5m"))
        time.sleep(chance.uniform(0, 0.3))
    results = [process.wait() for process in processes]
    assert {ended.code for ended in results} == {0}, [ended.err[-2000:] for ended in results]
    assert guard.harmful == []
    shards = ask(sandbox, "couchdb-0", "/orders/_shards")["shards"]
    assert [len(names) for names in shards.values()] == [3, 3]
    counts = count_documents(sandbox, "orders").values()
    assert sum(max(by_pod.values()) for by_pod in counts) == DOCUMENTS
