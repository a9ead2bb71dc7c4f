"""Decides which new copies are *seeded* with their sources' files (``apply/seeds.py``).

Internal replication costs CouchDB about a millisecond for each document, whatever its size, while
``pods/exec`` carries 10 to 50 MB/s. So copying files pays for many small documents, but not for
attachments (tests/benchmarks/README.md).
"""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.steps import CopyShard
from couchdiscover.couch.answers import CouchFailure, Document
from couchdiscover.couch.file_format import TESTED_RELEASES
from couchdiscover.couch.shards import FileInfo, ShardFile, Transfer, is_replicator
from couchdiscover.engine.session import Session

FEWEST_DOCUMENTS = 2000
"""A file with fewer documents is replicated in about the time that a seed needs to start."""

MOST_BYTES_PER_DOCUMENT = 20_000
"""With more bytes of file for each document, replication is as fast as ``pods/exec``."""

WORTH_SUGGESTING = 100_000
"""From how many documents on a dry run suggests ``--copy-files``. They take about two minutes."""

FILES_TO_COUNT, SMALLEST_TO_COUNT = 100, 100_000
"""A dry run counts the documents of at most this many files, with at least this many bytes."""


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
    if nodes[0].release[:2] not in TESTED_RELEASES:
        return f"we have not tested the files of CouchDB {nodes[0].version}"
    # Only a write wakes CouchDB's indexer, so an index that we do not copy would not be built.
    if any(design.get("indexes") or design.get("nouveau") for design in designs):
        return "its database has search indexes"
    return ""


def suggest_copying(session: Session) -> None:
    """Adds a note to the summary of a dry run, if ``--copy-files`` would save much time."""
    history, observation = session.history, session.history.observation
    if session.settings.copy_files or history.summary is None or observation is None:
        return
    if any(node.release[:2] not in TESTED_RELEASES for node in observation.nodes):
        return
    moves = [step.move for step in history.planned if isinstance(step, CopyShard)]
    large = (move for move in moves if move.size >= SMALLEST_TO_COUNT)
    readers, documents = session.readers(observation), 0
    with suppress(CouchFailure):  # it is only a hint
        for move in sorted(large, key=lambda move: -move.size)[:FILES_TO_COUNT]:
            info = readers.of_node(move.source).file_info(move.file)
            documents += info.documents + info.deleted if pays(move.file, info) else 0
    if documents >= WORTH_SUGGESTING:
        note = (
            f"CouchDB would replicate at least {documents:,} small documents one by one. "
            "--copy-files is many times faster: see docs/how-to/moving-data.md#copy-files."
        )
        history.summary = replace(history.summary, notes=[*history.summary.notes, note])
