"""Finds the false purge checkpoints that moves by earlier builds have left in shard files.

A *purge checkpoint* records how many of a file's purges a peer has received. Those builds wrote
some that claim 2**53. If a peer then misses a purge, a single read brings the document back to all
copies (``Behaviour.READ_REPAIR_TRUSTS_CHECKPOINTS``).

The search costs a request for each file, so the volume marker records that it has found none, and
it skips the databases whose shard maps were never edited.
"""

from collections.abc import Collection

from msgspec import Struct, field
from msgspec.structs import replace

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet, FrozenFileSet
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.observe.copies.watch import CONNECTIONS
from couchdiscover.observe.readers import Readers
from couchdiscover.output.progress import ReportProgress, Work, report_batches

FALSE_SEQ = 2**53

FILES_PER_REPORT = 200
"""How many files are read between two reports of progress, each of which extends the deadline."""


def false_checkpoints_in(reader: NodeReader, file: ShardFile) -> list[str]:
    """Returns the IDs of a file's false purge checkpoints. Raises CouchFailure."""
    documents = reader.purge_checkpoint_documents(file)
    return [name for name in documents if documents[name].get("purge_seq") == FALSE_SEQ]


class FalseCheckpointSearch(Struct):
    """The search of one run, which reads a file again only if it was not found to be clean."""

    _suspects: dict[tuple[str, str], FileSet] = field(default_factory=dict)
    """By pod and the UUID of its volume, the files that are unread or have such a checkpoint."""

    def add_to(
        self, readers: Readers, report: ReportProgress, skipped: Collection[str]
    ) -> Observation:
        """Returns the observation with the findings on all pods that are not ``skipped``."""
        observation, readers = readers.observation, replace(readers, connections=CONNECTIONS)
        found, clean = dict[str, FrozenFileSet](), set[str]()
        for node in observation.nodes:
            if node.has_true_checkpoints or node.has_newer_marker or node.pod in skipped:
                continue
            key, affected = (node.pod, node.uuid), FileSet()
            if key not in self._suspects:
                self._suspects[key] = _files_of_edited_maps(node)
            suspects, unread = self._suspects[key], FileSet()
            work = Work.PURGE_CHECKPOINTS
            for files in report_batches(report, work, suspects, FILES_PER_REPORT, "files"):
                copies = (Copy(node.name, file) for file in files)
                answers = readers.ask_copies(copies, false_checkpoints_in)
                affected.update(copy.file for copy, ids in answers.values.items() if ids)
                unread.update(copy.file for copy in answers.failures)
            self._suspects[key] = affected | unread
            if affected:
                found[node.pod] = FrozenFileSet(affected)
            elif not unread:
                clean.add(node.pod)
        return replace(
            observation, false_checkpoints=found, without_false_checkpoints=frozenset(clean)
        )


def _files_of_edited_maps(node: Node) -> FileSet:
    maps = node.maps
    names = (name for name in node.files.databases if name in maps)
    edited = (name for name in names if not maps[name].revision.startswith("1-"))
    return FileSet(file for name in edited for file in node.files.of_database(name))
