"""Pods that start at the same time, with their requests in an order that a seed decides.

This finds races between the runs that handwritten cases miss, and the seed makes a failure
repeatable. See tests/support/starts.py.
"""

import os
import subprocess
import sys
from dataclasses import replace

import pytest

from couchdiscover.commands.run import plan
from couchdiscover.commands.run.creation_lock import CreationLock
from couchdiscover.diagnose.identity import Repair
from couchdiscover.engine.second_look import SecondLook
from couchdiscover.observe.copies import watch
from tests.support.checks.guard import DRAWS, random_for
from tests.support.manifests.examples import ROOT
from tests.support.running.runs import form_cluster
from tests.support.running.scheduler import Sent
from tests.support.starts import (
    CASES,
    Choices,
    Facts,
    Schedule,
    Situation,
    last_observation_at,
    observed_at,
)

RANDOM_SCHEDULES = 60
"""They take about a minute of processor time."""


def play(seed):
    schedule = Schedule(seed).play()
    assert not schedule.faults, schedule.report


@pytest.mark.parametrize("seed", range(len(CASES)))
def test_each_situation_keeps_the_invariants_under_a_fixed_schedule(seed):
    play(seed)


def test_a_job_pauses_while_it_admits_a_node_that_its_pod_then_opens():
    play(917064)


def test_a_pod_gets_its_address_during_the_second_look_of_another():
    play(411)


def test_a_pod_that_is_about_to_join_gets_its_copy_of_the_users():
    play(1454)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1446, 1942, 141456, 141695, 731047])
def test_a_schedule_whose_warning_was_reported_as_a_fault(seed):
    play(seed)


def test_a_refill_may_warn_only_of_a_peer_that_was_unavailable(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    facts = Facts(sandbox, replace(Choices.of(0), situation=Situation.LOST_VOLUME))
    sandbox.lose_volume("couchdb-0")
    sandbox.set_phase("couchdb-1", "pending")

    def is_allowed(refilled, peer):
        warning = f"{refilled} was refilled without unavailable nodes: {peer}. It lacks…"
        return facts.confirm(warning, sandbox.network.now())

    assert is_allowed("couchdb-0", "couchdb-1")
    assert not is_allowed("couchdb-0", "couchdb-2")
    assert not is_allowed("couchdb-2", "couchdb-1")
    sandbox.set_phase("couchdb-1", "running")
    sandbox.network.skip(1)
    assert not is_allowed("couchdb-0", "couchdb-1")


def test_the_last_observation_of_a_job_begins_when_it_reads_the_statefulset():
    """A pod can become Ready between this request and the one for the Endpoints."""
    statefulset, endpoints = "GET /statefulsets/couchdb", "GET /endpointslices"
    earlier = [Sent(1, "kubernetes", statefulset), Sent(2, "kubernetes", endpoints)]
    last = [Sent(3, "kubernetes", statefulset), Sent(4, "kubernetes", endpoints)]
    without_observation = Sent(5, "kubernetes", statefulset)
    assert last_observation_at([*earlier, *last, without_observation], pod=None) == last[0].time


def test_only_a_warning_of_unready_pods_may_date_from_the_end_of_the_moves():
    observation = ["GET /statefulsets/couchdb", "GET /endpointslices"]
    release_lease = "PUT /_node/_local/_config/couchdiscover/moving"
    lines = [*observation, release_lease, *observation]
    requests = [Sent(time, "any server", line) for time, line in enumerate(lines)]
    during_moves, after_moves = 0, lines.index(release_lease) + 1
    assert observed_at("Pods are not Ready, although…", requests, None) == during_moves
    assert observed_at("Nodes have no data: couchdb-3.", requests, None) == after_moves


@pytest.mark.slow
@pytest.mark.parametrize("draw", range(RANDOM_SCHEDULES * DRAWS))
def test_a_random_schedule_keeps_the_invariants(draw):
    play(random_for("schedules").randrange(10**6) + draw)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 8])
def test_the_printed_command_repeats_a_schedule_exactly(seed):
    schedule = Schedule(seed).play()
    _, *words = schedule.report.splitlines()[0].partition(": ")[2].split()
    variables = os.environ | {"PYTHONHASHSEED": "1"}  # sets get another order than in this process
    printed = subprocess.check_output([sys.executable, *words], cwd=ROOT, env=variables, text=True)
    assert printed.splitlines()[:-1] == [*schedule.details()]


def nothing_for_peers(observation, difference):
    is_own = observation.node(difference.pod) in observation.verifiable_nodes
    return difference if is_own else Repair(difference.pod, difference.source, ())


NEEDED_RULES: dict[str, tuple[object, str, object, str, int]] = {
    # what replaces the rule, the fault that follows, and a seed that has shown it
    "the second look": (SecondLook, "review", lambda _, verdict: verdict, "warning", 38),
    "settings for peers": (plan, "_allowed_part", nothing_for_peers, "the last check", 592),
    "the creation lock": (CreationLock, "take", lambda _: True, "finished twice", 2),
}


@pytest.mark.slow
@pytest.mark.parametrize("rule", NEEDED_RULES)
@pytest.mark.in_ci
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


@pytest.mark.slow
def test_the_schedules_notice_a_starting_pod_with_outvoted_permissions(monkeypatch):
    monkeypatch.setattr(watch, "find_unequal_security", lambda *_: {})
    faults = (Schedule(seed).play().faults for seed in range(7, 100, len(CASES)))
    assert any("lacks the _security of most copies" in str(fault) for fault in faults)
