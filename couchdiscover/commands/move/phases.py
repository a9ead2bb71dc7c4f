"""How one shard copy moves, and what comes next for a move that has begun. Pure.

Only one copy of a range moves at a time, so the old and the new shard map share a majority of
copies. Requests with either map see every acknowledged write. The old copy leaves the map only
after requests with the old map have ended. docs/design/moves-design.md has the whole argument.

The shard map stores the move in a ``NewCopy`` entry, so any run can continue the move. The entry
has no time: the clocks of two runs can differ, and a map can reach a node long after it was
written. So each run measures the wait itself, from the moment at which it has first seen the map.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import IntEnum, auto

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.internals import MapChange
from couchdiscover.commands.move.steps import FinishMoves, Move, MoveStep, RestartNode
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import Copy, NewCopy, NodeNames, ShardFile, ShardMap
from couchdiscover.engine.verdicts import Stage, Wait
from couchdiscover.kube.topology import Topology
from couchdiscover.output.progress import SECONDS, Progress, Work

REQUEST_SECONDS = 60.0
"""Seconds to wait for old requests after a shard map has changed: CouchDB does not list them."""

RESTART_SECONDS = 40.0
"""Seconds of that wait after which drained sources restart, so that they are back when it ends. The
source has not confirmed a write that its restart cuts off, so no quorum has counted the source."""

SERVICE_SECONDS = 3.0
"""Seconds in which all Kubernetes nodes stop sending new connections to a pod that is not Ready."""


class Phase(IntEnum):
    """The phases of a move, in their order."""

    FILLING = auto()
    """A file on the target is filled. No shard map names it, so no client uses it. If this is
    interrupted, the ``NewCopy`` entry is removed from the map, and the move is planned again."""
    WAITING_FOR_REQUESTS = auto()
    """The map names both copies. Requests that began before write to the old copies only."""
    RESTARTING_SOURCE = auto()
    """Only for a node that is emptied: its restart ends requests that are still running. Then the
    move waits for the rest of ``REQUEST_SECONDS``."""
    FINISHING = auto()
    """When the new copy has everything, the old one leaves the map, and the move is done. Its file
    stays, and CouchDB pushes late writes from there to the new copy. A drain also verifies this,
    and copies what is missing (``Mover._verify``)."""


class BegunMove(Struct, frozen=True):
    """A move that a shard map stores."""

    new_copy: NewCopy
    phase: Phase


def seconds_to_leave(topology: Topology) -> float:
    """Returns how long a pod stays in the Service after ``/_up`` has begun to fail. 0 if that would
    not take it out, or if Kubernetes would restart it."""
    if topology.unready_after is None or topology.restarts_in_maintenance:
        return 0.0
    return topology.unready_after + SERVICE_SECONDS


def find_begun_moves(
    observation: Observation, to_restart: NodeNames, seconds_since_change: float
) -> list[BegunMove]:
    """Returns the moves in the shard maps, once for all databases with the same layout.

    ``seconds_since_change`` is how long the maps have certainly been unchanged, and ``to_restart``
    are the sources that must be restarted.
    """
    # A node counts as restarted if it started at least 30 s after the maps changed. This margin
    # covers differences between the clocks, and the age of the observation.
    restarted = {
        node.name
        for node in observation.nodes
        if node.uptime < seconds_since_change - REQUEST_SECONDS / 2
    }
    not_restarted = (to_restart & observation.available_names) - restarted
    leaves_after = RESTART_SECONDS - seconds_to_leave(observation.topology)

    def phase_of(new_copy: NewCopy, owners: Collection[str]) -> Phase:
        if new_copy.target not in owners:
            return Phase.FILLING
        if not new_copy.removes_source:
            return Phase.FINISHING  # no copy leaves the map, so no request can miss one
        if new_copy.source in not_restarted and seconds_since_change >= leaves_after:
            return Phase.RESTARTING_SOURCE
        if seconds_since_change < REQUEST_SECONDS:
            return Phase.WAITING_FOR_REQUESTS
        return Phase.FINISHING

    return [
        BegunMove(new_copy, phase_of(new_copy, layout.by_range.get(range_, ())))
        for layout in observation.maps.layouts
        for range_, new_copy in (layout.moving or {}).items()
    ]


def continue_moves(
    observation: Observation, to_restart: NodeNames, seconds_since_change: float
) -> Iterator[Stage[MoveStep]]:
    """Yields what is left of the moves that have begun. All of them go through a phase together."""
    moves = find_begun_moves(observation, to_restart, seconds_since_change)
    waiting = [move for move in moves if move.phase is Phase.WAITING_FOR_REQUESTS]
    sources = {move.new_copy.source for move in moves if move.phase is Phase.RESTARTING_SOURCE}
    if waiting and not sources:
        yield Stage(wait=wait_for_requests(seconds_since_change))
        # These are not due yet. They are listed so that a dry run shows their restart.
        sources = {move.new_copy.source for move in waiting} & to_restart
    nodes = [node for node in observation.nodes if node.name in sources]
    for number, node in enumerate(nodes, 1):  # one after the other
        yield Stage([RestartNode(node.pod, node.name, following=len(nodes) - number)])
    maps = observation.maps
    moving = maps.where(lambda layout: layout.moving is not None)
    with_dead = maps.where(lambda layout: _has_dead_names(observation, layout))
    if databases := tuple(sorted({*moving, *with_dead})):
        pod = observation.first_node.pod
        yield Stage([FinishMoves(pod, databases, bool(moving), bool(with_dead))])


def rounds_of(moves: Iterable[Move], cordoned: NodeNames) -> list[list[Move]]:
    """Divides moves into rounds, each with at most one move for each range.

    Copies are dropped last, and one from each range in each round. So all ranges of a database keep
    equally many copies: CouchDB takes its quorum from only one of them.
    """
    rounds, moves = list[list[Move]](), list(moves)
    for drops in (False, True):
        left = [move for move in moves if move.drops is drops]
        while left:
            rounds.append(_next_round(left, frozenset() if drops else cordoned))
            begun = set(rounds[-1])
            left = [move for move in left if move not in begun]
    return rounds


def _next_round(moves: Sequence[Move], cordoned: NodeNames) -> list[Move]:
    """A ``cordoned`` node gives up all of its copies in the same round, or waits for a later
    one. So it is restarted only once."""
    by_source = dict[str, list[Move]]()
    for move in moves:
        if move.source in cordoned and move.removes_source:
            by_source.setdefault(move.source, []).append(move)
    taken, postponed = FileSet(), set[str]()
    for source, own in sorted(by_source.items()):
        if any(move.file in taken for move in own):
            postponed.add(source)
        else:
            taken.update(move.file for move in own)
    first = dict[ShardFile, Move]()
    for move in moves:
        if move.source not in postponed:
            first.setdefault(move.file, move)
    return [*first.values()]


def find_sources(observation: Observation) -> NodeNames:
    """Returns the running nodes whose copies will leave shard maps that name the new copies."""
    return observation.available_names.intersection(
        new_copy.source
        for layout in observation.maps.layouts
        for range_, new_copy in (layout.moving or {}).items()
        if new_copy.removes_source and new_copy.target in layout.by_range.get(range_, ())
    )


def accept_moving_copies(observation: Observation) -> Observation:
    """Returns the observation without the incomplete copies that its moves will complete.

    A new copy lacks the writes between its fill and its naming, and an old copy those during its
    restart. CouchDB may never bring them by itself. But finishing completes the new copy, and the
    old copy leaves the map. Copies on lost volumes, or without a file, stay incomplete.
    """
    copies = observation.copies
    accepted = {
        copy for copy in copies.incomplete - copies.not_sources if _is_moving(observation, copy)
    }
    if not accepted:
        return observation
    states = {copy: state for copy, state in copies.states.items() if copy not in accepted}
    return replace(observation, copies=replace(copies, states=states))


def _is_moving(observation: Observation, copy: Copy) -> bool:
    """Whether a copy is the new or the old one of a move whose new copy is mapped and available."""
    shard_map = observation.maps.get(copy.file.database)
    if shard_map is None or shard_map.suffix != copy.file.suffix:
        return False
    new_copy = (shard_map.moving or {}).get(copy.file.range)
    if new_copy is None or new_copy.target not in observation.available_names:
        return False
    if new_copy.target not in shard_map.by_range.get(copy.file.range, ()):
        return False
    is_old_copy = new_copy.removes_source and copy.node == new_copy.source
    return is_old_copy or copy.node == new_copy.target


def countdown(seconds: float) -> Progress:
    """Returns the progress of a wait for old requests that has so many seconds left."""
    return Progress(Work.OLD_REQUESTS, seconds, int(REQUEST_SECONDS), SECONDS)


def wait_for_requests(seconds_since_change: float) -> Wait | None:
    """Waits while requests could run that began before the last change of a shard map."""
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
) -> MapChange:
    """Returns a map without the copies that have moved away, without placeholders, and without
    ``dead_names``. These stay if only they have some range. A copy is dropped only while its node
    is ``cordoned``, so that a cancelled drain keeps it."""
    others_suffice = shard_map.count_copies(shard_map.names.difference(dead_names))
    removed = dead_names if others_suffice else ()
    by_range = {
        range_: [name for name in names if name not in removed]
        for range_, names in shard_map.by_range.items()
    }
    for range_, new_copy in (shard_map.moving or {}).items():
        has_new_copy = (
            new_copy.target in by_range.get(range_, ()) and new_copy.target not in dead_names
        )
        if (
            new_copy.removes_source
            and has_new_copy
            and (new_copy.source in cordoned or not new_copy.drops)
        ):
            by_range[range_] = [name for name in by_range[range_] if name != new_copy.source]
    return MapChange({range_: names for range_, names in by_range.items() if names})


def _has_dead_names(observation: Observation, shard_map: ShardMap) -> bool:
    """Whether a map names nodes that do not exist, and available nodes have all ranges."""
    has_dead = not shard_map.names.isdisjoint(observation.dead_names)
    return has_dead and shard_map.count_copies(observation.available_names) > 0
