"""Plays the same scenarios on real and on simulated nodes of one version, and compares the results.

Each scenario yields what must be the same. If they differ, correct the simulator: the other
tests rely on it.
"""

import functools
from urllib.parse import quote

import pytest

from couchdiscover_sandbox.release import version_of
from tests.support.running.processes import REAL_PASSWORD
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import (
    ANN,
    DEAD,
    USER,
    ask,
    finish_setup,
    has_equal_copies,
    put,
    remove_member,
    send_request,
    start_in_order,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

QUICK = "--timeout=4s"

NOT_SIMULATED = {"_rev", "seeds"}
"""Keys of answers: the simulator has its own hash function, and no details about seeds."""


def outcome(sandbox, *words, pod=None, **variables):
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


def answers(sandbox):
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


def cluster_with_data(make, nodes):
    sandbox = form_cluster(make(nodes))
    put(sandbox, "couchdb-0", ANN, USER)
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    wait_until(
        lambda: all(has_equal_copies(sandbox, name) for name in ("orders", "_users")),
        clock=sandbox.network,
    )
    return sandbox


def new_nodes(make):
    sandbox = make(3)
    yield answers(sandbox)
    for command in ("check", "plan", "run", "run", "plan", "check"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def one_pod_after_the_other(make):
    sandbox = start_in_order(make(2))
    for pod in sandbox.pods:
        yield outcome(sandbox, "run", pod=pod)
    yield answers(sandbox)


def a_scale_up_from_one_node(make):
    sandbox = cluster_with_data(make, 1)
    sandbox.scale(3)
    for command in ("check", "run", "check"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def a_restarted_container(make):
    sandbox = cluster_with_data(make, 3)
    sandbox.restart("couchdb-2")
    yield outcome(sandbox, "check", "--wait")
    yield outcome(sandbox, "run", pod="couchdb-2")
    yield outcome(sandbox, "check")
    yield answers(sandbox)


def a_lost_volume(make):
    sandbox = cluster_with_data(make, 3)
    sandbox.lose_volume("couchdb-0")
    yield run(sandbox).code  # the steps depend on how much CouchDB has done by itself
    yield has_equal_copies(sandbox, "orders")
    yield outcome(sandbox, "check")
    yield answers(sandbox)


def a_scale_down_without_a_drain(make):
    sandbox = cluster_with_data(make, 3)
    sandbox.scale(2)
    for command in ("check", "run"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def a_node_that_is_down(make):
    sandbox = cluster_with_data(make, 3)
    sandbox.stop("couchdb-1")
    yield outcome(sandbox, "check")
    yield outcome(sandbox, "run", pod="couchdb-2")
    yield outcome(sandbox, "run", QUICK)


def two_clusters(make):
    sandbox = make(2)
    for pod in sandbox.pods:
        finish_setup(sandbox, pod)
        put(sandbox, pod, "/orders")
        sandbox.network.sleep(1)  # file names contain the second of their database's creation
    for command in ("check", "run"):
        yield outcome(sandbox, command)
    yield answers(sandbox)


def a_member_that_does_not_exist(make):
    sandbox = make(2)
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{DEAD}", {})
    yield outcome(sandbox, "run")
    remove_member(sandbox, "couchdb-0", DEAD)
    yield outcome(sandbox, "run")
    yield answers(sandbox)


def a_wrong_password(make):
    sandbox = make(1)
    for _ in range(2):  # since 3.4, this locks the account
        yield outcome(sandbox, "run", COUCHDB_USER="admin", COUCHDB_PASSWORD="wrong")
    yield outcome(sandbox, "run")


def a_busy_document(make):
    """A file remembers ``_revs_limit`` revisions. An older one returns as a conflict, and outlasts
    a deletion."""
    sandbox = form_cluster(make(1))
    send = functools.partial(ask, sandbox, "couchdb-0")
    put(sandbox, "couchdb-0", "/orders?q=1")
    put(sandbox, "couchdb-0", "/orders/_revs_limit", 5)
    (path,) = (path for path in send("/_node/_local/_all_dbs") if "/orders." in path)
    file = f"/_node/_local/{quote(path, safe='')}"

    def name(number):
        return f"{number}-{number:032}"

    def replicate(last, first, *, deleted=False):
        history = {"start": last, "ids": [f"{number:032}" for number in range(last, first - 1, -1)]}
        document = {"_id": "d", "_rev": name(last), "_revisions": history, "_deleted": deleted}
        send(f"{file}/_bulk_docs", "POST", {"docs": [document], "new_edits": False})
        (change,) = send(f"{file}/_changes?style=all_docs")["results"]
        leaves = sorted(leaf["rev"] for leaf in change["changes"])
        yield change.get("deleted", False), leaves
        yield [send(f"{file}/d?rev={leaf}&revs=true")["_revisions"] for leaf in leaves]
        lacking = send(f"{file}/_revs_diff", "POST", {"d": [*map(name, range(1, 10))]})["d"]
        yield {key: sorted(revisions) for key, revisions in lacking.items()}

    yield from replicate(2, 1)
    yield from replicate(4, 2)  # the two histories are joined
    yield from replicate(8, 4, deleted=True)
    yield from replicate(4, 4)  # it is still known
    yield from replicate(2, 1)  # it is forgotten
    for number in range(7):
        revision = send("/orders/edited")["_rev"] if number else None
        put(sandbox, "couchdb-0", "/orders/edited", {"_rev": revision} if revision else {})
    history = send("/orders/edited?revs=true")["_revisions"]
    yield history["start"], len(history["ids"])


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
        a_busy_document,
    ],
)
def test_both_kinds_of_nodes_agree(scenario, make_sandbox, real_home):
    make = functools.partial(make_sandbox, password=REAL_PASSWORD, version=version_of(real_home))
    simulated = list(scenario(make))
    real = list(scenario(functools.partial(make, real=real_home)))
    for index, (of_simulated, of_real) in enumerate(zip(simulated, real, strict=True)):
        assert of_simulated == of_real, f"result {index}"
