"""Which shard copies must move so that nodes are empty, or have about the same amount of data. Pure
functions."""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from heapq import nsmallest
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import Copy, ShardFile, ShardMap, is_replicator
from couchdiscover.errors import Unsafe
from couchdiscover.move.goals import CancelDrain, Goal, Rebalance
from couchdiscover.move.internals import REPLICATIONS_FOLLOW_MAPS
from couchdiscover.move.phases import without_old_copies
from couchdiscover.move.steps import Move
from couchdiscover.output.listing import counted

EMPTY_COPY = 20_000
"""Bytes that each copy counts for in addition to its documents: an empty one needs space and
memory, too."""

WORTH = 3
"""The most bytes to move for each byte of imbalance that this removes."""

CANDIDATES = 500
"""Placements that are pursued, for all ranges together. A few ranges are placed as well as
possible. Among thousands, the small ranges make up for the unevenness of the large ones."""


class _Range(Struct, frozen=True):
    """A shard range: its file, the bytes that each copy counts for, and the nodes with a copy.
    If it ``is_pinned``, no copy moves only for balance."""

    file: ShardFile
    size: int
    owners: Sequence[str]
    is_pinned: bool


class _Bounds(NamedTuple):
    """The fewest and the most bytes that a node should have."""

    low: float = -math.inf
    high: float = math.inf


class _Rank(NamedTuple):
    """Sorts placements, the best first."""

    cost: float
    uneven: float


class _Moves(Struct, frozen=True):
    """The moves of one range, and those of the ranges before it. Placements share them."""

    last: tuple[Move, ...]
    earlier: "_Moves | None"


class _Placement(Struct, frozen=True):
    """A possible result for the ranges so far.

    ``loads`` are the bytes on each node that stays, ``moved`` the bytes that were moved, and
    ``uneven`` those that are too much or too little on some nodes.
    """

    loads: Mapping[str, int]
    moved: int
    uneven: float
    moves: _Moves | None = None

    @property
    def rank(self) -> _Rank:
        return _Rank(self.moved + WORTH * self.uneven, self.uneven)

    def all_moves(self) -> list[Move]:
        moves, link = list[Move](), self.moves
        while link is not None:
            moves += reversed(link.last)
            link = link.earlier
        return moves[::-1]


def needed_moves(
    observation: Observation,
    goal: Goal,
    sizes: Mapping[ShardFile, int],
    leaving: Collection[str],
    blocked: Collection[Copy] = (),
    cordoned: Collection[str] = (),
    joining: Collection[str] = (),
) -> Sequence[Move]:
    """Returns the moves that a cluster needs (see ``plan_moves``). Only ``rebalance`` evens out the
    nodes, and creates missing copies. A dry run can add ``joining`` nodes that do not exist."""
    if isinstance(goal, CancelDrain):
        return []
    node = observation.nodes[0]
    # Without a placement, CouchDB ignores the zones, too. With one, it ignores `[cluster] n`.
    return plan_moves(
        (
            shard_map
            if shard_map.moving is None
            else replace(shard_map, by_range=without_old_copies(shard_map).by_range)
            for database, shard_map in observation.maps.items()
            if database not in immovable_databases(observation)
        ),
        sizes,
        observation.names.union(joining),
        leaving,
        zones=node.member_settings.zones if node.member_settings and node.config.placement else {},
        copies=node.config.copies
        if isinstance(goal, Rebalance) and not node.config.placement
        else 0,
        tolerance=goal.tolerance if isinstance(goal, Rebalance) else None,
        blocked=blocked,
        cordoned=cordoned,
        pinned=_pinned_databases(observation),
    )


def _pinned_databases(observation: Observation) -> frozenset[str]:
    """Returns the replicator databases if some node has an old release. It would keep running the
    replications of a copy that has moved away, and would never learn that they were deleted."""
    if all(node.release >= REPLICATIONS_FOLLOW_MAPS for node in observation.nodes):
        return frozenset()
    return frozenset(filter(is_replicator, observation.maps))


@lru_cache(2)
def immovable_databases(observation: Observation) -> Mapping[str, str]:
    """Returns the databases that stay where they are, each with the reason."""
    reasons = dict.fromkeys(
        observation.maps.keys() & (observation.splits or {}).keys(),
        "CouchDB has not finished splitting its shards",
    )
    for database, shard_map in observation.maps.items():
        if not shard_map.names <= observation.names:
            reasons[database] = "no running node has all of its shards"
        elif shard_map.is_uneven:
            reasons.setdefault(
                database,
                "only some nodes have split its shards. Split them on all, see /_reshard/jobs",
            )
    return reasons


def plan_moves(
    maps: Iterable[ShardMap],
    sizes: Mapping[ShardFile, int],
    names: Collection[str],
    leaving: Collection[str] = (),
    *,
    zones: Mapping[str, str] = {},
    copies: int = 0,
    tolerance: float | None = None,
    blocked: Collection[Copy] = (),
    cordoned: Collection[str] = (),
    pinned: Collection[str] = (),
) -> Sequence[Move]:
    """Returns the moves that empty the ``leaving`` nodes, give each range at least so many
    ``copies``, and give all other nodes the same amount of data within the ``tolerance``, if
    there is one. The largest moves come first.

    ``sizes`` are the bytes of each range, ``names`` the names of all nodes. A copy stays in its
    zone. ``blocked`` are copies that a node cannot get. ``cordoned`` nodes get no copies, and
    keep theirs unless they are leaving. Copies of ``pinned`` databases do not move only for
    balance. Raises Unsafe if there are too few nodes.
    """
    loads = {name: 0 for name in sorted(names) if name not in leaving and name not in cordoned}
    untouched = frozenset(cordoned).difference(leaving)
    ranges = [
        _Range(
            shard_map.file(name),
            sizes.get(shard_map.file(name), 0) + EMPTY_COPY,
            owners,
            is_pinned=shard_map.database in pinned,
        )
        for shard_map in maps
        for name, owners in shard_map.by_range.items()
    ]
    ranges.sort(key=lambda range_: (-range_.size, range_.file))
    copies, total = min(copies, len(loads)), 0
    for range_ in ranges:
        count = max(copies, len(range_.owners)) - len(untouched.intersection(range_.owners))
        total += range_.size * count
        loads |= {name: loads[name] + range_.size for name in range_.owners if name in loads}
    mean = total / max(1, len(loads))
    bounds = (
        _Bounds() if tolerance is None else _Bounds(mean * (1 - tolerance), mean * (1 + tolerance))
    )
    limit = 1 + CANDIDATES // (1 + len(ranges))
    placements = [_Placement(loads, 0, _uneven(loads, bounds))]
    for range_ in ranges:
        best: dict[tuple[int, ...], _Placement] = {}
        for placement in placements:
            free = [
                name
                for name in sorted(placement.loads, key=placement.loads.__getitem__)
                if name not in range_.owners and Copy(name, range_.file) not in blocked
            ]
            for moves in _choices(range_, free, placement.loads, untouched, zones, copies, limit):
                new = _apply(placement, moves, bounds)
                key = tuple(new.loads.values())
                if key not in best or new.moved < best[key].moved:
                    best[key] = new
        if not best:
            raise _too_few_nodes(range_, blocked, _nodes_needed(ranges, zones))
        placements = nsmallest(limit, best.values(), key=lambda placement: placement.rank)
    return min(placements, key=lambda item: (item.uneven > 0, item.rank)).all_moves()


def _nodes_needed(ranges: Iterable[_Range], zones: Mapping[str, str]) -> str:
    """Returns how many nodes all ranges need, for example "2 nodes in zone a, 1 node in zone b"."""
    needed = Counter[str]()
    for range_ in ranges:
        needed |= Counter(zones.get(name, "") for name in range_.owners)
    return ", ".join(
        counted(count, "node") + (f" in zone {zone}" if zone else "")
        for zone, count in sorted(needed.items())
    )


def _too_few_nodes(range_: _Range, blocked: Collection[Copy], needed: str) -> Unsafe:
    reason = f"too few nodes would remain. Keep at least {needed}."
    if old := sorted(copy.node for copy in blocked if copy.file == range_.file):
        reason = f"these nodes have old files of it: {', '.join(old)}. See docs/moving-data.md."
    return Unsafe(
        f"Cannot move the data: each range of {range_.file.database} has {len(range_.owners)} "
        f"copies, but {reason}"
    )


def _apply(placement: _Placement, moves: tuple[Move, ...], bounds: _Bounds) -> _Placement:
    """Returns the placement after some copies of a range were moved."""
    if not moves:
        return placement
    loads, moved = {**placement.loads}, placement.moved
    for move in moves:
        moved += move.size
        loads[move.target] += move.size
        if move.removes_source and move.source in loads:
            loads[move.source] -= move.size
    return _Placement(loads, moved, _uneven(loads, bounds), _Moves(moves, placement.moves))


def _choices(
    range_: _Range,
    free: Sequence[str],
    loads: Mapping[str, int],
    untouched: Collection[str],
    zones: Mapping[str, str],
    copies: int,
    limit: int,
) -> Sequence[tuple[Move, ...]]:
    """Returns ways to move copies of a range.

    Copies must move from nodes that leave, and can move from others that are not ``untouched``.
    ``free`` are the possible targets, the emptiest first. A new copy comes from the first owner,
    which keeps its own.
    """
    choices: list[tuple[Move, ...]] = [()]
    owners = range_.owners
    missing: list[str | None] = [None] * (copies - len(owners))
    staying = [] if range_.is_pinned else [name for name in owners if name in loads]
    leaving = [name for name in owners if name not in loads and name not in untouched]
    for source in [*leaving, *missing, *staying]:
        longer = []
        for moves in choices:
            taken = {move.target for move in moves}
            targets = [
                name
                for name in free
                if name not in taken and (source is None or zones.get(source) == zones.get(name))
            ]
            longer += [
                (
                    *moves,
                    Move(range_.file, source or owners[0], target, range_.size, source is not None),
                )
                for target in targets[: round(limit**0.5)]
            ]
        choices = choices + longer if source in staying else longer
    return choices


def _uneven(loads: Mapping[str, int], bounds: _Bounds) -> float:
    """Returns the lowest number of bytes that must move until all nodes are within the bounds."""
    low, high = bounds
    over = sum(load - high for load in loads.values() if load > high)
    return max(over, sum(low - load for load in loads.values() if load < low))
