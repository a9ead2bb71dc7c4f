"""Detects volumes that do not come from the same cluster, so that ``adopt`` hides no documents.

``adopt`` joins nodes whose volumes were written under other node names, for example restored
snapshots. The join merges their shard maps, and if a database has two unrelated maps, CouchDB keeps
one and the documents of the other side can no longer be read.

The check in ``join_conflicts.py`` is too strict for this purpose, because snapshots can be taken
at different moments. Here, a volume may lack a map, or have an earlier revision of it.
"""

from typing import NamedTuple

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import ShardMap
from couchdiscover.observe.join_conflicts import unknown_revisions
from couchdiscover.observe.readers import Readers


def find_volume_conflicts(readers: Readers) -> dict[str, str]:
    """Returns, by pod, a message about a database whose documents a join would hide.

    That happens if two maps of a database have no common history. It also happens if the database
    was created again after the nodes got their new names but before their adoption, because the new
    map would replace the one that lists the old files. Raises CouchFailure.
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
    ).or_raise()
    conflicts = {}
    for node, older, owner in differences:
        latest = observation.maps[older.database]
        is_on_present_nodes = latest.names & observation.available_names
        # The suffix is the creation time, so another suffix means another database of this name.
        is_created_again = older.suffix != latest.suffix and is_on_present_nodes
        is_unrelated = older.revision in unknown_by_owner[owner].get(older.database, ())
        if is_unrelated or (is_created_again and not _is_adopted(observation, owner, older)):
            conflicts[node.pod] = f"{older.database} is another one on {owner.pod}"
    return conflicts


def _is_adopted(observation: Observation, node: Node, old_map: ShardMap) -> bool:
    """Whether the node has a volume marker, and lists none of the map's old names as members.

    The marker is our record that the volume is verified. If both hold, clients have been able to
    read the database, and may have deleted it on purpose.
    """
    old_names = old_map.names - observation.present_names_for(node)
    return node.volume_marker is not None and not old_names & node.members


class _Difference(NamedTuple):
    """A node whose shard map of a database differs from the one that CouchDB would prefer."""

    node: Node
    older: ShardMap
    """The node's own map. It is either an earlier revision of the preferred map, or unrelated."""
    owner: Node
    """A node that has the preferred map, and whose revision history can show which is the case."""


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
