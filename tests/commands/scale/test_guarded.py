"""``scale`` and both of its hooks, while responses are lost and runs are killed.

The tests' guard, which watches for harmful requests, also judges each change of the replicas. The
replicas may change only if that is safe, and the next run must complete a safe change.
"""

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from couchdiscover_sandbox.http import Wire
from tests.support.checks.guard import Guard, random_for
from tests.support.pairs import pairs
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import Make, put, stop_pods
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.scaling import (
    add_late_writes,
    add_pending_pods,
    assert_data_on,
    put_claim,
    with_data,
)

pytestmark = pytest.mark.slow

TRIES = 3
"""The moments that are tried for each case. The seed chooses them."""

DONE, TIMED_OUT, UNSAFE = 0, 4, 6


def three(make):
    return with_data(make, 3)


def four(make):
    return with_data(make, 4)


def late_write(make):
    sandbox = four(make)
    assert run(sandbox, "drain", "--replicas=3").code == 0
    add_late_writes(sandbox, "couchdb-3", 1)
    return sandbox


def not_joined(make):
    sandbox = three(make)
    sandbox.scale(4)
    put_claim(sandbox, "couchdb-3")
    return sandbox


def empty_member_and_pending_pod(make):
    sandbox = form_cluster(not_joined(make))
    add_pending_pods(sandbox, 5)
    return sandbox


def own_database(make):
    sandbox = not_joined(make)
    put(sandbox, "couchdb-3", "/own")
    put(sandbox, "couchdb-3", "/own/only-here", {})
    return sandbox


def own_database_and_down(make):
    sandbox = own_database(make)
    stop_pods(sandbox, "couchdb-3")
    return sandbox


def old_claim(make):
    sandbox = form_cluster(not_joined(make))
    assert run(sandbox, "scale", "--replicas=3").code == 0
    return sandbox


@dataclass(frozen=True)
class Case:
    """``code`` is the exit code if nothing goes wrong."""

    prepare: Callable[[Make], Sandbox]
    replicas: int
    code: int
    late_writes: int = 0


CASES = {
    "up": Case(three, 4, DONE),
    "down": Case(four, 3, DONE),
    "a late write": Case(late_write, 3, DONE, late_writes=1),
    "a pod has not joined": Case(not_joined, 3, DONE),
    "an empty member and a pending pod": Case(empty_member_and_pending_pod, 3, DONE),
    "a pod has its own database": Case(own_database, 3, UNSAFE),
    "that pod is down": Case(own_database_and_down, 3, TIMED_OUT),
    "an old PVC": Case(old_claim, 4, UNSAFE),
}


def by_command(guard, replicas, timeout):
    return run(guard.sandbox, "scale", f"--replicas={replicas}", f"--timeout={timeout}")


def by_hooks(guard, replicas, timeout):
    sandbox, words = guard.sandbox, ("scale", f"--timeout={timeout}")
    before = run(sandbox, *words, "--phase=before", f"--replicas={replicas}")
    if before.code != DONE:
        return before
    guard.check_replicas(replicas)
    sandbox.scale_with_claims(replicas)
    return run(sandbox, *words, "--phase=after")


class Losses:
    """A hook that counts requests, and loses the answers with these numbers. The first of
    consecutive such requests has its effect if its number is odd."""

    def __init__(self, numbers=range(0)):
        self.numbers = numbers
        self.count = 0

    def __call__(self, _pod, _request, proceed):
        self.count += 1
        if self.count not in self.numbers:
            return proceed()
        if self.count - 1 not in self.numbers and self.count % 2:
            proceed()
        return Wire(reset=True)


def moments(case, way, make, kind):
    """Returns the numbers of some requests, one from each part of an undisturbed change."""
    counter = Losses()
    guard = Guard(case.prepare(make), counter)
    way(guard, case.replicas, "20s").expect(case.code)
    assert guard.harmful == []
    guard.sandbox.close()
    chance, part = random_for(case.prepare.__name__, kind), max(1, counter.count // TRIES)
    return [1 + number * part + chance.randrange(part) for number in range(TRIES)]


@pytest.mark.random
@pytest.mark.parametrize(
    ("name", "way", "trouble"), pairs(CASES, [by_command, by_hooks], ["lost", "killed"])
)
def test_an_answer_is_lost_or_a_killed_run_is_repeated(make_sandbox, name, way, trouble):
    """For the servers, a kill is the same as losing all further requests.

    Each kill has its own run, while one run loses all the single answers.
    """
    case = CASES[name]
    chosen = moments(case, way, make_sandbox, trouble)
    for lost in [range(moment, 10**9) for moment in chosen] if trouble == "killed" else [chosen]:
        guard = Guard(sandbox := case.prepare(make_sandbox), Losses(lost))
        if trouble == "killed":
            way(guard, case.replicas, "5s")
            guard.hook = None
        ended = way(guard, case.replicas, "30s")
        assert guard.harmful == [], lost
        ended.expect(case.code)
        assert (sandbox.replicas == case.replicas) == (case.code == DONE), lost
        if case.code == DONE:
            assert_data_on(sandbox, case.replicas, case.late_writes)
        sandbox.close()


@pytest.mark.parametrize(
    ("prepare", "replicas", "harm"),
    [
        (four, 3, "not cordoned"),
        (late_write, 3, "lack documents"),
        (own_database, 3, "lack documents"),
        (old_claim, 4, "old volume"),
    ],
)
def test_the_guard_notices_a_harmful_change(make_sandbox, prepare, replicas, harm):
    guard = Guard(prepare(make_sandbox))
    guard.check_replicas(replicas)
    assert harm in str(guard.harmful)
