"""Reads what only an adoption must know. Its functions raise CouchFailure."""

from itertools import chain

from couchdiscover.cluster.nodes import Node
from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, ShardFile, ShardMap
from couchdiscover.observe.join_conflicts import unknown_revisions
from couchdiscover.parallel.readers import Readers


def find_conflicts(readers: Readers) -> dict[str, str]:
    """Returns, by pod, a database that would hide documents after the nodes are joined.

    Volumes of one cluster have the same shard maps, or one has an earlier revision. Two maps
    without a common history hide the documents of one side. So does a map that was created again
    since the nodes have their new names.
    """
    observation = readers.observation
    if len(observation.clusters) < 2 or observation.unavailable:
        return {}
    owners: dict[str, Node] = {}  # of the latest revision, by database
    older_maps: dict[Node, list[ShardMap]] = {}
    for node in observation.nodes:
        for database, shard_map in node.maps.items():
            if shard_map.revision == observation.maps[database].revision:
                owners[database] = node
            else:
                older_maps.setdefault(node, []).append(shard_map)
    by_owner = dict[str, list[ShardMap]]()
    for shard_map in chain.from_iterable(older_maps.values()):
        by_owner.setdefault(owners[shard_map.database].name, []).append(shard_map)
    unknown = readers.ask(
        by_owner,
        lambda name: name,
        lambda reader, name: unknown_revisions(reader, by_owner[name]),
    ).complete()
    conflicts = {}
    for node, shard_maps in older_maps.items():
        for shard_map in shard_maps:
            database = shard_map.database
            latest, owner = observation.maps[database], owners[database]
            is_new = shard_map.suffix != latest.suffix and latest.names & observation.names
            if is_new or shard_map.revision in unknown[owner.name].get(database, ()):
                conflicts[node.pod] = f"{database} is another one on {owner.pod}"
    return conflicts


def count_replications(readers: Readers, database: str) -> int:
    """Returns how many documents of a replicator database would start a replication."""

    def starting(reader: NodeReader, file: ShardFile) -> set[str]:
        return {
            row.id
            for row in reader.rows_of(path_of(file))
            if row.doc
            and {"source", "target"} <= row.doc.keys()
            and row.doc.get("_replication_state") not in ("completed", "failed")
        }

    copies = [
        Copy(node.name, file)
        for node in readers.observation.nodes
        for file in node.files.of_database(database)
    ]
    return len(set[str]().union(*readers.ask_copies(copies, starting).complete().values()))
