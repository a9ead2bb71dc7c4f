"""Ties ``check`` to the loop."""

from typing import Never

from couchdiscover.check.plan import plan_check
from couchdiscover.check.write_test import run_write_test
from couchdiscover.cluster.asking import Readers
from couchdiscover.cluster.observation import Observation
from couchdiscover.cluster.problems import Role, find_problems
from couchdiscover.cluster.suspects import Depth
from couchdiscover.engine.loop import converge, inspect
from couchdiscover.engine.planner import Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome
from couchdiscover.engine.verdicts import Verdict
from couchdiscover.errors import Incomplete, InvalidConfig
from couchdiscover.net.deadline import Deadline
from couchdiscover.settings import Via


def check(session: Session) -> str:
    """Describes the cluster if it is ready. With ``--wait``, it waits until it is."""
    settings = session.settings
    if settings.write_test and settings.via is Via.API_PROXY:
        raise InvalidConfig("--write-test does not work with --via api-proxy. Run it in a Job.")
    planner = Check(session)
    result = converge(session, planner, _no_steps) if settings.wait else inspect(session, planner)
    observation = session.history.observation
    if not settings.write_test or observation is None:
        return result
    if not observation.nodes:
        raise Incomplete(f"{result} The write test needs a node.")
    pool = session.observer.pool.with_deadline(Deadline(0, session.runtime.clock))
    return f"{result} {run_write_test(Readers(observation, pool))}"


class Check(Planner[Never]):
    """Has no steps."""

    depth = Depth.THOROUGH

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Checking {nodes} of {statefulset}."

    def plan(self, observation: Observation) -> Verdict[Never]:
        may_wait = self.session.settings.wait
        problems = find_problems(observation, Role.WAIT if may_wait else Role.CHECK)
        self.session.history.problems = problems
        return plan_check(observation, problems, may_wait=may_wait)


def _no_steps(*_: object) -> list[Outcome]:
    return []
