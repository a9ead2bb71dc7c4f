"""Removes the names of former nodes from purge checkpoints, which CouchDB 3.5.2 cannot handle.

A *purge checkpoint* is a local document in a shard file. It records how many purges the file has
exchanged with another copy, and has a node name in its field ``target``. If a node has not seen
that name since it started, CouchDB 3.5.2 can neither replicate nor compact the file
(``verify_checkpoint_shard`` in src/mem3/src/mem3_rep.erl). See
docs/how-to/repairs.md#purge-checkpoints-of-a-former-node.

A node reads the names in ``_nodes`` when it starts, so a checkpoint is harmless while its target is
a member. Therefore we correct the checkpoints first, and remove the member afterwards. If the run
is killed in between, the next run finds the member and repeats both. Correcting them right after a
move would be too early, because replications that are still queued write them again.

Only real members need this treatment. The made-up node names of a shard move never appear in a
checkpoint, because CouchDB resolves them first (``commands/move/apply/placeholders.py``).
"""

from collections.abc import Collection, Iterable, Mapping
from functools import partial

from msgspec.structs import replace

from couchdiscover.couch.answers import Document
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import DBS, Copy, NodeNames, ShardFile
from couchdiscover.couch.urls import document_path
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.diagnose import volumes
from couchdiscover.observe.copies.watch import CONNECTIONS
from couchdiscover.observe.false_checkpoints import FILES_PER_REPORT, false_checkpoints_in
from couchdiscover.observe.readers import Readers
from couchdiscover.output.progress import ReportProgress, Work, report_batches

REPLICATED_FILES = (DBS, ShardFile.of("_nodes"))
"""The files that CouchDB replicates between nodes although they are not shard copies. They have
purge checkpoints, too, if an administrator has purged a shard map or a member."""


def correct_before_removal(
    readers: Readers, removed: Collection[str], report: ReportProgress
) -> None:
    """Corrects the checkpoints in all files of the cluster, before these names leave ``_nodes``.

    It does nothing unless one of the names belonged to a drained or renamed node. Other obsolete
    names, such as nonode@nohost, have never shared a range with another node.

    Raises CouchFailure if a file cannot be read or corrected. The names must then stay members.
    """
    observation = readers.observation
    drained_or_renamed = observation.cordoned | volumes.names_before_adoption(observation)
    if drained_or_renamed.isdisjoint(removed):
        return
    # Collect the files by node name. For a member outside the StatefulSet, only the shard maps show
    # which files it stores. Nodes without any files are left out.
    stored = {name: observation.mapped_on(name) for name in observation.connected}
    stored |= {node.name: node.files for node in observation.nodes}
    files_on = {name: files.union(REPLICATED_FILES) for name, files in stored.items() if files}
    all_files = FileSet().union(*files_on.values())
    # With relays, our own nodes forward requests to the members outside the StatefulSet. There are
    # many files, so we use several connections to each node.
    readers = replace(readers.with_relays(), connections=CONNECTIONS)
    batches = report_batches(report, Work.PURGE_CHECKPOINTS, all_files, FILES_PER_REPORT, "files")
    for batch in batches:
        copies = (Copy(node, file) for file in batch for node in files_on if file in files_on[node])
        correct_purge_checkpoints(readers, copies, removed)


def correct_purge_checkpoints(
    readers: Readers, copies: Iterable[Copy], removed: Collection[str] = ()
) -> None:
    """Corrects the checkpoints in these copies whose target is not a member, or is about to be
    ``removed``. Raises CouchFailure."""
    observation = readers.observation
    members = (observation.all_members | observation.available_names).difference(removed)
    correct = partial(_correct_file, members=members, new_names=volumes.new_names(observation))
    readers.ask_copies(copies, correct).or_raise()


def delete_false_checkpoints(
    writer: NodeWriter, files: Collection[ShardFile], report: ReportProgress
) -> None:
    """Deletes what ``observe/false_checkpoints.py`` has found. Raises CouchFailure."""
    for batch in report_batches(report, Work.DELETING, files, FILES_PER_REPORT, "files"):
        for file in batch:
            for name in false_checkpoints_in(writer, file):
                writer.delete_local_document(document_path(path_of(file), name))


def _correct_file(
    reader: NodeReader, file: ShardFile, members: NodeNames, new_names: Mapping[str, str]
) -> None:
    """Deletes the checkpoints for nodes that are gone, and updates those for renamed nodes.

    The copy of a renamed node still exists. Without its checkpoint, CouchDB would replicate old
    purges to it again, which could remove documents that clients have created again since.
    """
    writer, outdated = NodeWriter(reader), _outdated_checkpoints(reader, file, members)
    for doc_id, checkpoint in outdated.items():
        path = document_path(path_of(file), doc_id)
        if new_name := new_names.get(str(checkpoint["target"])):
            writer.put_local_document(path, {**checkpoint, "target": new_name})
        else:
            writer.delete_local_document(path, str(checkpoint["_rev"]))
    if outdated and _outdated_checkpoints(reader, file, members):
        raise CouchFailure(f"a purge checkpoint in {file.path} still contains a former node name")


def _outdated_checkpoints(
    reader: NodeReader, file: ShardFile, members: NodeNames
) -> dict[str, Document]:
    return {
        doc_id: checkpoint
        for doc_id, checkpoint in reader.purge_checkpoint_documents(file).items()
        if "target" in checkpoint and str(checkpoint["target"]) not in members
    }
