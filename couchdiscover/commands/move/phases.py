"""Defines the phases in which a shard copy moves, and decides what a begun move does next.

A CouchDB request keeps using the shard map with which it began, so for a while after each edit,
requests with the old and the new map run side by side. If one edit replaced a node with another, a
read could therefore miss an acknowledged write (docs/design.md#moves).

So to move a copy from D to C, a range on A, B and D first goes to A B C D, and only when the
requests with the old map have ended, to A B C. Only one copy of a range moves at a time, so that
the majorities of two consecutive maps always overlap. The range's next move needs no wait before it
begins: its map of four copies also contains A B C, so any two requests share one of these.

In this example, D is the move's *source* and C its *target*. A move that *drops* a copy creates no
new one: its target is a node that already stores the range. A node that is being drained is
*cordoned*, which means that it receives no new databases or copies.

The wait is only an assumption about how long a request takes, and a slow upload can outlast it. So
if D is being emptied for removal, we also restart it, which ends all requests that run on it:

     0 s   the map A B C D is first seen
    40 s   D restarts (``RESTART_SECONDS``), after its pod has left the Service, if it can
    60 s   the wait ends (``REQUEST_SECONDS``), and the map can become A B C

A rebalance needs no restart while the range keeps one of the copies that it had before, because a
slow upload reaches that copy too. When the last of them leaves, all of their nodes restart.

The move is stored in the shard map itself, as a ``NewCopy`` entry in ``moving``, so that any later
run can continue it. The entry has no timestamp, because the clocks of two runs can differ, and a
map can reach a node long after it was written. Instead, each run measures the wait itself, from the
moment at which it first saw the map.

This module does no I/O: ``continue_moves`` derives the stages from an observation. A move's
``file`` stands for one range of one database, on whichever node.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.steps import (
    ClearFailedFills,
    FinishMoves,
    Move,
    MoveStep,
    RestartNode,
)
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import Copy, NewCopy, NodeNames, ShardFile, ShardMap
from couchdiscover.engine.verdicts import Stage, Wait
from couchdiscover.kube.topology import Topology
from couchdiscover.output.progress import SECONDS, Progress, Work

REQUEST_SECONDS = 60.0
"""How long we wait for *old requests*, which began before a shard map changed.

CouchDB does not list its running requests, so we have to assume that none takes longer than this.
"""

RESTART_SECONDS = 40.0
"""How far into that wait a source restarts, so that it is back when the wait ends.

Restarting before the wait is over is safe: if the restart cuts off a write, the source has not
confirmed that write, so no quorum has counted the source.
"""

SERVICE_SECONDS = 3.0
"""How long we allow all Kubernetes nodes to stop sending connections to a pod that is not Ready."""


def seconds_to_leave(topology: Topology) -> float:
    """Returns how long a pod stays in the Service after its ``/_up`` has begun to fail.

    Before a drain restarts a node, it makes ``/_up`` fail, so that the readiness probe takes the
    pod out of the Service. Returns 0 if the readiness probe does not use ``/_up`` or its timing is
    unknown, or if the liveness probe uses ``/_up``, because Kubernetes would then restart the pod.
    """
    if topology.unready_after is None or topology.restarts_in_maintenance:
        return 0.0
    return topology.unready_after + SERVICE_SECONDS


def nodes_to_restart(
    source: str, owners: Collection[str], earlier: Collection[str], cordoned: NodeNames
) -> NodeNames:
    """Returns the nodes that must restart before ``source`` gives up its copy of a range.

    ``owners`` store the range now, and ``earlier`` stored it before the recent moves.
    """
    keeps_earlier_copy = not {*owners}.difference([source]).isdisjoint(earlier)
    return cordoned & {source} if keeps_earlier_copy else frozenset({source, *earlier})


def find_restarts(observation: Observation, cordoned: NodeNames) -> NodeNames:
    """Returns the running nodes that must restart for the moves that have begun."""
    names = set[str]()
    for layout, range_, move in _listed_moves(*observation.maps.layouts):
        if move.removes_source:
            owners = layout.by_range[range_]
            earlier = layout.earlier.get(range_) or {*owners} - {move.target}
            names |= nodes_to_restart(move.source, owners, earlier, cordoned)
    return observation.available_names & names


def _listed_moves(*maps: ShardMap) -> Iterator[tuple[ShardMap, str, NewCopy]]:
    """Yields each move whose target its shard map lists, with that map and the range.

    The other entries of a map are interrupted fills.
    """
    for shard_map in maps:
        for range_, move in (shard_map.moving or {}).items():
            if move.target in shard_map.by_range.get(range_, ()):
                yield shard_map, range_, move


def continue_moves(
    observation: Observation, to_restart: NodeNames, seconds_since_change: float
) -> Iterator[Stage[MoveStep]]:
    """Yields the remaining stages of the moves that have begun: wait, restart the sources, finish.

    All moves go through a phase together. The caller carries out only the first stage and then
    plans again, so the later stages merely show a dry run what would follow.
    ``seconds_since_change`` is how long the maps have certainly been unchanged.

    The last stage also cleans up. It removes the entries of interrupted fills, and *dead names*:
    node names in a shard map that belong to no member, running node or pod. Dead names alone are
    enough to cause this stage, provided that each range of their map has an available copy.
    """
    # The uptime shows whether a source has had its restart. That is due 40 s after the change, but
    # we accept any start later than 30 s after it. The 10 s in between cover differences between
    # the clocks, and the age of the observation. For example, 50 s after the change, a node counts
    # as restarted if its uptime is below 20 s.
    uptime_limit = seconds_since_change - REQUEST_SECONDS / 2
    nodes = [n for n in observation.nodes if n.name in to_restart and n.uptime >= uptime_limit]
    # The restart step first takes the pod out of the Service, so it begins that much earlier.
    is_due = seconds_since_change >= RESTART_SECONDS - seconds_to_leave(observation.topology)
    listed = [move for _, _, move in _listed_moves(*observation.maps.layouts)]
    # If no copy leaves the map, no request can miss one.
    if any(move.removes_source for move in listed) and not (nodes and is_due):
        yield Stage(wait=wait_for_requests(seconds_since_change))
    for number, node in enumerate(nodes, 1):  # one after the other
        yield Stage([RestartNode(node.pod, node.name, following=len(nodes) - number)])
    maps = observation.maps
    moving = maps.where(lambda layout: layout.moving is not None)
    with_dead = maps.where(lambda layout: _has_dead_names(observation, layout))
    if databases := tuple(sorted({*moving, *with_dead})):
        pod = observation.first_node.pod
        kind = FinishMoves if listed or with_dead else ClearFailedFills
        yield Stage([kind(pod, databases, has_moves=bool(moving), has_dead_nodes=bool(with_dead))])


def rounds_of(moves: Iterable[Move], cordoned: NodeNames) -> list[list[Move]]:
    """Divides moves into *rounds*: groups that run together, with at most one move for each range.

    Drops come last, and each round drops one copy from each range. That way all ranges of a
    database keep the same number of copies, which matters because CouchDB derives the quorum of the
    whole database from only one of its ranges.
    """
    rounds, moves = list[list[Move]](), list(moves)
    for are_drops in (False, True):
        left = [move for move in moves if move.drops is are_drops]
        while left:
            rounds.append(_next_round(left, frozenset() if are_drops else cordoned))
            scheduled = set(rounds[-1])
            left = [move for move in left if move not in scheduled]
    return rounds


def _next_round(moves: Sequence[Move], cordoned: NodeNames) -> list[Move]:
    """Selects the moves of the next round.

    A ``cordoned`` node either gives up all of its copies in this round or waits for a later one, so
    that it is restarted only once. For example, if D and E are drained and share one range, all
    moves from E wait for the next round.
    """
    by_source = dict[str, list[Move]]()
    for move in moves:
        if move.source in cordoned and move.removes_source:
            by_source.setdefault(move.source, []).append(move)
    # A cordoned source is postponed if an earlier one already moves one of its ranges.
    claimed_ranges, postponed = FileSet(), set[str]()
    for source, source_moves in sorted(by_source.items()):
        if any(move.file in claimed_ranges for move in source_moves):
            postponed.add(source)
        else:
            claimed_ranges.update(move.file for move in source_moves)
    # Of the remaining moves, take the first of each range. A drain plans only moves off cordoned
    # nodes, so no other move competes for a claimed range.
    first_by_range = dict[ShardFile, Move]()
    for move in moves:
        if move.source not in postponed:
            first_by_range.setdefault(move.file, move)
    return [*first_by_range.values()]


def find_sources(observation: Observation) -> NodeNames:
    """Returns the running nodes that are about to give up a copy, because the shard map already
    lists the target of its move."""
    moves = (move for _, _, move in _listed_moves(*observation.maps.layouts))
    return observation.available_names & {move.source for move in moves if move.removes_source}


def accept_moving_copies(observation: Observation) -> Observation:
    """Returns the observation without those incomplete copies that are normal during a move.

    A new copy lacks the writes between its fill and its entry into the shard map, and an old copy
    lacks the writes during its restart. CouchDB may never replicate them by itself, so waiting
    would not help. It is also unnecessary, because finishing the move completes the new copy and
    removes the old one from the map. Copies on lost volumes, or without a file, are still reported
    as incomplete.
    """
    copies = observation.copies
    refilled_or_unreadable = copies.not_sources  # these are never accepted
    lagging = copies.incomplete - refilled_or_unreadable
    accepted = {copy for copy in lagging if _is_moving(observation, copy)}
    if not accepted:
        return observation
    states = {copy: state for copy, state in copies.states.items() if copy not in accepted}
    return replace(observation, copies=replace(copies, states=states))


def _is_moving(observation: Observation, copy: Copy) -> bool:
    """Whether a copy is the target or the departing source of a move whose target is already in the
    shard map and available."""
    shard_map = observation.maps.get(copy.file.database)
    if shard_map is None or shard_map.suffix != copy.file.suffix:
        return False
    for _, range_, move in _listed_moves(shard_map):
        if range_ == copy.file.range and move.target in observation.available_names:
            return copy.node == move.target or (move.removes_source and copy.node == move.source)
    return False


def countdown(seconds: float) -> Progress:
    """Returns the progress to display while the wait for old requests has ``seconds`` left."""
    return Progress(Work.OLD_REQUESTS, seconds, int(REQUEST_SECONDS), SECONDS)


def wait_for_requests(seconds_since_change: float) -> Wait | None:
    """Returns a Wait while requests from before the last shard map change could still be
    running."""
    seconds = REQUEST_SECONDS - seconds_since_change
    if seconds <= 0:
        return None
    return Wait(
        reason=f"Requests that use old shard maps could still run for {math.ceil(seconds)} s.",
        progress=countdown(seconds),
        pause=min(seconds, 10.0),
    )


def without_old_copies(
    shard_map: ShardMap, dead_names: Collection[str] = (), cordoned: Collection[str] = ()
) -> ShardMap:
    """Returns a shard map as it will be once its moves are finished.

    The result leaves out:

    * The source of each move that removes it, if the target is listed and not dead. In a drop, the
      source must also still be ``cordoned``.
    * ``dead_names``, the nodes that no longer exist. But if some range is stored only on such
      nodes, they all stay, because that range would otherwise vanish from the map.
    * The *placeholders*, made-up node names with which a move steers CouchDB (``internals.py``).
      That takes no code here: ``shard_map_of`` omits them when it parses a map into ``by_range``.
    """
    is_complete_without_dead = shard_map.min_copies(shard_map.names.difference(dead_names)) > 0
    removed = dead_names if is_complete_without_dead else ()
    by_range = {
        range_: [name for name in names if name not in removed]
        for range_, names in shard_map.by_range.items()
    }
    for range_, new_copy in (shard_map.moving or {}).items():
        has_new_copy = (
            new_copy.target in by_range.get(range_, ()) and new_copy.target not in dead_names
        )
        # If its drain was cancelled, a source keeps a copy that would have had no replacement.
        is_cancelled_drop = new_copy.drops and new_copy.source not in cordoned
        if new_copy.removes_source and has_new_copy and not is_cancelled_drop:
            by_range[range_] = [name for name in by_range[range_] if name != new_copy.source]
    remaining = {range_: tuple(names) for range_, names in by_range.items() if names}
    return replace(shard_map, by_range=remaining, moving=None)


def _has_dead_names(observation: Observation, shard_map: ShardMap) -> bool:
    """Whether a shard map lists nodes that do not exist, while available nodes store every
    range."""
    has_dead = not shard_map.names.isdisjoint(observation.dead_names)
    return has_dead and shard_map.min_copies(observation.available_names) > 0
