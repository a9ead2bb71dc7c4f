"""Decides which new copies are *seeded* with their sources' files (``apply/seeds.py``).

Internal replication costs CouchDB about a millisecond for each document, whatever its size, while
``pods/exec`` carries 10 to 50 MB/s. So copying files pays for many small documents, but not for
attachments.
"""

from collections.abc import Sequence

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import Document
from couchdiscover.couch.releases import has_tested_files
from couchdiscover.couch.shards import FileInfo, ShardFile, Transfer, is_replicator

FEWEST_DOCUMENTS = 2000
"""A file with fewer documents is replicated in about the time that a seed needs to start."""

MOST_BYTES_PER_DOCUMENT = 20_000
"""With more bytes of file for each document, replication is as fast as ``pods/exec``."""

HAS_PURGES = "its range has had purges"
"""Why such a file is never seeded. A copied file would bring its purges along, without checkpoints
for them, and repeat them in the other copies."""


def pays(file: ShardFile, info: FileInfo) -> bool:
    """Whether a file is copied faster than it is replicated.

    A replicator database never counts, because the jobs in a copied file would wait for a write.
    """
    documents = info.documents + info.deleted
    is_dense = info.file_size <= MOST_BYTES_PER_DOCUMENT * documents
    return documents >= FEWEST_DOCUMENTS and is_dense and not is_replicator(file.database)


def obstacle(observation: Observation, transfer: Transfer, designs: Sequence[Document]) -> str:
    """Returns why a file must not be copied, or "". ``designs`` define its database's indexes."""
    nodes = [node for node in observation.nodes if node.name in {copy.node for copy in transfer}]
    if len(nodes) < len(transfer):
        return "one of its nodes is outside the StatefulSet"
    # An older release can open a newer one's file as an empty database.
    if len({node.version for node in nodes}) > 1:
        return "its nodes run different releases of CouchDB"
    if not has_tested_files(nodes[0].version):
        return f"we have not tested the files of CouchDB {nodes[0].version}"
    # Only a write wakes CouchDB's indexer, so an index that we do not copy would not be built.
    if any(design.get("indexes") or design.get("nouveau") for design in designs):
        return "its database has search indexes"
    return ""
