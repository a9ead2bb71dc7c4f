"""Guards against treating a failed read as if it had returned something empty or dangerous.

Each attempt loses one response, and the seed chooses which of the responses are tried. The
command must treat what it could not read as unknown, and must still end with the same result.
"""

import math
from collections.abc import Callable

import pytest

from couchdiscover_sandbox.http import Wire
from tests.support.checks.guard import random_for
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import Make, finish_setup, put
from tests.support.setups.orders import with_settled_orders
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.shard_files import renamed_beside_empty_pods, users_lost

ATTEMPTS = 4
"""How many answers of one command are lost. A move needs a thousand requests."""


def scaled_up(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    sandbox.scale(4)
    return sandbox


def lost_volume(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    sandbox.lose_volume("couchdb-1")
    return sandbox


def restarted(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    sandbox.restart("couchdb-1")
    return sandbox


def renamed(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    sandbox.rename(namespace="restored")
    sandbox.network.skip(60)
    return sandbox


def one_finished_alone(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    sandbox.scale(3)
    finish_setup(sandbox, "couchdb-2")
    put(sandbox, "couchdb-2", "/orders")
    return sandbox


def joined(make_sandbox):
    return form_cluster(scaled_up(make_sandbox))


def drained(make_sandbox):
    sandbox = joined(make_sandbox)
    assert run(sandbox, "drain", "--replicas=3").code == 0
    sandbox.network.skip(60)
    return sandbox


def clone(make_sandbox):
    """It has met its original."""
    twin = with_settled_orders(make_sandbox).clone_into("stage")
    twin.network.skip(60)
    return twin


CASES: list[tuple[Callable[[Make], Sandbox], str, str | None]] = [
    (lambda make_sandbox: make_sandbox(3), "run", None),
    (lambda make_sandbox: make_sandbox(3), "plan", None),
    (with_settled_orders, "run", None),
    (with_settled_orders, "run", "couchdb-1"),
    (with_settled_orders, "plan", None),
    (with_settled_orders, "check", None),
    (with_settled_orders, "check --wait", None),
    (with_settled_orders, "adopt", None),
    (scaled_up, "run", "couchdb-3"),
    (scaled_up, "plan", None),
    (scaled_up, "check", None),
    (lost_volume, "run", None),
    (lost_volume, "check", None),
    (restarted, "run", "couchdb-1"),
    (restarted, "plan", None),
    (renamed, "adopt", None),
    (renamed, "adopt --dry-run", None),
    (renamed, "run", None),
    (one_finished_alone, "run", None),
    (one_finished_alone, "check", None),
    (clone, "run", None),
    (clone, "adopt", None),
    (joined, "rebalance", None),
    (joined, "rebalance --dry-run", None),
    (joined, "drain --replicas=3", None),
    (drained, "drain --replicas=3", None),
    (renamed_beside_empty_pods, "run", "couchdb-1"),
    (renamed_beside_empty_pods, "run", "couchdb-0"),
    (renamed_beside_empty_pods, "adopt", None),
    (users_lost, "run", "couchdb-0"),
    (users_lost, "run", None),
]


def name_of(case):
    return getattr(case, "__name__", str(case)).replace("<lambda>", "new")


@pytest.mark.random
@pytest.mark.parametrize(("prepare", "command", "pod"), CASES, ids=name_of)
def test_a_lost_answer_does_not_change_the_result(make_sandbox, prepare, command, pod):
    words = [*command.split(), "--request-timeout=1s"]
    if not {"plan", "check", "--dry-run"} & {*words} or "--wait" in words:
        words.append("--timeout=60s")

    def attempt(lost):
        """Returns the result, and the number of requests."""
        sandbox, requests = prepare(make_sandbox), 0

        def lose(_pod, request, proceed):
            nonlocal requests
            requests += 1
            if requests != lost:
                return proceed()
            if requests % 2:
                proceed()  # the request had its effect
            return Wire(reset=True)

        sandbox.intercept = lose
        ended = run(sandbox, *words, pod=pod)
        sandbox.close()
        return ended, requests

    usual, total = attempt(None)
    step = math.ceil(total / ATTEMPTS)
    for lost in range(random_for(name_of(prepare), command, pod).randint(1, step), total + 1, step):
        ended, _ = attempt(lost)
        assert (ended.code, ended.reason) == (usual.code, usual.reason), (lost, ended.last_line)
