"""Reads what only an adoption must know. Its functions raise CouchFailure."""

from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.observe.readers import Readers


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
