"""Finds the false purge checkpoints that moves by earlier builds have left in shard files.

A *purge checkpoint* records how many of a file's purges a peer has received. Those builds wrote
some that claim 2**53. If a peer then misses a purge, a single read brings the document back to all
copies (``Behaviour.READ_REPAIR_TRUSTS_CHECKPOINTS``).

The search costs a request for each file, so the volume marker records that it has found none.
"""

from collections.abc import Collection

from msgspec import Struct, field
from msgspec.structs import replace

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import CopySet, FileSet, FrozenFileSet
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.observe.copies.watch import CONNECTIONS
from couchdiscover.observe.readers import Readers
from couchdiscover.output.progress import ReportProgress, Work, report_batches

FALSE_SEQ = 2**53

TRIES = 3
"""How often one observation tries to read a file, because a busy node can miss a request."""

FILES_PER_REPORT = 200
"""How many files are read between two reports of progress, each of which extends the deadline."""


def false_checkpoints_in(reader: NodeReader, file: ShardFile) -> list[str]:
    """Returns the IDs of a file's false purge checkpoints. Raises CouchFailure."""
    documents = reader.purge_checkpoint_documents(file)
    return [name for name in documents if documents[name].get("purge_seq") == FALSE_SEQ]


class FalseCheckpointSearch(Struct):
    """The search of one run, which reads a file again only if it was not found to be clean."""

    unread: dict[str, FileSet] = field(default_factory=dict)
    """By pod, the files that the last search could not read. The next run tries them again."""
    _suspects: dict[tuple[str, str], FileSet] = field(default_factory=dict)
    """By pod and the UUID of its volume, the files that are unread or have such a checkpoint."""

    def add_to(
        self, readers: Readers, report: ReportProgress, skipped: Collection[str]
    ) -> Observation:
        """Returns the observation with the findings on all pods that are not ``skipped``."""
        observation, readers = readers.observation, replace(readers, connections=CONNECTIONS)
        nodes = [
            node
            for node in observation.nodes
            if not (node.has_true_checkpoints or node.has_newer_marker or node.pod in skipped)
        ]
        unread, affected = CopySet(), CopySet()
        for node in nodes:
            files = self._suspects.get((node.pod, node.uuid))
            unread.add_files(node.name, _files_to_search(node) if files is None else files)
        for _ in range(TRIES):
            unread = _search(readers, report, unread, affected)
        self._suspects |= {(n.pod, n.uuid): affected.on(n.name) | unread.on(n.name) for n in nodes}
        self.unread = {node.pod: files for node in nodes if (files := unread.on(node.name))}
        found = {n.pod: FrozenFileSet(affected.on(n.name)) for n in nodes if affected.on(n.name)}
        clean = frozenset(node.pod for node in nodes).difference(found, self.unread)
        return replace(observation, false_checkpoints=found, without_false_checkpoints=clean)


def _search(readers: Readers, report: ReportProgress, copies: CopySet, found: CopySet) -> CopySet:
    """Adds the copies with false checkpoints to ``found``, and returns the unread ones."""
    unread, names = CopySet(copies), {*copies.nodes}
    work = Work.PURGE_CHECKPOINTS
    for files in report_batches(report, work, copies.files, FILES_PER_REPORT, "files"):
        batch = (Copy(name, file) for file in files for name in names)
        answers = readers.ask_copies((c for c in batch if c in copies), false_checkpoints_in)
        for copy, ids in answers.values.items():
            unread.discard(copy)
            found.update([copy] if ids else ())
        # A node that answers nothing would cost a timeout for each further batch.
        names -= {copy.node for copy in answers.failures} - {copy.node for copy in answers.values}
    return unread


def _files_to_search(node: Node) -> FileSet:
    """Returns a node's shard files, but only those that have moved if ``run`` is new to its volume.

    The others are affected only if a move was interrupted before it had edited their shard maps.
    Reading them all would slow down each refill, and the first run in a large cluster.
    """
    maps = node.maps
    if node.volume_marker is not None:
        return node.files - maps.other_files(node.files)
    names = (name for name in node.files.databases if name in maps)
    edited = (name for name in names if not maps[name].revision.startswith("1-"))
    return FileSet(file for name in edited for file in node.files.of_database(name))
