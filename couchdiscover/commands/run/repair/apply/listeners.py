"""Tells the parts of CouchDB that remember their shard copies about a new shard map.

docs/design/moves-design.md has the table of these parts. The functions raise CouchFailure.
"""

import secrets
from collections.abc import Collection, Iterable
from itertools import count

from couchdiscover.cluster.nodes import PERUSER_MAP
from couchdiscover.couch.answers import Document
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, ShardFile, has_hash, is_replicator
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import config_of
from couchdiscover.observe.readers import Readers


def announce_edits(readers: Readers, shard_maps: Iterable[Document]) -> Collection[str]:
    """Returns the names of the nodes whose ``couch_peruser`` must restart after these shard maps
    are written. The nodes remember this, so that any later run does it if this one is killed."""
    revisions = {document["_id"]: document.get("_rev", "0") for document in shard_maps}
    names = list[str]()
    for node in readers.observation.nodes:
        if node.config.peruser == "true" and (revision := revisions.get(node.config.users)):
            NodeWriter(readers.of_pod(node.pod)).set_in_memory(*PERUSER_MAP, revision)
            names.append(node.name)
    return names


def restart_peruser(writer: NodeWriter) -> None:
    """Has ``couch_peruser`` listen to the node's present copies, and read all users again. Each
    write of its settings does that (src/couch_peruser/src/couch_peruser.erl, ``update_config``)."""
    if config_of(writer.config()).peruser == "true":
        writer.set_in_memory("couch_peruser", "enable", "true")
    writer.set_in_memory(*PERUSER_MAP, "")


def wake_replicators(readers: Readers, copies: Iterable[Copy]) -> None:
    """Has the nodes read those of these copies that have replications.

    A node reads the copies that its shard maps name at its start, and other ones only after a write
    (src/couch/src/couch_multidb_changes.erl). The least visible write is a deleted design document.
    """
    revision = f"1-{secrets.token_hex(16)}"

    def wake(reader: NodeReader, file: ShardFile) -> None:
        if reader.holds_documents(file.database, file):
            names = (f"_design/couchdiscover-{number}" for number in count())
            name = next(name for name in names if has_hash(file.range, name, partitioned=False))
            NodeWriter(reader).put_deletion(file, name, revision)

    readers.ask_copies(
        (copy for copy in copies if is_replicator(copy.file.database)), wake
    ).complete()
