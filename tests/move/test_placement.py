"""Where shard copies go: never two on one node, never fewer than before, and few bytes moved."""

from collections.abc import Iterable, Sequence
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from couchdiscover.couch.shards import ShardFile, ShardMap
from couchdiscover.move.placement import EMPTY_COPY, WORTH, plan_moves
from couchdiscover.move.steps import Move
from tests.support.observations import many

Maps = list[ShardMap]
Sizes = dict[ShardFile, int]


def placed(maps: Maps, found: Sequence[Move]) -> Maps:
    """The maps after these moves. Each gives a copy to a node that has none of that range."""
    ranges = {each.database: {r: set(h) for r, h in each.by_range.items()} for each in maps}
    for move in found:
        holders = ranges[move.file.database][move.file.range]
        assert move.target not in holders
        holders.add(move.target)
        if move.removes_source:
            holders.remove(move.source)
    return [
        ShardMap(each.database, {r: tuple(h) for r, h in ranges[each.database].items()})
        for each in maps
    ]


def rank(loads: Iterable[float], moved: float, tolerance: float) -> tuple[bool, float]:
    """Whether nodes hold too much or too little, and what that and the bytes moved cost."""
    loads = [*loads]
    mean = sum(loads) / len(loads)
    over = sum(max(0, load - mean * (1 + tolerance)) for load in loads)
    under = sum(max(0, mean * (1 - tolerance) - load) for load in loads)
    return over + under > 1, moved + WORTH * max(over, under)


def least(maps: Maps, sizes: Sizes, staying: list[str], tolerance: float) -> tuple[bool, float]:
    """The best rank of all placements, by trying them all."""
    ways: dict[tuple[float, ...], float] = {(0.0,) * len(staying): 0.0}
    for each in maps:
        for range_, holders in each.by_range.items():
            size = sizes[each.file(range_)] + EMPTY_COPY
            new: dict[tuple[float, ...], float] = {}
            for (loads, moved), chosen in (
                (way, set(c)) for way in ways.items() for c in combinations(staying, len(holders))
            ):
                key = tuple(
                    load + size * (name in chosen)
                    for load, name in zip(loads, staying, strict=True)
                )
                new[key] = min(new.get(key, 1e18), moved + size * len(chosen - set(holders)))
            ways = new
    return min(rank(loads, moved, tolerance) for loads, moved in ways.items())


@st.composite
def clusters(draw: st.DrawFn) -> tuple[Maps, Sizes, list[str], list[str]]:
    """Databases with up to two ranges, their sizes, and the nodes that stay and leave."""
    names = [f"n{at}" for at in range(draw(st.integers(2, 4)))]
    leaving = names[: draw(st.integers(0, len(names) - 1))]
    maps, sizes = Maps(), Sizes()
    for at in range(draw(st.integers(0, 4))):
        count = draw(st.integers(1, len(names) - len(leaving)))
        ranges = "ab"[: draw(st.integers(1, 2))]
        order = st.permutations(names)
        maps.append(ShardMap(f"d{at}", {each: tuple(draw(order)[:count]) for each in ranges}))
        size = draw(st.sampled_from([0, 10**6, 3 * 10**6, 10**7])) + draw(st.integers(0, 10**6))
        sizes |= {maps[at].file(each): size // len(ranges) for each in ranges}
    return maps, sizes, names[len(leaving) :], leaving


@settings(deadline=None)
@given(clusters(), st.sampled_from([0.1, 0.3]))
def test_few_bytes_are_moved_and_then_none(
    cluster: tuple[Maps, Sizes, list[str], list[str]], tolerance: float
) -> None:
    maps, sizes, staying, leaving = cluster
    nodes = [*staying, *leaving]
    found = plan_moves(maps, sizes, nodes, leaving, tolerance=tolerance)
    after = placed(maps, found)
    assert not any(each.names & set(leaving) for each in after)
    assert plan_moves(after, sizes, nodes, leaving, tolerance=tolerance) == []
    loads = dict.fromkeys(staying, 0.0)
    for each in after:
        for range_, holders in each.by_range.items():
            for name in holders:
                loads[name] += sizes[each.file(range_)] + EMPTY_COPY
    moved = sum(move.size for move in found)
    uneven, cost = rank(loads.values(), moved, tolerance)
    left_uneven, best = least(maps, sizes, staying, tolerance)
    assert uneven == left_uneven
    assert cost <= 1.05 * best + 1


def test_copies_that_are_lacking() -> None:
    """After a scale-up from one node."""
    maps = [ShardMap(f"d{at}", {"a": ("n0",), "b": ("n0",)}) for at in range(3)]
    found = plan_moves(maps, {}, ("n0", "n1", "n2"), copies=3, tolerance=0.1)
    assert {len(holders) for each in placed(maps, found) for holders in each.by_range.values()} == {
        3
    }
    assert not any(move.removes_source for move in found)


def test_a_copy_stays_in_its_zone() -> None:
    maps = [ShardMap("d", {"a": ("a1", "b1")})]
    zones = {"a1": "a", "a2": "a", "b1": "b", "b2": "b"}
    found = plan_moves(maps, {}, zones.keys(), ["b1"], zones=zones)
    assert [(move.source, move.target) for move in found] == [("b1", "b2")]


@pytest.mark.proof
def test_ten_thousand_databases() -> None:
    """From three nodes to five."""
    maps, sizes = many(10_000)
    found = plan_moves(maps, sizes, [f"n{at}" for at in range(5)], tolerance=0.1)
    least_possible = (sum(sizes.values()) * 3 / 5) * 0.9 * 2
    assert sum(move.size for move in found) <= 1.05 * least_possible
