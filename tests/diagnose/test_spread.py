"""Guards against warnings about badly spread copies that the user could not act on.

A database may be reported only if moving copies can improve its distribution.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.nodes import Config
from couchdiscover.couch.shards import NewCopy
from couchdiscover.diagnose.spread import concentrated_databases, domains_of, misplaced_databases
from couchdiscover.kube.topology import Place
from tests.support.stubs.observations import DEAD, RANGE, SAME, database, name, node, observation

ORDERS = database("orders", 0, 1, 2)
MOVING = replace(ORDERS, moving={RANGE: NewCopy(name(0), name(3))})
REPLICATOR = database("_replicator", 0, 1, 2)
A, B, C, D = map(Place, "abcd")


@pytest.mark.parametrize(
    ("places", "shard_map", "version", "expected"),
    [
        pytest.param([A, A, B, C], ORDERS, "3.5.2", {"orders": "zone a"}, id="a zone has most"),
        pytest.param([A, B, C, A], ORDERS, "3.5.2", {}, id="each zone has one"),
        pytest.param([A, A, B, B], ORDERS, "3.5.2", {}, id="one of two zones must have most"),
        pytest.param(
            [A, A, B, C, D], database("orders", 0, 1, 2, 3), "3.5.2", {}, id="half is not most"
        ),
        pytest.param([Place(), Place(), B, C], ORDERS, "3.5.2", {}, id="the zone is unknown"),
        pytest.param(
            [Place("a", "x"), Place("a", "x"), Place("a", "y"), Place("a", "z")],
            ORDERS,
            "3.5.2",
            {"orders": "Kubernetes node x"},
            id="no move ends the zone's majority, but that of a Kubernetes node",
        ),
        pytest.param(
            [A, A, B, C],
            database("orders", 0, 1, DEAD),
            "3.5.2",
            {},
            id="a copy is on an unknown node",
        ),
        pytest.param([A, A, B, C], MOVING, "3.5.2", {}, id="a move has begun"),
        pytest.param([A, A, B, C], REPLICATOR, "3.3.3", {}, id="3.3 cannot move replications"),
        pytest.param(
            [A, A, B, C],
            REPLICATOR,
            "3.4.1",
            {"_replicator": "zone a"},
            id="3.4 can move replications",
        ),
    ],
)
def test_concentrated_copies_are_reported_only_if_a_move_helps(
    places, shard_map, version, expected
):
    ordinals = range(len(places))
    nodes = [node(n, *ordinals, maps=[shard_map], version=version) for n in ordinals]
    observed = observation(*nodes, size=len(places))
    pods = tuple(replace(pod, place=places[pod.ordinal]) for pod in observed.topology.expected)
    observed = replace(observed, topology=replace(observed.topology, expected=pods))
    assert concentrated_databases(observed) == expected


PLACEMENT: dict[str, Any] = {"config": Config(SAME, placement="a:1,b:1")}
ZONES = {name(0): "a", name(1): "a", name(2): "b"}


@pytest.mark.parametrize(
    ("shard_map", "size", "expected"),
    [
        pytest.param(
            database("orders", 0, 1), 3, {"orders": "1 of 2 copies"}, id="a zone has none"
        ),
        pytest.param(database("orders", 0, 2), 3, {}, id="each zone has its copy"),
        pytest.param(database("orders", 0, 1), 4, {}, id="a node does not answer"),
    ],
)
def test_misplaced_copies_are_reported_only_if_a_move_helps(shard_map, size, expected):
    nodes = [node(n, 0, 1, 2, maps=[shard_map], zones=ZONES, **PLACEMENT) for n in range(3)]
    assert misplaced_databases(observation(*nodes, size=size)) == expected


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        pytest.param(PLACEMENT | {"zones": ZONES}, ZONES, id="a placement uses the zones"),
        pytest.param({"zones": ZONES}, {}, id="CouchDB ignores zones without a placement"),
        pytest.param(PLACEMENT, {}, id="the zones were not read"),
    ],
)
def test_zones_are_failure_domains_only_with_a_placement(settings, expected):
    assert domains_of(observation(node(0, 1, 2, **settings))).zones == expected
