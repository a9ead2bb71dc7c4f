"""How ``check`` derives its result from an observation of the cluster and its problems.

These tests guard against waiting for an error that will not go away by itself, and against a
message that reports a symptom, such as "no pod is Ready", before its cause.
"""

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import Copies, CopyState
from couchdiscover.commands.check.plan import (
    plan_check,
    plan_serving,
    refuse_loss,
    wait_for_run,
    with_unready_error,
)
from couchdiscover.couch.shards import Copy
from couchdiscover.diagnose.keys import ProblemKey
from couchdiscover.diagnose.problems import Effect, FoundProblem
from couchdiscover.engine.verdicts import Done, Refuse, Wait
from tests.support.stubs.observations import (
    RANGE,
    cluster,
    database,
    member,
    name,
    node,
    observation,
)

LOST_COPY = Copies({Copy(name(0), database("orders", 0).file(RANGE)): CopyState.LOST})
FORMER = "couchdb@127.0.0.1"

LOST = FoundProblem(ProblemKey.SHARDS_LOST, Effect.ERROR, ("orders",), "Shards are lost.")
ACCEPTED = FoundProblem(ProblemKey.SHARDS_LOST, Effect.WARNING, ("orders",), "A loss is accepted.")
NO_ZONE = FoundProblem(ProblemKey.ZONE_TOO_SMALL, Effect.ERROR, ("a",), "A zone is empty.")
UNSAFE = FoundProblem(ProblemKey.TWO_CLUSTERS, Effect.UNSAFE, ("couchdb-0",), "Two clusters.")


@pytest.mark.parametrize(
    ("problem", "copies", "may_wait", "verdict"),
    [
        pytest.param(NO_ZONE, Copies(), False, Refuse, id="without --wait"),
        pytest.param(NO_ZONE, Copies(), True, Wait, id="a person can fix it"),
        pytest.param(LOST, LOST_COPY, True, Refuse, id="lost documents do not come back"),
        pytest.param(LOST, Copies(), True, Wait, id="a missing volume can come back"),
        pytest.param(NO_ZONE, LOST_COPY, True, Wait, id="the error is not the loss"),
    ],
)
def test_which_errors_end_a_wait(problem, copies, may_wait, verdict):
    seen = observation(member(0), size=1, copies=copies, earlier_findings=(problem.text,))
    assert isinstance(plan_check(seen, [problem], may_wait=may_wait), verdict)


def test_a_problem_that_forbids_writes_ends_each_wait():
    seen = observation(member(0), size=1)
    assert isinstance(plan_check(seen, [UNSAFE], may_wait=True), Refuse)
    assert isinstance(plan_serving(seen, [UNSAFE], {}), Refuse)


def test_an_accepted_loss_ends_no_wait():
    assert refuse_loss(observation(member(0), size=1, copies=LOST_COPY), [ACCEPTED]) is None


@pytest.mark.parametrize(("may_wait", "verdict"), [(False, Done), (True, Wait)])
def test_only_a_wait_needs_a_replica(may_wait, verdict):
    seen = observation(size=0)
    assert isinstance(plan_check(seen, with_unready_error(seen, []), may_wait=may_wait), verdict)


@pytest.mark.parametrize(
    ("seen", "verdict"),
    [
        pytest.param(observation(node(0), node(1), size=2), Refuse, id="all pods answer"),
        pytest.param(observation(node(0), node(1)), Wait, id="a pod is silent"),
    ],
)
def test_an_error_is_named_before_the_missing_steps(seen, verdict):
    seen = replace(seen, earlier_findings=(NO_ZONE.text,))
    assert isinstance(plan_check(seen, [NO_ZONE], may_wait=False), verdict)


def test_missing_steps_are_named_before_the_pods_that_wait_for_them():
    unready = frozenset({"couchdb-0", "couchdb-1"})
    seen = observation(node(0), node(1), size=2, unready_pods=unready)
    problems = with_unready_error(seen, [])
    assert [problem.effect for problem in problems] == [Effect.ERROR]
    verdict = plan_check(seen, problems, may_wait=False)
    assert isinstance(verdict, Wait)
    assert "Run `couchdiscover run`" in verdict.reason


SERVING = {
    "most errors do not stop clients": (
        observation(*cluster(0, 1, 2)),
        [NO_ZONE],
        {},
        "The cluster serves clients.",
    ),
    "a finished node cannot open a database": (
        observation(member(0), size=1),
        [],
        {"couchdb-0": "orders"},
        "Waiting for couchdb-0 to open orders",
    ),
    "the missing setup is why a node cannot open a database": (
        observation(node(0), size=1),
        [],
        {"couchdb-0": "_users"},
        "Waiting: couchdb-0 has not finished the cluster setup. Run `couchdiscover run`",
    ),
    "no node serves, and no reason is known": (
        observation(member(0, up="nolb"), size=1),
        [],
        {},
        "Waiting: No node can serve clients",
    ),
}


@pytest.mark.parametrize(("seen", "problems", "failures", "text"), SERVING.values(), ids=SERVING)
def test_whether_the_cluster_serves_clients(seen, problems, failures, text):
    verdict = plan_serving(seen, problems, failures)
    assert isinstance(verdict, Done | Wait)
    assert (
        verdict.message
        if isinstance(verdict, Done)
        else verdict.describe("Waiting for", "Waiting:")
    ) == text


SYMPTOMS = {
    "a former member": (
        observation(node(0, FORMER), size=1),
        False,
        "couchdb-0 has not removed the former members.",
    ),
    "a former member does not matter to clients": (
        observation(node(0, FORMER), size=1),
        True,
        "couchdb-0 has not finished the cluster setup.",
    ),
    "too many pods to name": (
        observation(*map(node, range(8)), size=8),
        False,
        "couchdb-1, couchdb-2, couchdb-3, couchdb-4, couchdb-5 and 2 more have not joined the "
        "cluster.",
    ),
}


@pytest.mark.parametrize(("seen", "for_clients", "symptom"), SYMPTOMS.values(), ids=SYMPTOMS)
def test_what_run_has_not_done(seen, for_clients, symptom):
    wait = wait_for_run(seen, for_clients=for_clients)
    assert wait is not None
    assert wait.reason == f"{symptom} Run `couchdiscover run`."
