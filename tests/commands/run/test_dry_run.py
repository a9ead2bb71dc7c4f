"""``plan`` and ``--dry-run`` list every step that ``run`` would take, without taking any.

These tests guard against a dry run that writes, waits, or differs from the real run.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import finish_setup


def steps(ended):
    """Returns the steps without their messages. Asserts that each step has a message."""
    assert all(step["message"] for step in ended.json["steps"])
    return [{**step, "message": None} for step in ended.json["steps"]]


def scaled_up(make):
    sandbox = form_cluster(make(1))
    sandbox.scale(3)
    return sandbox


def finished_too_early(make):
    sandbox = make(3)
    finish_setup(sandbox, "couchdb-1")
    return sandbox


def restarted(make):
    sandbox = form_cluster(make(3, secret=False))
    for pod in sandbox.pods:
        sandbox.restart(pod)
    return sandbox


@pytest.mark.parametrize(
    "situation",
    [
        lambda make: make(1),
        lambda make: make(3, secret=False),
        scaled_up,
        finished_too_early,
        restarted,
    ],
    ids=["one", "without a secret", "scaled up", "finished too early", "restarted"],
)
def test_run_takes_exactly_the_steps_that_the_dry_run_listed(make_sandbox, situation):
    sandbox = situation(make_sandbox)
    told = run(sandbox, "plan").expect(3, result="incomplete", written=set())
    assert steps(run(sandbox, "run", "--dry-run")) == steps(told) != []
    assert steps(run(sandbox)) == steps(told)
    run(sandbox, "plan").expect(0, result="done", steps=[])


def test_in_a_pod_it_is_that_pods_plan(make_sandbox):
    sandbox = make_sandbox(3)
    assert run(sandbox, "plan", pod="couchdb-1").steps == ["add_node couchdb-1"]
    assert len(run(sandbox, "plan", "--scope", "statefulset", pod="couchdb-1").steps) == 3


def test_a_dry_run_does_not_wait_for_a_stopped_pod(make_sandbox):
    """A real run would wait for the stopped pod."""
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-1")
    ended = run(sandbox, "plan").expect(3, written=set())
    assert "couchdb-1" in ended.json["message"]
    assert ended.json["elapsed_seconds"] < 10
