"""Finds volumes that do not come from one cluster, so that adopting them would hide databases."""

from typing import NamedTuple

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import ShardMap
from couchdiscover.observe.join_conflicts import unknown_revisions
from couchdiscover.observe.readers import Readers


def find_volume_conflicts(readers: Readers) -> dict[str, str]:
    """Returns, by pod, a database that would hide documents after the nodes are joined.

    Volumes of one cluster have the same shard maps, or one has an earlier revision. Two maps
    without a common history hide the documents of one side. So does a map that was created again
    after the nodes got their new names, and before their adoption. Raises CouchFailure.
    """
    observation = readers.observation
    if len(observation.clusters) < 2:
        return {}
    differences = _find_differences(observation)
    maps_by_owner = dict[Node, list[ShardMap]]()
    for difference in differences:
        maps_by_owner.setdefault(difference.owner, []).append(difference.older)
    unknown_by_owner = readers.ask(
        maps_by_owner,
        lambda owner: owner.name,
        lambda reader, owner: unknown_revisions(reader, maps_by_owner[owner]),
    ).complete()
    conflicts = {}
    for node, older, owner in differences:
        latest = observation.maps[older.database]
        is_on_present_nodes = latest.names & observation.available_names
        is_created_again = older.suffix != latest.suffix and is_on_present_nodes
        is_unrelated = older.revision in unknown_by_owner[owner].get(older.database, ())
        if is_unrelated or (is_created_again and not _is_adopted(observation, owner, older)):
            conflicts[node.pod] = f"{older.database} is another one on {owner.pod}"
    return conflicts


def _is_adopted(observation: Observation, node: Node, old_map: ShardMap) -> bool:
    """Whether a node lists none of a map's old names any more. Then clients could read the
    database, and so have deleted it on purpose."""
    old_names = old_map.names - observation.present_names_for(node)
    return node.volume_marker is not None and not old_names & node.members


class _Difference(NamedTuple):
    """A ``node`` could have an ``older`` shard map than the one that CouchDB prefers. ``owner`` is
    a node with the preferred one."""

    node: Node
    older: ShardMap
    owner: Node


def _find_differences(observation: Observation) -> list[_Difference]:
    with_duplicates = observation.duplicate_system_databases
    nodes = [node for node in observation.nodes if node.pod not in with_duplicates]

    def owner_of(database: str) -> Node:
        latest = observation.maps[database].revision
        holders = (node for node in nodes if database in node.maps)
        return next(node for node in holders if node.maps[database].revision == latest)

    return [
        _Difference(node, node.maps[database], owner_of(database))
        for node in nodes
        for database in node.maps.differences(observation.maps)
        if database in node.maps
        if not node.maps[database].lists_same_copies(observation.maps[database])
    ]
