"""Detects volumes that do not come from the same cluster, so that ``adopt`` hides no documents.

``adopt`` joins nodes whose volumes were written under other node names, for example restored
snapshots. Like any join, that can hide the documents of a database that has two unrelated shard
maps (``join_conflicts.py``).

The check in that module is too strict for this purpose, because snapshots can be taken at different
moments. Here, a volume may lack a map, or have an earlier revision of it.
"""

from typing import NamedTuple

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import ShardMap
from couchdiscover.observe.join_conflicts import unknown_revisions
from couchdiscover.observe.readers import Readers


class _Difference(NamedTuple):
    """A node whose shard map of a database is not the one that CouchDB would keep in a join."""

    node: Node
    own_map: ShardMap
    """The node's map. It is either an earlier revision of the preferred map, or unrelated to it."""
    holder: Node
    """A node that has the preferred map, and whose revision history shows which is the case."""


def find_volume_conflicts(readers: Readers) -> dict[str, str]:
    """Returns, by pod, a message about a database whose documents a join would hide.

    That happens if two maps of a database have no common history, or as ``_is_replaced_by_mistake``
    describes. Raises CouchFailure.
    """
    observation = readers.observation
    if len(observation.clusters) < 2:
        return {}  # the available nodes already form one cluster, so there is nothing to join
    differences = _find_differences(observation)

    # Ask each holder about the other nodes' maps. If it does not know a map's revision, that map is
    # not an ancestor of the preferred one.
    maps_to_check = dict[Node, list[ShardMap]]()
    for difference in differences:
        maps_to_check.setdefault(difference.holder, []).append(difference.own_map)
    unknown_to = readers.ask(
        maps_to_check,
        node_of=lambda holder: holder.name,
        request=lambda reader, holder: unknown_revisions(reader, maps_to_check[holder]),
    ).or_raise()

    conflicts = {}
    for node, own_map, holder in differences:
        is_unrelated = own_map.revision in unknown_to[holder].get(own_map.database, ())
        if is_unrelated or _is_replaced_by_mistake(observation, own_map, holder):
            # For example, "orders is another one on couchdb-0" says that couchdb-0's `orders` is a
            # different database than this node's, although the name is the same.
            conflicts[node.pod] = f"{own_map.database} is another one on {holder.pod}"
    return conflicts


def _is_replaced_by_mistake(observation: Observation, old_map: ShardMap, holder: Node) -> bool:
    """Whether the database was created again on ``holder`` while its old files were unreadable.

    For example, after a restore, ``orders`` cannot be read because its map lists the old node
    names. A client deletes it on couchdb-0 and creates it again. The new map descends from the old
    one, so a join would keep the new map, and hide the documents that couchdb-1 still stores.
    """
    preferred_map = observation.maps[old_map.database]
    # The suffix is the creation time, so another suffix means another database of this name.
    is_created_again = old_map.suffix != preferred_map.suffix
    # A map that lists a running node was written after the nodes got their new names.
    is_after_rename = bool(preferred_map.names & observation.available_names)
    # Once the holder was adopted, clients could read the database there, so we take a deletion to
    # be intended.
    return is_created_again and is_after_rename and not _is_adopted(observation, holder, old_map)


def _is_adopted(observation: Observation, node: Node, old_map: ShardMap) -> bool:
    """Whether ``adopt`` has already moved the node from the old names in ``old_map`` to new ones.

    For example, a volume that was restored from the namespace prod into staging still lists the
    prod nodes as members. After its adoption, it lists none of them, and it has a *volume marker*,
    the document in which we record to which node a volume belongs.
    """
    # A name is old unless the node or one of its peers could be running under it now.
    old_names = old_map.names - observation.present_names_for(node)
    return node.volume_marker is not None and not old_names & node.members


def _find_differences(observation: Observation) -> list[_Difference]:
    """Finds the maps that list other copies than the *preferred* map of their database.

    The preferred maps, which CouchDB would keep in a join, are in ``observation.maps``.
    """
    # *Duplicates* are empty system databases that must be deleted before a join. A node with any
    # has only empty system databases of its own (`join_conflicts.py`), so it loses no documents.
    with_duplicates = observation.duplicate_system_databases
    nodes = [node for node in observation.nodes if node.pod not in with_duplicates]

    def holder_of(database: str) -> Node:
        preferred = observation.maps[database].revision
        with_database = (node for node in nodes if database in node.maps)
        return next(node for node in with_database if node.maps[database].revision == preferred)

    return [
        _Difference(node, node.maps[database], holder_of(database))
        for node in nodes
        for database in node.maps.differences(observation.maps)
        if database in node.maps
        if not node.maps[database].lists_same_copies(observation.maps[database])
    ]
