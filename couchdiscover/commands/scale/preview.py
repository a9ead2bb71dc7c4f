"""The steps that a dry run of ``scale`` lists, although they depend on earlier ones. Pure."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.goals import Rebalance
from couchdiscover.commands.move.placement import needed_moves
from couchdiscover.commands.move.steps import CopyShard, DropCopy, RestartNode
from couchdiscover.commands.run.steps import AddNode, RemoveOldName
from couchdiscover.commands.scale.steps import Change, ScaleStep, SetReplicas
from couchdiscover.couch.shards import ShardFile
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Apply, Verdict, Wait
from couchdiscover.output.listing import LONGEST, clip, counted, describe_size


def joins(observation: Observation, change: Change) -> list[Step]:
    """Returns the steps that add the new pods to the cluster."""
    coordinator = observation.coordinator.pod if observation.coordinator else change.pods[0]
    return [AddNode(pod, coordinator) for pod in change.pods if pod != coordinator]


def moves_to_new_pods(
    observation: Observation, change: Change, goal: Rebalance, sizes: Mapping[ShardFile, int]
) -> list[Step]:
    """Returns the copies that a rebalance would make. The new nodes have no names yet, and no
    zones, so with ``[cluster] placement`` it predicts no copies on them."""
    pods = {**observation.pod_by_name, **{f"new@{pod}": pod for pod in change.pods}}
    joining = [f"new@{pod}" for pod in change.pods]
    moves = needed_moves(observation, goal, sizes, joining=joining)
    return [CopyShard(pods[move.target], pods[move.source], move) for move in moves]


def with_scale_down(
    verdict: Verdict[ScaleStep], observation: Observation, change: Change
) -> Verdict[ScaleStep]:
    """Adds to the plan of a drain what comes after it."""
    if isinstance(verdict, Apply):
        return replace(verdict, later=[*verdict.later, *_after_drain(verdict, observation, change)])
    if isinstance(verdict, Wait) and (plan := verdict.planned) is not None:
        later = [*plan.later, *_after_drain(plan, observation, change)]
        return replace(verdict, planned=replace(plan, later=later))
    return verdict


def _after_drain(plan: Apply[Step], observation: Observation, change: Change) -> list[Step]:
    """Returns what follows the plan: restarts, the new size, and the removal of the old names."""
    pods = observation.pod_by_name
    leaving = sorted((pod, name) for name, pod in pods.items() if pod in change.pods)
    restarting = _pods_to_restart([*plan.steps, *plan.later])
    steps = [
        *(RestartNode(pod, name, following=0) for pod, name in leaving if pod in restarting),
        SetReplicas.of(change),
        *(RemoveOldName(observation.nodes[0].pod, name) for _, name in leaving),
    ]
    return [step for step in steps if step not in plan.steps]


def _pods_to_restart(steps: Sequence[Step]) -> set[str]:
    """A drain restarts each pod that has given up a copy. The plan lists only the restarts that are
    already due, so this returns the other ones."""
    moved_from = {step.source for step in steps if isinstance(step, CopyShard)}
    dropped_from = {step.pod for step in steps if isinstance(step, DropCopy)}
    already_planned = {step.pod for step in steps if isinstance(step, RestartNode)}
    return (moved_from | dropped_from) - already_planned


def summarize(steps: Sequence[Step], advice: str) -> str:
    """Returns the last line of a dry run. The list above it could be too long to show all steps."""
    sizes = [step.move.size for step in steps if isinstance(step, CopyShard)]
    parts = [step.describe().action for step in steps if isinstance(step, SetReplicas)]
    if sizes:
        copies = counted(len(sizes), "shard copy", "shard copies")
        parts.append(f"move {copies} ({describe_size(sum(sizes))})")
    if drops := sum(isinstance(step, DropCopy) for step in steps):
        parts.append(f"drop {counted(drops, 'shard copy', 'shard copies')}")
    summary = f"{', and '.join(parts or [steps[0].describe().action])}"
    start = f"Changes needed in {counted(len(steps), 'step')}: {summary}."
    return f"{clip(start, LONGEST - len(advice) - 1)} {advice}"
