"""Predicts the later steps of ``scale``, so that a dry run can show the whole plan.

A real run plans each part only after the previous one has changed the cluster. A dry run changes
nothing, so it would otherwise show little more than the first step, such as "set the replicas", and
not the data that would move to the new pods. This module does no I/O.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.goals import Rebalance
from couchdiscover.commands.move.placement import needed_moves
from couchdiscover.commands.move.results import Sizes
from couchdiscover.commands.move.steps import CopyShard, RestartNode
from couchdiscover.commands.move.summary import Forecast, summarize
from couchdiscover.commands.run.steps import AddNode, RemoveOldName
from couchdiscover.commands.scale.steps import Change, ScaleStep, SetReplicas
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Apply
from couchdiscover.output.listing import join_names
from couchdiscover.output.report import PlanSummary, PodPlan


def scale_up(
    observation: Observation, change: Change, goal: Rebalance | None, sizes: Sizes
) -> Apply[ScaleStep]:
    """Returns the predicted plan of a scale-up. Without a ``goal``, no data moves.

    The new nodes do not exist yet, so they get made-up names and no zones. With ``[cluster]
    placement``, the prediction therefore puts no copies on them.
    """
    joining = {f"new@{pod}": pod for pod in change.pods}
    pods = {**observation.pod_by_name, **joining}
    moves = needed_moves(observation, goal, sizes, joining=joining) if goal else ()
    coordinator = observation.coordinator.pod if observation.coordinator else change.pods[0]
    later = [
        *(AddNode(pod, coordinator) for pod in change.pods if pod != coordinator),
        *(CopyShard(pods[move.target], pods[move.source], move) for move in moves),
    ]
    summary = summarize(observation, Forecast(sizes, moves, joining=joining))
    return Apply([SetReplicas.of(change)], later, summary=summary)


def scale_down(
    observation: Observation,
    change: Change,
    forecast: Forecast,
    plan: Apply[Step],
    *,
    keep_drains: bool,
) -> Apply[Step]:
    """Extends a drain's plan with the restarts, the new size, and the removal of the members.

    If the plan begins with a repair, the moves are not known yet, so the result has no summary.
    """
    resize, summary = SetReplicas.of(change), None
    if plan.summary or resize in plan.steps:
        summary = _summarize_scale_down(observation, change, forecast, keep_drains=keep_drains)
    already_planned = {
        step.pod for step in (*plan.steps, *plan.later) if isinstance(step, RestartNode)
    }
    restarting = {*(summary.restarts if summary else ())} - already_planned
    pods = observation.pod_by_name
    leaving = sorted((pod, name) for name, pod in pods.items() if pod in change.pods)
    steps: Sequence[Step] = [
        *(RestartNode(pod, name, following=0) for pod, name in leaving if pod in restarting),
        resize,
        *(RemoveOldName(observation.nodes[0].pod, name) for _, name in leaving),
    ]
    later = [*plan.later, *(step for step in steps if step not in plan.steps)]
    return replace(plan, later=later, summary=summary)


def _summarize_scale_down(
    observation: Observation, change: Change, forecast: Forecast, *, keep_drains: bool
) -> PlanSummary:
    summary = summarize(observation, forecast)

    def with_removal(plan: PodPlan) -> PodPlan:
        if plan.pod not in change.pods:
            return plan
        if plan.pod in observation.unavailable:  # it is removed without a drain
            plan = replace(plan, copies_after=0, bytes_after=0)
        return replace(plan, change="removed")

    pods = [*map(with_removal, summary.pods)]
    notes = [*summary.notes]
    # Pods that stay although an earlier drain has cordoned them (closed them to new databases).
    drained = {node.pod for node in observation.nodes if node.name in forecast.cordoned}
    drained.difference_update(change.pods)
    if drained and not keep_drains:
        notes.append(f"The real run cancels the drain of {join_names(drained)}, and plans again.")
    return replace(summary, pods=pods, notes=notes)
