"""Plays the same scenarios on real and on simulated nodes of one version, and compares the results.

If they differ, correct the simulator: the other tests rely on it.
"""

import functools
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from couchdiscover_sandbox.release import version_of
from tests.support.nodes import (
    ANN,
    DEAD,
    USER,
    Make,
    finish_setup,
    has_equal_copies,
    put,
    remove_member,
    send_request,
    start_in_order,
)
from tests.support.processes import REAL_PASSWORD
from tests.support.runs import form_cluster, run
from tests.support.sandbox import Sandbox
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Scenario = Callable[[Make], Iterator[object]]
"""Yields what must be the same with both kinds of nodes."""

QUICK = "--timeout=4s"

NOT_SIMULATED = {"_rev", "seeds"}
"""Keys of answers: the simulator has its own hash function, and no details about seeds."""


def outcome(sandbox: Sandbox, *words: str, pod: str | None = None, **variables: str) -> object:
    """Runs the command, and returns its result without times, addresses and sentences."""
    ended = run(sandbox, *words, pod=pod, **variables)
    return {
        "command": words,
        "code": ended.code,
        "reason": ended.reason,
        "steps": sorted(ended.steps_except_syncs),
        "problems": ended.problems if "problems" in ended.json else None,
        "connections": ended.connections,
    }


def answers(sandbox: Sandbox) -> object:
    """Returns what each node answers to the requests that operators know."""
    paths = ("/_up", "/_membership", "/_cluster_setup", "/_all_dbs", "/orders/first")
    found = {}
    for pod in sandbox.pods:
        for path in paths:
            answer = send_request(sandbox, pod, path)
            body = answer.json()
            if isinstance(body, dict):
                body = {key: value for key, value in body.items() if key not in NOT_SIMULATED}
            found[pod, path] = (answer.status_code, body)
    return found


def cluster_with_data(make: Make, nodes: int) -> Sandbox:
    sandbox = form_cluster(make(nodes))
    put(sandbox, "couchdb-0", ANN, USER)
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    wait_until(lambda: all(has_equal_copies(sandbox, name) for name in ("orders", "_users")))
    return sandbox


def new_nodes(make: Make) -> Iterator[object]:
    sandbox = make(3)
    yield answers(sandbox)
    for command in ("check", "plan", "run", "run", "plan", "check"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def one_pod_after_the_other(make: Make) -> Iterator[object]:
    sandbox = start_in_order(make(2))
    for pod in sandbox.pods:
        yield outcome(sandbox, "run", pod=pod)
    yield answers(sandbox)


def a_scale_up_from_one_node(make: Make) -> Iterator[object]:
    sandbox = cluster_with_data(make, 1)
    sandbox.scale(3)
    for command in ("check", "run", "check"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def a_restarted_container(make: Make) -> Iterator[object]:
    sandbox = cluster_with_data(make, 3)
    sandbox.restart("couchdb-2")
    yield outcome(sandbox, "check", "--wait")
    yield outcome(sandbox, "run", pod="couchdb-2")
    yield outcome(sandbox, "check")
    yield answers(sandbox)


def a_lost_volume(make: Make) -> Iterator[object]:
    sandbox = cluster_with_data(make, 3)
    sandbox.lose_volume("couchdb-0")
    yield run(sandbox).code  # the steps depend on how much CouchDB has done by itself
    yield has_equal_copies(sandbox, "orders")
    yield outcome(sandbox, "check")
    yield answers(sandbox)


def a_scale_down_without_a_drain(make: Make) -> Iterator[object]:
    sandbox = cluster_with_data(make, 3)
    sandbox.scale(2)
    for command in ("check", "run"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def a_node_that_is_down(make: Make) -> Iterator[object]:
    sandbox = cluster_with_data(make, 3)
    sandbox.stop("couchdb-1")
    yield outcome(sandbox, "check")
    yield outcome(sandbox, "run", pod="couchdb-2")
    yield outcome(sandbox, "run", QUICK)


def two_clusters(make: Make) -> Iterator[object]:
    sandbox = make(2)
    for pod in sandbox.pods:
        finish_setup(sandbox, pod)
        put(sandbox, pod, "/orders")
        time.sleep(1)  # file names contain the second in which their database was created
    for command in ("check", "run"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def a_member_that_does_not_exist(make: Make) -> Iterator[object]:
    sandbox = make(2)
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{DEAD}", {})
    yield outcome(sandbox, "run")
    remove_member(sandbox, "couchdb-0", DEAD)
    yield outcome(sandbox, "run")
    yield answers(sandbox)


def a_wrong_password(make: Make) -> Iterator[object]:
    sandbox = make(1)
    for _ in range(2):  # since 3.4, this locks the account
        yield outcome(sandbox, "run", COUCHDB_USER="admin", COUCHDB_PASSWORD="wrong")
    yield outcome(sandbox, "run")


@pytest.mark.parametrize(
    "scenario",
    [
        new_nodes,
        one_pod_after_the_other,
        a_scale_up_from_one_node,
        a_restarted_container,
        a_lost_volume,
        a_scale_down_without_a_drain,
        a_node_that_is_down,
        two_clusters,
        a_member_that_does_not_exist,
        a_wrong_password,
    ],
)
def test_both_kinds_of_nodes_agree(scenario: Scenario, make_sandbox: Make, real_home: Path) -> None:
    make = functools.partial(make_sandbox, password=REAL_PASSWORD, version=version_of(real_home))
    simulated = list(scenario(make))
    real = list(scenario(functools.partial(make, real=real_home)))
    for index, (of_simulated, of_real) in enumerate(zip(simulated, real, strict=True)):
        assert of_simulated == of_real, f"result {index}"
