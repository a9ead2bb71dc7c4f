"""Whose volume a node has, according to its marker, CouchDB's history or its files."""

from typing import Any

import pytest

from couchdiscover.cluster.nodes import Node
from couchdiscover.couch.shards import Trace, VolumeMarker
from couchdiscover.diagnose.volumes import duplicated_volumes, lost_volumes, pods_by_old_name
from tests.support.observations import RANGE, database, name, names, node, observation

A, B = (f"couchdb@couchdb-{n}.couchdb.prod.svc.cluster.local" for n in range(2))
"""The names that the volumes had in another namespace."""

EITHER = ("couchdb-0", "couchdb-1")
BOTH = {"files": frozenset(database(title, A).file(RANGE) for title in "ab")}
"""A volume with both databases."""


def pair(
    first: dict[str, Any], second: dict[str, Any], holders: tuple[str, str] = (A, B)
) -> list[Node]:
    """Returns two nodes with one database each. The shard maps expect the copies on ``holders``."""
    maps = [database(title, holder) for title, holder in zip("ab", holders, strict=True)]
    return [
        node(n, 1 - n, maps=maps, **{"files": frozenset({maps[n].file(RANGE)}), **changes})
        for n, changes in enumerate((first, second))
    ]


def history(was: str, uuid: str) -> dict[str, Any]:
    return {"traces": (Trace(was, uuid, "2026"),)}


def marked(was: str, uuid: str, *earlier: str) -> dict[str, Any]:
    return {"volume_marker": VolumeMarker(was, uuid, {}, "2026", earlier)}


@pytest.mark.parametrize(
    ("nodes", "more", "pods", "doubtful"),
    [
        (pair({}, {}, (name(0), name(1))), {}, {}, {}),
        (pair({}, {}), {}, {A: "couchdb-0", B: "couchdb-1"}, {}),
        (pair(BOTH, BOTH), {}, {}, {A: EITHER, B: EITHER}),
        (pair(BOTH | history(A, "0"), BOTH), {}, {A: "couchdb-0", B: "couchdb-1"}, {}),
        (pair(BOTH | history(A, "of another"), BOTH), {}, {}, {A: EITHER, B: EITHER}),
        (pair(BOTH | marked(B, "0"), BOTH), {}, {A: "couchdb-1", B: "couchdb-0"}, {}),
        (pair(BOTH | marked(name(0), "0", A), BOTH, (A, name(1))), {}, {A: "couchdb-0"}, {}),
        (pair({"connected": names(0, 1) | {A}}, {}), {}, {B: "couchdb-1"}, {}),  # node A runs
        (
            pair(BOTH, BOTH),
            {"pods_by_former_name": {A: "couchdb-1"}},
            {A: "couchdb-1", B: "couchdb-0"},
            {},
        ),
    ],
)
def test_former_names(
    nodes: list[Node],
    more: dict[str, Any],
    pods: dict[str, str],
    doubtful: dict[str, tuple[str, ...]],
) -> None:
    known = {was: (pod,) for was, pod in pods.items()}
    assert pods_by_old_name(observation(*nodes, size=2, **more)) == known | doubtful


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"volume_marker": VolumeMarker(name(0), "0", {name(1): ("before",)})}, {}, {name(1): ""}),
        ({"volume_marker": VolumeMarker(name(0), "0", {name(1): ("1",)})}, {}, {}),
        (history(name(1), "before"), {}, {name(1): "2026"}),
        (
            {"traces": tuple(Trace(name(1), "before", at) for at in ("2026", "2025"))},
            {},
            {name(1): "2026"},  # the latest time
        ),
        (history(name(1), "before"), marked(name(1), "1"), {}),  # the new volume has a marker
        (history(name(1), "before"), history(B, "1"), {}),  # the volume was moved, not lost
    ],
)
def test_lost_volumes(
    first: dict[str, Any], second: dict[str, Any], expected: dict[str, str]
) -> None:
    assert lost_volumes(observation(*pair(first, second), size=2)) == expected


@pytest.mark.parametrize(
    ("first", "copies", "originals"),
    [
        ({}, {"couchdb-0": A}, {}),  # the maps expect its files there
        (marked(A, "0"), {"couchdb-0": A}, {}),
        (marked(name(0), "0"), {}, {"couchdb-0": A}),
    ],
)
def test_duplicated_volumes(
    first: dict[str, Any], copies: dict[str, str], originals: dict[str, str]
) -> None:
    """A running node outside the StatefulSet also has the UUID "0"."""
    assert duplicated_volumes(observation(*pair(first, {}), size=2, others={A: "0"})) == (
        copies,
        originals,
    )
