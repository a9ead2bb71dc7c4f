"""Whether the cluster is ready. Whatever ``run`` would do is something to wait for. Pure."""

from collections.abc import Sequence
from typing import Never

from couchdiscover.bootstrap.plan import remaining_stages
from couchdiscover.bootstrap.steps import RemoveOldName, SetupStep
from couchdiscover.cluster.observation import Observation, describe_cluster
from couchdiscover.cluster.problems import FoundProblem, warnings_of
from couchdiscover.engine.verdicts import Done, Refuse, Verdict, Wait, final_check, refusal
from couchdiscover.output.listing import SHOWN, join_names


def plan_check(
    observation: Observation, problems: Sequence[FoundProblem], *, may_wait: bool
) -> Verdict[Never]:
    """Decides what ``check`` says. With ``may_wait``, it waits for a person to fix a problem."""
    if may_wait and not observation.topology.expected:
        return Wait(reason=describe_cluster(observation))
    if verdict := refusal(observation, problems):
        return verdict
    # If all nodes answer, a problem explains more than the steps that are missing because of it.
    is_explained = not observation.unavailable and any(problem.error for problem in problems)
    if not is_explained and (wait := wait_for_run(observation, for_clients=may_wait)):
        return wait
    result = final_check(observation, problems)
    if may_wait and isinstance(result, Refuse):
        return wait_for_fix(result)
    return result or Done(describe_cluster(observation), warnings_of(problems))


def wait_for_run(observation: Observation, *, for_clients: bool) -> Wait | None:
    """Waits for the first stage of ``run`` that is left. ``for_clients`` accepts a former member
    that is not removed yet, since clients can use the cluster in spite of it."""
    for stage in remaining_stages(observation):
        if stage.wait is not None:
            return stage.wait
        steps = [
            step for step in stage.steps if not (for_clients and isinstance(step, RemoveOldName))
        ]
        if steps:
            return Wait(reason=f"{_describe_symptom(steps)} Run `couchdiscover run`.", advice="")
    return None


def wait_for_fix(verdict: Refuse) -> Wait:
    """Waits for a person to fix a problem, instead of ending with its error."""
    return Wait(reason=str(verdict.error), advice="", warnings=verdict.warnings)


def _describe_symptom(steps: Sequence[SetupStep]) -> str:
    """Returns for example "couchdb-1 and couchdb-2 have not joined the cluster."."""
    symptom = steps[0].symptom
    *others, last = pods = [*dict.fromkeys(step.pod for step in steps if step.symptom == symptom)]
    if not others:
        return f"{last} has not {symptom}."
    names = join_names(pods) if len(pods) > SHOWN else f"{', '.join(others)} and {last}"
    return f"{names} have not {symptom}."
