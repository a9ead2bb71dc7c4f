"""How well the copies of a range are spread over zones and Kubernetes nodes. Pure.

Kubernetes says where each pod runs. CouchDB knows only the zones in ``_nodes``, and uses them only
with ``[cluster] placement``. ``check`` and the moves judge by the same ``Spread``.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import product
from typing import NamedTuple

from msgspec import Struct, field

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import NodeNames, ShardMap, is_replicator
from couchdiscover.kube.topology import Place

REPLICATIONS_FOLLOW_MAPS = (3, 4)
"""The first release that gives a replication to another node when the shard map of its replicator
database changes. Older ones do it only a minute after a node has come or gone
(src/couch_replicator/src/couch_replicator_clustering.erl)."""


class Spread(NamedTuple):
    """Compares sets of equally many copies. The greater one is better, and earlier fields win."""

    placed: int
    """The copies that are in the zones in which ``[cluster] placement`` wants them."""
    zones: int
    kubernetes_nodes: int
    outside_fullest_zone: int
    outside_fullest_kubernetes_node: int


class Swap(NamedTuple):
    """One copy goes from the node ``source`` to the node ``target``."""

    source: str
    target: str

    def applied_to(self, owners: NodeNames) -> NodeNames:
        """Returns the nodes with a copy afterwards."""
        return owners - {self.source} | {self.target}


class Domains(Struct, frozen=True, eq=False):
    """The failure domains of the nodes, by node name. Nodes in an unknown place share one.

    ``zones`` are those in ``_nodes``, and ``placement`` has the copies that each should have.
    """

    places: Mapping[str, Place] = {}
    zones: Mapping[str, str] = {}
    placement: Mapping[str, int] = {}
    _spreads: dict[NodeNames, Spread] = field(default_factory=dict)

    def spread(self, owners: NodeNames) -> Spread:
        """Returns the spread of copies on these nodes."""
        if owners not in self._spreads:
            places = [self.places.get(name, Place()) for name in owners]
            zones = Counter(place.zone for place in places)
            hosts = Counter(place.kubernetes_node for place in places)
            outside = (len(owners) - max(found.values(), default=0) for found in (zones, hosts))
            self._spreads[owners] = Spread(self.placed(owners), len(zones), len(hosts), *outside)
        return self._spreads[owners]

    def placed(self, names: Iterable[str]) -> int:
        """Returns how many copies on these nodes count for the placement."""
        counts = Counter(self.zones.get(name, "") for name in names)
        return sum(min(counts[zone], wanted) for zone, wanted in self.placement.items())

    def best_swaps(
        self, owners: NodeNames, sources: Iterable[str], targets: Iterable[str]
    ) -> list[Swap]:
        """Returns the swaps that improve the spread most, in the order of the arguments."""
        free = [name for name in targets if name not in owners]
        swaps = (Swap(source, target) for source, target in product(sources, free))
        spreads = {swap: self.spread(swap.applied_to(owners)) for swap in swaps}
        present = self.spread(owners)
        best = max(spreads.values(), default=present)
        return [swap for swap in spreads if spreads[swap] == best > present]


def parse_placement(text: str) -> dict[str, int]:
    """Returns the copies by zone. Like CouchDB, this strips no space (src/mem3/src/mem3.erl,
    ``decode_placement_string``). An invalid rule counts as the name of a zone."""
    rules = {rule: re.fullmatch(r"([^:]+):([0-9]{1,3})", rule) for rule in text.split(",") if rule}
    return dict((match[1], int(match[2])) if match else (rule, 1) for rule, match in rules.items())


def domains_of(observation: Observation) -> Domains:
    """Returns the domains of the available nodes."""
    places = {pod.name: pod.place for pod in observation.topology.expected}
    node = observation.nodes[0]
    placement = parse_placement(node.config.placement)
    return Domains(
        {node.name: places.get(node.pod, Place()) for node in observation.nodes},
        node.member_settings.zones if placement and node.member_settings else {},
        placement,
    )


def pinned_databases(observation: Observation) -> frozenset[str]:
    """Returns the replicator databases if some node has an old release. It would keep running the
    replications of a copy that has moved away, and would never learn that they were deleted."""
    if all(node.release >= REPLICATIONS_FOLLOW_MAPS for node in observation.nodes):
        return frozenset()
    return frozenset(filter(is_replicator, observation.maps))


def concentrated_databases(observation: Observation) -> dict[str, str]:
    """Returns the databases with a range whose copies are mostly in one zone or on one Kubernetes
    node, although a move could spread them. The value names this place."""
    if observation.unavailable or len({pod.place for pod in observation.topology.expected}) < 2:
        return {}
    domains = domains_of(observation)
    targets = sorted(observation.available_names - observation.cordoned)

    def majority(owners: NodeNames) -> str:
        swaps = domains.best_swaps(owners, owners.intersection(targets), targets)
        if not swaps or not owners <= observation.available_names:
            return ""
        return _ended_majority(domains, owners, swaps[0].applied_to(owners))

    def first_majority(layout: ShardMap) -> str:
        return next(filter(None, map(majority, map(frozenset, layout.by_range.values()))), "")

    return _describe_movable(observation, first_majority)


def misplaced_databases(observation: Observation) -> dict[str, str]:
    """Returns the databases with a range that has fewer copies in the zones of ``[cluster]
    placement`` than their members could take. The value says how many it has."""
    if observation.unavailable or not observation.nodes:
        return {}
    domains = domains_of(observation)
    possible = domains.placed(observation.available_names - observation.cordoned)

    def shortfall(layout: ShardMap) -> str:
        fewest = min(map(domains.placed, layout.by_range.values()), default=possible)
        return f"{fewest} of {possible} copies" if fewest < possible else ""

    return _describe_movable(observation, shortfall)


def _describe_movable(
    observation: Observation, flaw_of: Callable[[ShardMap], str]
) -> dict[str, str]:
    """Returns the databases that have a flaw, except for those that are moving or cannot move."""
    maps, pinned = observation.maps, pinned_databases(observation)
    found = maps.where(lambda layout: not layout.moving and flaw_of(layout))
    return {name: flaw_of(maps[name]) for name in found if name not in pinned}


def _ended_majority(domains: Domains, before: NodeNames, after: NodeNames) -> str:
    """Names the zone or Kubernetes node that has most copies ``before``, and fewer ``after``."""
    old, new = ([domains.places[name] for name in owners] for owners in (before, after))
    for kind, key in (
        ("zone", lambda place: place.zone),
        ("Kubernetes node", lambda place: place.kubernetes_node),
    ):
        ((name, count),) = Counter(map(key, old)).most_common(1)
        if name and 2 * count > len(old) and max(Counter(map(key, new)).values()) < count:
            return f"{kind} {name}"
    return ""
