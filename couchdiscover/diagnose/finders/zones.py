"""Finds zones that do not fit the setting ``[cluster] placement``.

``[cluster] placement = a:2,b:1`` asks for two copies of each range on members in zone a, and one in
zone b. A member's zone is recorded in its document in ``_nodes``.
"""

from collections import Counter
from collections.abc import Mapping

from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.finders import Subjects, joined_nodes
from couchdiscover.diagnose.spread import domains_of, parse_placement


def zone_missing(observation: Observation) -> Subjects:
    """Finds members that get no copies, because their zone is not in ``[cluster] placement``.

    Members that are being drained are left out, because they are not meant to get copies.
    """
    if not observation.nodes or not (domains := domains_of(observation)).placement:
        return {}
    if zone_empty(observation):  # the same mistake, which is already reported as an empty zone
        return {}
    return {
        node.pod: f"zone {domains.zones[node.name]}" if node.name in domains.zones else "no zone"
        for node in joined_nodes(observation)
        # The placement asks for no copy in this node's zone.
        if not domains.placed([node.name]) and node.name not in observation.cordoned
    }


def zone_empty(observation: Observation) -> Subjects:
    """Finds zones in ``[cluster] placement`` without members, which blocks new databases."""
    return {name: "" for name, (members, _) in _zones(observation).items() if not members}


def zone_too_small(observation: Observation) -> Subjects:
    """Finds zones with some members, but fewer than the copies that the placement asks for.

    A node stores at most one copy of a range, so with ``a:2,b:1`` and a single node in zone a, new
    databases silently get only two copies.
    """
    zones = _zones(observation).items()
    return {name: f"{have} of {wanted}" for name, (have, wanted) in zones if 0 < have < wanted}


def _zones(observation: Observation) -> Mapping[str, tuple[int, int]]:
    """Returns, for each zone in ``[cluster] placement``, its members and its wanted copies."""
    zones = {}
    for node in observation.nodes:
        if node.member_settings is None:
            continue  # the members' settings are only read if there is a placement
        zone_of = node.member_settings.zones
        members = Counter(zone_of[name] for name in node.members & zone_of.keys())
        for name, copies in parse_placement(node.config.placement).items():
            zones[name] = members[name], copies
    return zones
