"""Guards against warnings about badly spread copies that the user could not act on.

A database may be reported only if moving copies can improve its distribution.
"""

from typing import Any

from msgspec.structs import replace

from couchdiscover.cluster.nodes import Config
from couchdiscover.couch.shards import NewCopy
from couchdiscover.diagnose.spread import concentrated_databases, domains_of, misplaced_databases
from couchdiscover.kube.topology import Place
from tests.support.cases import cases
from tests.support.stubs.observations import DEAD, RANGE, SAME, database, name, node, observation

ORDERS = database("orders", 0, 1, 2)
MOVING = replace(ORDERS, moving={RANGE: NewCopy(name(0), name(3))})
REPLICATOR = database("_replicator", 0, 1, 2)
A, B, C, D = map(Place, "abcd")


@cases(
    ("a zone has most", [A, A, B, C], ORDERS, "3.5.2", {"orders": "zone a"}),
    ("each zone has one", [A, B, C, A], ORDERS, "3.5.2", {}),
    ("one of two zones must have most", [A, A, B, B], ORDERS, "3.5.2", {}),
    ("half is not most", [A, A, B, C, D], database("orders", 0, 1, 2, 3), "3.5.2", {}),
    ("the zone is unknown", [Place(), Place(), B, C], ORDERS, "3.5.2", {}),
    (
        "no move ends the zone's majority, but that of a Kubernetes node",
        [Place("a", "x"), Place("a", "x"), Place("a", "y"), Place("a", "z")],
        ORDERS,
        "3.5.2",
        {"orders": "Kubernetes node x"},
    ),
    ("a copy is on an unknown node", [A, A, B, C], database("orders", 0, 1, DEAD), "3.5.2", {}),
    ("a move has begun", [A, A, B, C], MOVING, "3.5.2", {}),
    ("3.3 cannot move replications", [A, A, B, C], REPLICATOR, "3.3.3", {}),
    ("3.4 can move replications", [A, A, B, C], REPLICATOR, "3.4.1", {"_replicator": "zone a"}),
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


@cases(
    ("a zone has none", database("orders", 0, 1), 3, {"orders": "1 of 2 copies"}),
    ("each zone has its copy", database("orders", 0, 2), 3, {}),
    ("a node does not answer", database("orders", 0, 1), 4, {}),
)
def test_misplaced_copies_are_reported_only_if_a_move_helps(shard_map, size, expected):
    nodes = [node(n, 0, 1, 2, maps=[shard_map], zones=ZONES, **PLACEMENT) for n in range(3)]
    assert misplaced_databases(observation(*nodes, size=size)) == expected


@cases(
    ("a placement uses the zones", PLACEMENT | {"zones": ZONES}, ZONES),
    ("CouchDB ignores zones without a placement", {"zones": ZONES}, {}),
    ("the zones were not read", PLACEMENT, {}),
)
def test_zones_are_failure_domains_only_with_a_placement(settings, expected):
    assert domains_of(observation(node(0, 1, 2, **settings))).zones == expected
