"""How ``check`` derives its result from an observation of the cluster and its problems.

These tests guard against waiting for an error that will not go away by itself, and against a
message that reports a symptom, such as "no pod is Ready", before its cause.
"""

import pytest

from couchdiscover.cluster.copy_states import Copies, CopyState
from couchdiscover.commands.check.plan import (
    plan_check,
    plan_serving,
    wait_for_run,
    with_unready_error,
)
from couchdiscover.couch.shards import Copy
from couchdiscover.diagnose.keys import ProblemKey
from couchdiscover.diagnose.problems import Effect, FoundProblem
from couchdiscover.engine.verdicts import Done, Wait
from tests.support.stubs.observations import (
    RANGE,
    database,
    member,
    name,
    node,
    observation,
)

LOST_COPY = Copies({Copy(name(0), database("orders", 0).file(RANGE)): CopyState.LOST})
FORMER = "couchdb@127.0.0.1"

ACCEPTED = FoundProblem(ProblemKey.SHARDS_LOST, Effect.WARNING, ("orders",), "A loss is accepted.")
NO_ZONE = FoundProblem(ProblemKey.ZONE_TOO_SMALL, Effect.ERROR, ("a",), "A zone is empty.")


def test_neither_an_accepted_loss_nor_another_error_ends_a_wait():
    seen = observation(member(0), size=1, copies=LOST_COPY, earlier_findings=(NO_ZONE.text,))
    assert isinstance(plan_check(seen, [ACCEPTED, NO_ZONE], may_wait=True), Wait)


@pytest.mark.parametrize(("may_wait", "verdict"), [(False, Done), (True, Wait)])
def test_only_a_wait_needs_a_replica(may_wait, verdict):
    seen = observation(size=0)
    assert isinstance(plan_check(seen, with_unready_error(seen, []), may_wait=may_wait), verdict)


def test_missing_steps_are_named_before_the_pods_that_wait_for_them():
    unready = frozenset({"couchdb-0", "couchdb-1"})
    seen = observation(node(0), node(1), size=2, unready_pods=unready)
    problems = with_unready_error(seen, [])
    assert [problem.effect for problem in problems] == [Effect.ERROR]
    verdict = plan_check(seen, problems, may_wait=False)
    assert isinstance(verdict, Wait)
    assert "Run `couchdiscover run`" in verdict.reason


def test_a_wait_for_serving_names_the_missing_setup_if_that_is_the_cause():
    new = plan_serving(observation(node(0), size=1), [], {"couchdb-0": "_users"})
    assert new.reason == "couchdb-0 has not finished the cluster setup. Run `couchdiscover run`."
    closed = plan_serving(observation(member(0, up="nolb"), size=1), [], {})
    assert closed.reason == "No node can serve clients."


def test_a_former_member_does_not_matter_to_clients():
    seen = observation(node(0, FORMER), size=1)
    assert "has not removed the former members." in wait_for_run(seen, for_clients=False).reason
    assert "has not finished the cluster setup." in wait_for_run(seen, for_clients=True).reason
