"""Predicts the later steps of ``scale``, so that a dry run can show the whole plan.

A real run plans each part only after the previous one has changed the cluster. A dry run changes
nothing, so it would otherwise show little more than the first step, such as "set the replicas", and
not the data that would move to the new pods.

``preview_scale_up`` and ``preview_scale_down`` each return an ``Apply``, a plan that consists of
the next ``steps``, the ``later`` ones, and a ``summary`` of how the data on each pod would change.
``change.pods`` are the pods that are added or removed, and a *drain* moves all shard copies off the
pods to be removed. This module does no I/O.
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


def preview_scale_up(
    observation: Observation, change: Change, goal: Rebalance | None, sizes: Sizes
) -> Apply[ScaleStep]:
    """Returns the predicted plan of a scale-up. Without a ``goal``, no data moves.

    The new nodes do not exist yet, so they get made-up names and no zones. With ``[cluster]
    placement``, the prediction therefore puts no copies on them.
    """
    joining = {f"new@{pod}": pod for pod in change.pods}
    pod_of = {**observation.pod_by_name, **joining}  # by node name
    moves = needed_moves(observation, goal, sizes, joining=joining) if goal else ()
    # New nodes join through the coordinator. Without any node, the first new pod takes that role.
    coordinator = observation.coordinator.pod if observation.coordinator else change.pods[0]
    later = [
        *(AddNode(pod, coordinator) for pod in change.pods if pod != coordinator),
        *(CopyShard(pod_of[move.target], pod_of[move.source], move) for move in moves),
    ]
    summary = summarize(observation, Forecast(sizes, moves, joining=joining))
    return Apply([SetReplicas.of(change)], later, summary=summary)


def preview_scale_down(
    observation: Observation,
    change: Change,
    forecast: Forecast,
    plan: Apply[Step],
    *,
    keep_drains: bool,
) -> Apply[Step]:
    """Extends a drain's plan with the restarts, the new size, and the removal of the members.

    ``plan`` is what the scale-down would do next, which is one of three things:

    * A drain, which comes with a ``summary`` of its moves.
    * The resize itself, if the pods can be removed without a drain.
    * A preparation outside a drain, such as closing pods that need no drain to new databases. The
      result then has no summary.

    The result keeps ``plan.steps``, and appends the missing steps to ``plan.later``. For example,
    the drain of couchdb-3 is followed by a restart of its node (if the summary predicts one), the
    resize to 3 replicas, and the removal of couchdb-3 from the members.

    ``forecast`` describes the moves that the drain would make. ``keep_drains`` is
    ``--keep-drains``, without which a real run first cancels earlier drains of the pods that stay.
    """
    resize, summary = SetReplicas.of(change), None
    # True in the first two cases above. In the second, we know that nothing moves.
    are_moves_known = plan.summary or resize in plan.steps
    if are_moves_known:
        summary = _summarize_scale_down(observation, change, forecast, keep_drains=keep_drains)
    # A drain can restart the nodes that it empties, to end requests that still use an old shard
    # map. Add the restarts that the summary predicts, but the plan does not contain yet.
    already_planned = {
        step.pod for step in (*plan.steps, *plan.later) if isinstance(step, RestartNode)
    }
    restarting = set(summary.restarts if summary else ()) - already_planned
    pod_by_name = observation.pod_by_name
    leaving = sorted((pod, name) for name, pod in pod_by_name.items() if pod in change.pods)
    final_steps: Sequence[Step] = [
        # `following` (the restarts still to come) only measures a real run's progress, so any
        # value will do.
        *(RestartNode(pod, name, following=0) for pod, name in leaving if pod in restarting),
        resize,
        # A dry run only displays these steps, so any available node can stand in as their pod.
        *(RemoveOldName(observation.nodes[0].pod, name) for _, name in leaving),
    ]
    # If the resize is already the plan's next step, do not list it a second time.
    later = [*plan.later, *(step for step in final_steps if step not in plan.steps)]
    return replace(plan, later=later, summary=summary)


def _summarize_scale_down(
    observation: Observation, change: Change, forecast: Forecast, *, keep_drains: bool
) -> PlanSummary:
    """Returns the drain's summary, with the pods of the scale-down marked as removed."""
    removed = frozenset(name for name, pod in observation.pod_by_name.items() if pod in change.pods)
    summary = summarize(observation, replace(forecast, removed=removed))

    def mark_if_removed(row: PodPlan) -> PodPlan:
        if row.pod not in change.pods:
            return row
        if row.pod in observation.unavailable:  # its copies are dropped instead of being moved
            row = replace(row, copies_after=0, bytes_after=0)
        return replace(row, change="removed")

    rows = [*map(mark_if_removed, summary.pods)]
    notes = [*summary.notes]
    # Pods that stay although an earlier drain has cordoned them (closed them to new databases).
    cordoned = {node.pod for node in observation.nodes if node.name in forecast.cordoned}
    staying = cordoned.difference(change.pods)
    if staying and not keep_drains:
        notes.append(f"The real run cancels the drain of {join_names(staying)}, and plans again.")
    return replace(summary, pods=rows, notes=notes)
