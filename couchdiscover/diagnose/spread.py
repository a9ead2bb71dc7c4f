"""Rates how well the copies of a range are spread over zones and Kubernetes nodes.

Three copies are little protection if one outage takes two of them down. CouchDB cannot prevent that
by itself, because it does not know where Kubernetes runs the pods. It knows only the zones that are
written in ``_nodes``, and uses them only if ``[cluster] placement`` is set.

We combine both sources into one score, the ``Spread``. ``check`` and the moves use this same score,
so that they agree on what an improvement is. For example, if no placement is set, a range with
copies in the zones a, a and b scores higher once one copy has moved from zone a to zone c.

Start at ``Domains``, which scores the *owners* of a range (the nodes that store a copy of it) and
finds the best moves. ``concentrated_databases`` and ``misplaced_databases`` use it to report
problems. This module only computes, and sends no requests.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import product
from typing import NamedTuple

from msgspec import Struct, field

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.releases import Behaviour
from couchdiscover.couch.shards import NodeNames, ShardMap, is_replicator
from couchdiscover.kube.topology import Place


class Spread(NamedTuple):
    """A score for the placement of one range's copies. Greater is better, and earlier fields win.

    Two scores are comparable only if they describe the same number of copies.
    """

    placed: int
    """How many copies are in the zones in which ``[cluster] placement`` wants them."""
    zones: int
    """How many different Kubernetes zones contain a copy."""
    kubernetes_nodes: int
    """How many different Kubernetes nodes contain a copy."""
    outside_fullest_zone: int
    """How many copies survive the loss of the zone with the most copies."""
    outside_fullest_kubernetes_node: int
    """How many copies survive the loss of the Kubernetes node with the most copies."""


class Swap(NamedTuple):
    """A possible move of one copy from the node ``source`` to the node ``target``."""

    source: str
    target: str

    def applied_to(self, owners: NodeNames) -> NodeNames:
        """Returns the nodes that store the range after this swap."""
        return (owners - {self.source}) | {self.target}


class Domains(Struct, frozen=True, eq=False):
    """The failure domains (zone and Kubernetes node) of the CouchDB nodes."""

    places: Mapping[str, Place] = {}
    """Where Kubernetes runs each node, by node name. Nodes in unknown places share one domain."""
    zones: Mapping[str, str] = {}
    """CouchDB's own zone for each node, from ``_nodes``, by node name. It is used only for
    ``placement``, and can differ from the Kubernetes zone in ``places``."""
    placement: Mapping[str, int] = {}
    """How many copies ``[cluster] placement`` wants in each zone."""
    _spreads: dict[NodeNames, Spread] = field(default_factory=dict)
    """The cache of ``spread``, because many ranges have the same owners."""

    def spread(self, owners: NodeNames) -> Spread:
        """Returns the score of a range whose copies are on these nodes."""
        if owners not in self._spreads:
            places = [self.places.get(name, Place()) for name in owners]
            zones = Counter(place.zone for place in places)
            hosts = Counter(place.kubernetes_node for place in places)
            # How many copies are outside the fullest zone, and outside the fullest host.
            survivors = (len(owners) - max(found.values(), default=0) for found in (zones, hosts))
            self._spreads[owners] = Spread(self.placed(owners), len(zones), len(hosts), *survivors)
        return self._spreads[owners]

    def placed(self, names: Iterable[str]) -> int:
        """Counts the copies that would be where ``placement`` wants them, with one on each node.

        For example, with the placement a:2,b:1, three nodes in zone a provide only 2 such copies.
        """
        counts = Counter(self.zones.get(name, "") for name in names)
        return sum(min(counts[zone], wanted) for zone, wanted in self.placement.items())

    def best_swaps(
        self, owners: NodeNames, sources: Iterable[str], targets: Iterable[str]
    ) -> list[Swap]:
        """Returns the swaps that improve the spread most, or none if no swap improves it.

        Equally good swaps are returned in the order of ``sources`` and ``targets``.
        """
        without_copy = [name for name in targets if name not in owners]
        swaps = (Swap(source, target) for source, target in product(sources, without_copy))
        spreads = {swap: self.spread(swap.applied_to(owners)) for swap in swaps}
        present = self.spread(owners)
        best = max(spreads.values(), default=present)
        return [swap for swap in spreads if spreads[swap] == best and best > present]


def parse_placement(text: str) -> dict[str, int]:
    """Parses ``[cluster] placement``: for example, "a:2,b:1" becomes ``{"a": 2, "b": 1}``.

    Like CouchDB, this strips no spaces (src/mem3/src/mem3.erl, ``decode_placement_string``). An
    invalid rule is treated as the name of a zone with one copy.
    """
    rules = {rule: re.fullmatch(r"([^:]+):([0-9]{1,3})", rule) for rule in text.split(",") if rule}
    return dict((match[1], int(match[2])) if match else (rule, 1) for rule, match in rules.items())


def domains_of(observation: Observation) -> Domains:
    """Returns the domains of the available nodes, of which there must be at least one."""
    places = {pod.name: pod.place for pod in observation.topology.expected}
    first = observation.nodes[0]
    placement = parse_placement(first.config.placement)
    return Domains(
        {node.name: places.get(node.pod, Place()) for node in observation.nodes},
        first.member_settings.zones if placement and first.member_settings else {},
        placement,
    )


def pinned_databases(observation: Observation) -> frozenset[str]:
    """Returns the databases whose copies must not be moved.

    These are the replicator databases, unless all nodes have ``REPLICATIONS_FOLLOW_MAPS``. Such
    a node would keep running the replications of a copy that has moved away, and would never learn
    that they were deleted.
    """
    if all(node.has(Behaviour.REPLICATIONS_FOLLOW_MAPS) for node in observation.nodes):
        return frozenset()
    return frozenset(filter(is_replicator, observation.maps))


def concentrated_databases(observation: Observation) -> dict[str, str]:
    """Finds databases with a range that has most of its copies in one zone or Kubernetes node.

    A database is reported only if a move could improve this. Its value names the place, for example
    "zone a". Returns nothing while a pod is unavailable.
    """
    if observation.unavailable or len({pod.place for pod in observation.topology.expected}) < 2:
        return {}
    domains = domains_of(observation)
    # No copy should move to a *cordoned* node, which a drain has marked to get no new databases.
    targets = sorted(observation.available_names - observation.cordoned)

    # Names the place that has most of these copies, if the best swap would reduce their number.
    def crowded_place(owners: NodeNames) -> str:
        swaps = domains.best_swaps(owners, owners.intersection(targets), targets)
        if not swaps or not owners <= observation.available_names:
            return ""
        return _describe_reduced_majority(domains, owners, swaps[0].applied_to(owners))

    # The first such place among a shard map's ranges, or "" if there is none.
    def first_crowded_place(shard_map: ShardMap) -> str:
        places = (crowded_place(frozenset(owners)) for owners in shard_map.by_range.values())
        return next((place for place in places if place), "")

    return _describe_movable(observation, first_crowded_place)


def misplaced_databases(observation: Observation) -> dict[str, str]:
    """Finds databases with a range that meets ``[cluster] placement`` less well than it could.

    Each value is a phrase such as "1 of 3 copies", where 3 is what the available, uncordoned nodes
    could provide. Returns nothing while a pod is unavailable.
    """
    if observation.unavailable or not observation.nodes:
        return {}
    domains = domains_of(observation)
    possible = domains.placed(observation.available_names - observation.cordoned)

    def shortfall(shard_map: ShardMap) -> str:
        fewest = min(map(domains.placed, shard_map.by_range.values()), default=possible)
        return f"{fewest} of {possible} copies" if fewest < possible else ""

    return _describe_movable(observation, shortfall)


def _describe_movable(
    observation: Observation, flaw_of: Callable[[ShardMap], str]
) -> dict[str, str]:
    """Maps each database to its flaw, skipping those that have none, are moving or are pinned."""
    maps, pinned = observation.maps, pinned_databases(observation)
    found = maps.where(lambda shard_map: not shard_map.moving and flaw_of(shard_map))
    return {name: flaw_of(maps[name]) for name in found if name not in pinned}


def _describe_reduced_majority(domains: Domains, before: NodeNames, after: NodeNames) -> str:
    """Names the zone or Kubernetes node whose majority of the copies a swap reduces, or else ""."""
    old, new = ([domains.places[name] for name in owners] for owners in (before, after))
    if zone := _reduced_majority([p.zone for p in old], [p.zone for p in new]):
        return f"zone {zone}"
    host = _reduced_majority([p.kubernetes_node for p in old], [p.kubernetes_node for p in new])
    return f"Kubernetes node {host}" if host else ""


def _reduced_majority(before: list[str], after: list[str]) -> str:
    """Returns the place with more than half of the copies, if no place has as many afterwards.

    Each list has the place of each copy. For example, a, a, b before and a, b, c after give "a".
    Otherwise, or if the place is unknown, the result is "".
    """
    fullest, count = Counter(before).most_common(1)[0]
    is_reduced = max(Counter(after).values()) < count
    return fullest if 2 * count > len(before) and is_reduced else ""
