"""Makes ``couch_peruser`` and CouchDB's replicator notice that a shard map has changed.

Neither looks up its shard copies again when a shard map is edited, so users could lack their
databases, and replications might not start. We therefore restart ``couch_peruser``, and wake the
replicator with a write.

``couch_peruser`` watches the copies of ``_users`` that its node stored when a node last came or
went. The replicator watches the copies that were in the shard map when its node started, and the
files that have had a write since (src/couch/src/couch_multidb_changes.erl).

The cache of users and continuous ``_changes`` feeds also keep listening to their first copies
(src/chttpd/src/chttpd_auth_cache.erl, src/fabric/src/fabric_db_update_listener.erl), so changes can
arrive only with their heartbeat. We leave that, because CouchDB can be as late after any restart.

The functions raise CouchFailure if a request fails.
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


def record_pending_restart(readers: Readers, shard_maps: Iterable[Document]) -> Collection[str]:
    """Notes that ``couch_peruser`` must restart, where enabled, if these maps include ``_users``.

    Call this before writing the maps. The note is an unpersisted setting on each node, so that a
    later run performs the restart if this run is killed. ``PERUSER_MAP`` is the section and key of
    that setting, ``[couchdiscover] peruser_map``. Returns the names of the affected nodes.

    A restart helps only after the node has received the edited map. So the note holds the revision
    from before the edit, and ``repair/plan.py`` plans the restart once that revision has changed.
    """
    # "0" stands for a map that does not exist yet.
    revisions = {document["_id"]: document.get("_rev", "0") for document in shard_maps}
    names = list[str]()
    for node in readers.observation.nodes:
        # `config.users` is the name of the node's users database, normally "_users".
        users_map_revision = revisions.get(node.config.users)  # None if that map is not edited
        if node.config.peruser == "true" and users_map_revision:
            NodeWriter(readers.of_pod(node.pod)).set_in_memory(*PERUSER_MAP, users_map_revision)
            names.append(node.name)
    return names


def restart_peruser(writer: NodeWriter) -> None:
    """Makes ``couch_peruser`` listen to the node's present copies, and read all users again.

    Any write to its settings has that effect, even with an unchanged value
    (src/couch_peruser/src/couch_peruser.erl, ``update_config``). This also clears the note of
    ``record_pending_restart``.
    """
    if config_of(writer.config()).peruser == "true":
        writer.set_in_memory("couch_peruser", "enable", "true")
    writer.set_in_memory(*PERUSER_MAP, "")


def wake_replicators(readers: Readers, copies: Iterable[Copy]) -> None:
    """Makes the nodes start the replications in these copies. Ignores non-replicator databases.

    A node reads a new copy only after a write to it.
    """
    wake_copies(readers, (copy for copy in copies if is_replicator(copy.file.database)))


def wake_copies(readers: Readers, copies: Iterable[Copy]) -> None:
    """Changes these copies, so that CouchDB's replicator and its indexer look at them.

    We make the least visible write there is, a deleted design document, with an ID that hashes into
    the copy's range. We do not purge this tombstone, so it stays in the database and appears in its
    ``_changes``.
    """
    # The revision is stored as given (new_edits=false), and CouchDB ignores one that the file
    # already has. A random revision is a real write even if we have woken this copy before.
    revision = f"1-{secrets.token_hex(16)}"

    def wake(reader: NodeReader, file: ShardFile) -> None:
        if reader.holds_documents(file.database, file):  # an empty file has nothing to start
            doc_ids = (f"_design/couchdiscover-{number}" for number in count())
            doc_id = next(each for each in doc_ids if has_hash(file.range, each, partitioned=False))
            NodeWriter(reader).put_deletion(file, doc_id, revision)

    readers.ask_copies(copies, wake).or_raise()
