"""Pods that start at the same time, with their requests in an order that a seed decides.

This finds races between the runs that handwritten cases miss, and the seed makes a failure
repeatable. See tests/support/starts.py.
"""

import pytest

from couchdiscover.commands.run import plan
from couchdiscover.commands.run.creation_lock import CreationLock
from couchdiscover.diagnose.identity import Repair
from couchdiscover.engine.second_look import SecondLook
from couchdiscover.observe.copies import watch
from couchdiscover.observe.copies.missed_settings import SecurityFindings
from tests.support.checks.guard import random_for
from tests.support.starts import CASES, Schedule

pytestmark = pytest.mark.slow


FAILED_BEFORE = [
    917064,  # a Job pauses while it admits a node that its pod then opens
    411,  # a pod gets its address during the second look of another
    1454,  # a pod that is about to join gets its copy of _users
    *(1446, 1942, 141456, 141695, 731047),  # a true warning was reported as a fault
]


def play(seed):
    schedule = Schedule(seed).play()
    print(*schedule.details(), sep="\n")  # noqa: T201 - pytest shows it after a failure
    assert not schedule.faults, f"Add seed {seed} to FAILED_BEFORE:\n{schedule.report}"


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", [*range(len(CASES)), *FAILED_BEFORE])
def test_a_fixed_schedule_keeps_the_invariants(seed):
    play(seed)


@pytest.mark.random
@pytest.mark.parametrize("draw", range(2 * len(CASES)))
def test_a_random_schedule_keeps_the_invariants(draw):
    play(random_for("schedules").randrange(10**6) + draw)


def nothing_for_peers(observation, difference):
    is_own = observation.node(difference.pod) in observation.verifiable_nodes
    return difference if is_own else Repair(difference.pod, difference.source, ())


NEEDED_RULES = {
    # what replaces the rule, the fault that follows, and a seed that has shown it
    "the second look": (SecondLook, "review", lambda _, verdict: verdict, "warning", 83),
    "settings for peers": (plan, "_allowed_part", nothing_for_peers, "settings differ", 2048),
    "the creation lock": (CreationLock, "take", lambda _: True, "finished twice", 119),
}


@pytest.mark.parametrize("rule", NEEDED_RULES)
def test_the_schedules_need_each_rule(rule, monkeypatch):
    """The search begins at the known seed, and stays in its situation."""
    owner, name, replacement, fault, first = NEEDED_RULES[rule]
    for seed in range(first, first + 100 * len(CASES), len(CASES)):
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, replacement)
            faults = Schedule(seed).play().faults
        if fault in str(faults):
            print("seed", seed)  # noqa: T201 - note it above if the search takes long
            play(seed)
            return
    pytest.fail("No schedule needs this rule.")


def test_the_schedules_notice_a_starting_pod_with_outvoted_permissions(monkeypatch):
    monkeypatch.setattr(watch, "compare_security", lambda *_: SecurityFindings())
    faults = (Schedule(seed).play().faults for seed in range(7, 100, len(CASES)))
    assert any("lacks the _security of most copies" in str(fault) for fault in faults)
