"""Summarizes what a dry run of ``rebalance``, ``drain`` or ``scale`` would move. Does no I/O.

A plan can have thousands of moves, and nobody can approve it by reading their shard paths. So
``summarize`` adds them up for each pod, and ``describe_plan`` counts them for the last line.

A move normally replaces the copy on its source with a new copy on its target. It can also only add
a copy, or *drop* one: remove it without a replacement, because all nodes that stay have the range.

The summary also predicts restarts and waits. Moves run in *rounds*, with at most one move for each
range. Before a round removes copies from the shard maps, it waits for *old requests*, which began
with the previous maps. Some nodes restart during that wait, to end their own old requests.

It counts the databases that lose a copy, because their ``_changes`` feeds can start a range from
zero (docs/reference/limits.md#feeds-from-zero).
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain

from msgspec import Struct

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move import phases
from couchdiscover.commands.move.placement import EMPTY_COPY, immovable_databases
from couchdiscover.commands.move.results import Sizes
from couchdiscover.commands.move.steps import CopyShard, DropCopy, Move
from couchdiscover.couch.releases import Behaviour
from couchdiscover.couch.shards import NodeNames, ShardFile
from couchdiscover.engine.steps import Step
from couchdiscover.output.listing import LONGEST, clip, counted, describe_size, join_names
from couchdiscover.output.report import PlanSummary, PodPlan

AFTER_DRY_RUN = "Run the command without --dry-run."

Files = Mapping[str, set[ShardFile]]
"""Shard files by node name."""


class Forecast(Struct, frozen=True):
    """What a command would do with the shard copies. Nodes are identified by their node names."""

    sizes: Sizes
    """The bytes of each range, as far as they were read."""
    moves: Sequence[Move] = ()
    """The moves that have not begun."""
    cordoned: NodeNames = frozenset()
    """The nodes that are being drained. They get no new copies, and restart when they give copies
    up."""
    to_restart: NodeNames = frozenset()
    """The nodes that must still restart for moves that an earlier run has begun."""
    joining: Mapping[str, str] = {}
    """The pods that do not exist yet, by the made-up node names that the ``moves`` use."""
    removed: NodeNames = frozenset()
    """The nodes that leave the cluster. All of their copies disappear, whether moved or not."""


def summarize(observation: Observation, forecast: Forecast) -> PlanSummary:
    """Returns what the moves change on each pod, and what they cost."""
    restarts_by_round = _restarts_by_round(observation, forecast)
    restarting = {name for names in restarts_by_round for name in names}
    copied = [move.file for move in forecast.moves if not move.drops]
    gained, lost = _changed_files(observation, forecast)
    # A feed continues on another copy only if we can link that to the old one (`apply/feeds.py`).
    can_link = all(node.has(Behaviour.FEEDS_SURVIVE_REMOVED_COPIES) for node in observation.nodes)
    unmoved = (observation.mapped_on(name) - lost.get(name, ()) for name in forecast.removed)
    unlinked = [*unmoved, *([] if can_link else lost.values())]
    return PlanSummary(
        pods=_plan_pods(observation, forecast, gained, lost),
        copies_to_copy=len(copied),
        bytes_to_copy=_total_size(copied, forecast.sizes),
        copies_to_drop=len(forecast.moves) - len(copied),
        restarts=[node.pod for node in observation.nodes if node.name in restarting],
        wait_seconds=_seconds_to_wait(observation, forecast, restarts_by_round),
        databases_with_rewinds=len({file.database for file in chain(*unlinked)}),
        notes=_notes(observation),
    )


def _plan_pods(
    observation: Observation, forecast: Forecast, gained: Files, lost: Files
) -> list[PodPlan]:
    pod_by_name = {**observation.pod_by_name, **forecast.joining}
    name_by_pod = {pod: name for name, pod in pod_by_name.items()}
    new_pods = [*forecast.joining.values()]
    plans = []
    for pod in [*observation.topology.pod_names, *new_pods]:
        change = "added" if pod in new_pods else None
        if (name := name_by_pod.get(pod)) and observation.nodes:
            now = {*observation.mapped_on(name)}
            after = (now - lost[name]) | gained[name]
            sizes = _total_size(now, forecast.sizes), _total_size(after, forecast.sizes)
            plans.append(PodPlan(pod, len(now), len(after), *sizes, change))
        else:  # without a node name, the shard maps say nothing about a pod
            plans.append(PodPlan(pod, None, None, None, None, change))
    return plans


def _changed_files(observation: Observation, forecast: Forecast) -> tuple[Files, Files]:
    """Returns the files that each node gains, and those that it loses, by node name."""
    gained, lost = defaultdict[str, set[ShardFile]](set), defaultdict[str, set[ShardFile]](set)
    # Moves that have begun: the shard map lists the new copy already, but still lists the old one.
    for database in observation.maps.where(lambda layout: layout.moving is not None):
        shard_map = observation.maps[database]
        staying = phases.without_old_copies(shard_map, cordoned=forecast.cordoned).by_range
        for range_, owners in shard_map.by_range.items():
            for name in {*owners}.difference(staying.get(range_, ())):
                lost[name].add(shard_map.file(range_))
    for move in forecast.moves:
        # A drop's target is just a node that keeps its copy, so adding the file changes nothing.
        gained[move.target].add(move.file)
        if move.removes_source:
            # The caller applies gains after losses, so an earlier gain would hide this loss.
            gained[move.source].discard(move.file)
            lost[move.source].add(move.file)
    return gained, lost


def _total_size(files: Collection[ShardFile], sizes: Sizes) -> int | None:
    """Returns the bytes of these files, or None if the size of any is unknown. As in the choice of
    moves, each file counts with an overhead of ``EMPTY_COPY`` bytes."""
    if not all(file in sizes for file in files):
        return None
    return sum(sizes[file] + EMPTY_COPY for file in files)


def _restarts_by_round(observation: Observation, forecast: Forecast) -> list[NodeNames]:
    """Returns, for each round that waits for old requests, the nodes that restart in it. A round
    that only adds copies does not wait."""
    # If nodes are already giving up copies, those begun moves form a round of their own.
    rounds = [forecast.to_restart] if phases.find_sources(observation) else []
    owners = dict[ShardFile, set[str]]()  # as the rounds so far leave them
    for moves in phases.rounds_of(forecast.moves, forecast.cordoned):
        restarts = []
        for move in moves:
            shard_map, range_ = observation.maps[move.file.database], move.file.range
            now = phases.without_old_copies(shard_map).by_range.get(range_, ())
            names = owners.setdefault(move.file, {*now})
            names.add(move.target)
            if move.removes_source:
                earlier = shard_map.earlier.get(range_, now)
                restarts.append(
                    phases.nodes_to_restart(move.source, names, earlier, forecast.cordoned)
                )
                names.discard(move.source)
        rounds += [frozenset().union(*restarts)] if restarts else []
    return rounds


def _seconds_to_wait(
    observation: Observation, forecast: Forecast, restarts_by_round: Iterable[NodeNames]
) -> int:
    """Returns the seconds that the command waits, however fast the nodes are.

    Each round waits 60 s (``REQUEST_SECONDS``) for old requests. Meanwhile its drained pods leave
    the Service and restart, one after the other. The first restarts at 40 s (``RESTART_SECONDS``),
    so that it is back when the wait ends. If leaving the Service takes 18 s, that pod begins to
    leave at 22 s, and a round with three such pods lasts 76 s:

      0         22        40        58        76
      |  wait   |  pod 1  |  pod 2  |  pod 3  |

    After the last round, a drain waits for old requests once more, before it verifies the files
    that are left on the drained pods.
    """
    seconds_per_pod = phases.seconds_to_leave(observation.topology)
    first_pod_begins_at = max(0.0, phases.RESTART_SECONDS - seconds_per_pod)
    seconds = sum(
        max(phases.REQUEST_SECONDS, first_pod_begins_at + seconds_per_pod * len(restarting))
        for restarting in restarts_by_round
    )
    sources = {move.source for move in forecast.moves if move.removes_source}
    if not forecast.cordoned.isdisjoint(sources | phases.find_sources(observation)):
        seconds += phases.REQUEST_SECONDS
    return math.floor(seconds)


def _notes(observation: Observation) -> list[str]:
    if not (databases := immovable_databases(observation)):
        return []
    names = join_names(databases.keys(), shown=3)
    return [f"The plan moves no copies of these databases, which cannot move yet: {names}."]


def describe_plan(steps: Sequence[Step], advice: str, first_actions: Sequence[str] = ()) -> str:
    """Returns the last line of a dry run, which counts the shard copies instead of naming them.

    ``first_actions`` are listed before the moves. ``scale`` passes its change of the replicas here.
    """
    sizes = [step.move.size for step in steps if isinstance(step, CopyShard)]
    parts = [*first_actions]
    if sizes:
        copies = counted(len(sizes), "shard copy", "shard copies")
        parts.append(f"move {copies} ({describe_size(sum(sizes))})")
    if drops := sum(isinstance(step, DropCopy) for step in steps):
        parts.append(f"drop {counted(drops, 'shard copy', 'shard copies')}")
    actions = ", and ".join(parts or [steps[0].describe().action])
    start = f"Changes needed: {actions}."
    # Shorten the list of actions, so that the advice always fits into the longest allowed message.
    return f"{clip(start, LONGEST - len(advice) - 1)} {advice}"
