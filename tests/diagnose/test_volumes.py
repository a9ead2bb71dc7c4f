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
        pytest.param(pair({}, {}, (name(0), name(1))), {}, {}, {}, id="no name has changed"),
        pytest.param(pair({}, {}), {}, {A: "couchdb-0", B: "couchdb-1"}, {}, id="the files tell"),
        pytest.param(
            pair(BOTH, BOTH), {}, {}, {A: EITHER, B: EITHER}, id="both volumes have both files"
        ),
        pytest.param(
            pair(BOTH | history(A, "0"), BOTH),
            {},
            {A: "couchdb-0", B: "couchdb-1"},
            {},
            id="the history tells",
        ),
        pytest.param(
            pair(BOTH | history(A, "of another"), BOTH),
            {},
            {},
            {A: EITHER, B: EITHER},
            id="the history of another volume",
        ),
        pytest.param(
            pair(BOTH | marked(B, "0"), BOTH),
            {},
            {A: "couchdb-1", B: "couchdb-0"},
            {},
            id="the marker tells",
        ),
        pytest.param(
            pair(BOTH | marked(name(0), "0", A), BOTH, (A, name(1))),
            {},
            {A: "couchdb-0"},
            {},
            id="the marker has a former name",
        ),
        pytest.param(
            pair({"connected": names(0, 1) | {A}}, {}),
            {},
            {B: "couchdb-1"},
            {},
            id="node A still runs",
        ),
        pytest.param(
            pair(BOTH, BOTH),
            {"pods_by_former_name": {A: "couchdb-1"}},
            {A: "couchdb-1", B: "couchdb-0"},
            {},
            id="the user tells",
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
        pytest.param(
            {"volume_marker": VolumeMarker(name(0), "0", {name(1): ("before",)})},
            {},
            {name(1): ""},
            id="a marker has seen another volume",
        ),
        pytest.param(
            {"volume_marker": VolumeMarker(name(0), "0", {name(1): ("1",)})},
            {},
            {},
            id="a marker has seen this volume",
        ),
        pytest.param(
            history(name(1), "before"), {}, {name(1): "2026"}, id="the history has another volume"
        ),
        pytest.param(
            {"traces": tuple(Trace(name(1), "before", at) for at in ("2026", "2025"))},
            {},
            {name(1): "2026"},
            id="the latest time counts",
        ),
        pytest.param(
            history(name(1), "before"), marked(name(1), "1"), {}, id="the new volume has a marker"
        ),
        pytest.param(
            history(name(1), "before"), history(B, "1"), {}, id="the volume was moved, not lost"
        ),
    ],
)
def test_lost_volumes(
    first: dict[str, Any], second: dict[str, Any], expected: dict[str, str]
) -> None:
    assert lost_volumes(observation(*pair(first, second), size=2)) == expected


@pytest.mark.parametrize(
    ("first", "copies", "originals"),
    [
        pytest.param({}, {"couchdb-0": A}, {}, id="the maps expect the files on the other node"),
        pytest.param(marked(A, "0"), {"couchdb-0": A}, {}, id="the marker names the other node"),
        pytest.param(marked(name(0), "0"), {}, {"couchdb-0": A}, id="the marker names this node"),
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
