"""Builds observations of three nodes, for table-driven tests about the copies of a database."""

from collections.abc import Collection
from typing import Any

from couchdiscover.cluster.nodes import Config, MaintenanceOwner
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import Copy, ShardMap
from tests.support.stubs.observations import RANGE, SAME, database, name, node, observation

LOW, HIGH = "00000000-7fffffff", "80000000-ffffffff"
ORDERS = database("orders", 0, 1, 2)
FIRST, SECOND, THIRD = (Copy(name(ordinal), ORDERS.file(RANGE)) for ordinal in range(3))
REFILLING = Config(SAME, maintenance="true", maintenance_owner=MaintenanceOwner.REFILL)


def three_nodes(
    *maps: ShardMap, refilling: Collection[int] = (), down: Collection[int] = (), **changes: Any
) -> Observation:
    """A cluster with these databases. ``refilling`` nodes are in maintenance mode."""
    running = [ordinal for ordinal in range(3) if ordinal not in down]
    nodes = (
        node(n, *running, maps=maps, config=REFILLING if n in refilling else Config(SAME))
        for n in running
    )
    return observation(*nodes, **changes)
