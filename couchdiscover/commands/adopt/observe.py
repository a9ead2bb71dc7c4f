"""Counts the replications that would start if an adoption made a replicator database readable.

The database cannot be opened yet, because its shard map lists old node names, so we read its shard
files directly.
"""

from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.observe.readers import Readers


def count_replications(readers: Readers, database: str) -> int:
    """Returns how many documents of a replicator database would start a replication.

    Raises CouchFailure if a file cannot be read.
    """

    def starting(reader: NodeReader, file: ShardFile) -> set[str]:
        return {
            row.id
            for row in reader.rows_at(path_of(file))
            if row.doc
            and {"source", "target"} <= row.doc.keys()
            and row.doc.get("_replication_state") not in ("completed", "failed")
        }

    copies = [
        Copy(node.name, file)
        for node in readers.observation.nodes
        for file in node.files.of_database(database)
    ]
    return len(set[str]().union(*readers.ask_copies(copies, starting).or_raise().values()))
