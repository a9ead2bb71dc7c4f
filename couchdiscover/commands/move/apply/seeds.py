"""*Seeds* new copies with their sources' files, so that the fill only has to top them up.

Internal replication handles each document, and the indexer then does so again. Copying the bytes
(``file_copy.py``) is many times faster. Everything after the seed happens as without it, and if a
seed fails, its target has no file, and is filled as usual.

A seeded file has a new UUID, so no checkpoint of internal replication applies to it, and each other
copy would compare all revisions with it. We therefore write checkpoints. CouchDB and our own
verification trust them, so each number is one that the copied file provably contains
(``_write_checkpoints``).

If a run is killed, the next one finds one of these:

    what is left                     what the next run does
    staged files                     continues them, and ``discard_leftovers`` deletes the rest
    a file without checkpoints       compares all its revisions, as with any old file
    a purge checkpoint on a source   deletes it, unless the seeded file still exists
"""

import secrets
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial

from couchdiscover.cluster.copy_states import Reading, checkpoint_name, replicated_seq
from couchdiscover.commands.move import seeding
from couchdiscover.commands.move.apply.context import PORTION_PAUSE, MoveContext
from couchdiscover.commands.move.apply.file_copy import (
    PIECE_BYTES,
    CannotCopy,
    Copied,
    Side,
    copy_files,
    discard_staged,
)
from couchdiscover.commands.move.apply.indexes import digest_of, try_reading_designs
from couchdiscover.commands.move.apply.outdated import write_fill_markers
from couchdiscover.commands.move.apply.room import VolumeFull
from couchdiscover.commands.move.journal import Digest, Seed, TransferState
from couchdiscover.couch.answers import PURGES_CHECKPOINT
from couchdiscover.couch.file_format import Folders
from couchdiscover.couch.reader import path_of
from couchdiscover.couch.shards import Copy, FileInfo, Transfer
from couchdiscover.engine.verdicts import Wait
from couchdiscover.kube.shell import ShellFailure, ShellRefused
from couchdiscover.observe.copies.comparison import read_copy
from couchdiscover.observe.copies.indexes import FEW_CHANGES, copy_of, is_long
from couchdiscover.output.listing import describe_size
from couchdiscover.output.log import LOGGER
from couchdiscover.output.progress import Progress, Work

ATTEMPTS = 3
"""How many attempts in a row may fail without gaining a piece, before a seed is given up."""

RETRY_SECONDS = 2.0

PORTION_SECONDS = 0.5
"""How long we copy between two reports of progress, which also renew the lease."""

ALMOST_COMPLETE = 0.99
"""The share of a fill that a seed completes. The rest is the push that tops it up."""

OWN_CHECKPOINT = "couchdiscover"
"""The field that marks a purge checkpoint as ours. CouchDB drops it with its first own write."""


def seed(
    context: MoveContext, states: Mapping[Transfer, TransferState], new: Collection[Transfer]
) -> None:
    """Seeds those ``new`` targets for which it pays. Raises CouchFailure, VolumeFull or TimedOut.

    ``states`` must have been read before, and have an entry for each of the fill's transfers.
    """
    for transfer in states:
        _forget_abandoned_seeds(context, transfer, states[transfer])
    if context.start_shell is None:
        return
    shares = dict.fromkeys(states, 0.0)
    for transfer in (each for each in new if not states[each].source.is_tiny):
        info = _info(context, transfer.source)
        if context.journal.fills.is_shell_refused or not seeding.pays(transfer.file, info):
            continue
        try:
            designs = _require_suitable(context, transfer)
            copied = _Seeder(context, transfer, info, shares).copy()
        except (CannotCopy, ShellFailure) as error:
            _fall_back(context, transfer, error)
            continue
        write_fill_markers(context, [transfer])
        _write_checkpoints(context, transfer, info, copied)
        context.journal.fills.seeds[transfer] = Seed(copied.uuid, info.update_seq, designs)
        pod = context.observation.pod_by_name[transfer.target.node]
        LOGGER.info(f"Copied {transfer.file.path} to {pod}: {describe_size(copied.file_size)}.")


def find_indexed(context: MoveContext, transfers: Collection[Transfer]) -> dict[Copy, Digest]:
    """Returns the seeded targets whose indexes lack only what CouchDB indexes at once.

    Each comes with the digest of the design documents that were current before its seed.
    """
    seeds = context.journal.fills.seeds
    indexed = {}
    for transfer in seeds.keys() & transfers:
        info, seeded = _info(context, transfer.target), seeds[transfer]
        if info.uuid == seeded.uuid and info.update_seq - seeded.update_seq <= FEW_CHANGES:
            indexed[transfer.target] = seeded.designs
    return indexed


def discard_leftovers(context: MoveContext) -> None:
    """Deletes the staged files that this run or a killed one can have left in any pod."""
    fills = context.journal.fills
    if context.start_shell is not None and not fills.is_shell_refused:
        for name in context.observation.available_names - fills.without_staged_files:
            context.run_due_checks()
            _discard(context, name)


def _require_suitable(context: MoveContext, transfer: Transfer) -> Digest:
    """Returns the digest of the database's design documents. Raises CannotCopy."""
    database = transfer.file.database
    if (designs := try_reading_designs(context, [database])) is None:
        raise CannotCopy("we cannot read its design documents")
    if reason := seeding.obstacle(context.observation, transfer, designs[database]):
        raise CannotCopy(reason)
    # The copy of an unfinished index would stay unfinished, until a client has to wait for it.
    builds = (task for task in context.first_writer.active_tasks() if "indexer" in task.type)
    if any(copy_of(task) == transfer.source and is_long(task) for task in builds):
        raise CannotCopy("its source is building an index")
    return digest_of(designs[database])


def _fall_back(context: MoveContext, transfer: Transfer, error: Exception) -> None:
    if isinstance(error, ShellRefused):
        context.journal.fills.is_shell_refused = True
        context.warn([f"Cannot copy files, so CouchDB replicates the documents: {error}."])
        return
    LOGGER.info(f"Cannot copy {transfer.file.path}, so CouchDB replicates its documents: {error}.")


def _discard(context: MoveContext, node: str) -> None:
    with suppress(ShellFailure):  # CouchDB deletes these files at its next start
        discard_staged(_side(context, node))
        context.journal.fills.without_staged_files.add(node)


def _side(context: MoveContext, node: str) -> Side:
    assert context.start_shell is not None  # noqa: S101
    settings = context.readers.of_node(node).config().get("couchdb", {})
    data = settings.get("database_dir", "data")
    folders = Folders.of(data, settings.get("view_index_dir", data))
    return Side(partial(context.start_shell, context.observation.pod_by_name[node]), folders)


def _info(context: MoveContext, copy: Copy) -> FileInfo:
    return context.readers.of_node(copy.node).file_info(copy.file)


class _Seeder:
    """Copies the files of one transfer, in as many attempts as keep getting further."""

    def __init__(
        self,
        context: MoveContext,
        transfer: Transfer,
        before: FileInfo,
        shares: dict[Transfer, float],
    ) -> None:
        self._context, self._transfer, self._before = context, transfer, before
        self._shares = shares
        """The progress of all of the fill's transfers, in which we update ours."""
        self._furthest = 0
        """The most bytes that any attempt has staged."""

    def copy(self) -> FileInfo:
        """Returns the new file as CouchDB has first opened it. Raises CannotCopy or ShellFailure.

        After these two errors, the target has neither the file nor staged files.
        """
        context, target = self._context, self._transfer.target.node
        context.journal.fills.without_staged_files.discard(target)
        failures = 0
        try:
            while True:
                furthest = self._furthest
                try:
                    return self._attempt()
                except ShellFailure as error:
                    failures = 1 if self._furthest >= furthest + PIECE_BYTES else failures + 1
                    if failures >= ATTEMPTS or isinstance(error, ShellRefused):
                        raise
                    LOGGER.debug(f"Copying {self._transfer.file.path} has failed: {error}.")
                    context.clock.sleep(RETRY_SECONDS)
        except (CannotCopy, ShellFailure, VolumeFull):
            _discard(context, target)
            raise

    def _attempt(self) -> FileInfo:
        context, before, (source, target) = self._context, self._before, self._transfer
        uuid = secrets.token_hex(16)
        sides = _side(context, source.node), _side(context, target.node)
        work = copy_files(*sides, source.file, before.file_size, (before.uuid, uuid))
        try:
            with closing(work):
                context.wait(partial(self._copy_portion, work))
        except ShellFailure:
            self._delete_any_file()  # it can have been renamed, but not all of its indexes
            raise
        # CouchDB opens a file whose header it cannot read as an empty database, with another UUID.
        copied = read_copy(context.readers.of_node(target.node), target.file).info
        if copied is None or copied.uuid != uuid or copied.update_seq < before.update_seq:
            self._delete_any_file()
            raise CannotCopy("CouchDB does not find the documents in the copy")
        return copied

    def _copy_portion(self, work: Iterator[Copied]) -> Wait | None:
        context = self._context
        until = context.clock.now() + PORTION_SECONDS
        for copied in work:
            self._furthest = max(self._furthest, min(copied.done, copied.total))
            if copied.is_staged:
                context.lease.confirm()  # another run could be filling the target by now
            elif context.clock.now() >= until:
                self._shares[self._transfer] = min(copied.done / copied.total, ALMOST_COMPLETE)
                context.note_fill_progress(self._shares)
                pod = context.observation.pod_by_name[self._transfer.target.node]
                progress = Progress.reached(Work.WAITING_IN_STEP, copied.done)
                return Wait({pod: "to get the files"}, progress=progress, pause=PORTION_PAUSE)
        self._shares[self._transfer] = ALMOST_COMPLETE
        return None

    def _delete_any_file(self) -> None:
        """Deletes the target through CouchDB, which includes its indexes. No client has used it."""
        target = self._transfer.target
        if read_copy(self._context.readers.of_node(target.node), target.file).info:
            self._context.writer(target.node).delete_file(target)


# --- checkpoints ---


def _write_checkpoints(
    context: MoveContext, transfer: Transfer, before: FileInfo, copied: FileInfo
) -> None:
    """Records what the new file shares with each other copy of its range.

    ``before`` is the source before the seed, and ``copied`` the new file at its first opening.

        from     to       is known to have arrived
        source   target   up to ``before``, because the file only grows, and was opened later
        target   source   the same, because up to there, both files are the same
        peer     target   what the peer had sent to the source, by the checkpoint in the copy
        target   peer     what the source had sent to the peer, by the checkpoint in the copy

    The source's present checkpoints would be too high, because it has gone on since the copy.
    """
    source, target = transfer
    _write_purge_checkpoint(context, transfer, before, copied)
    inherited = Reading(before, context.readers.of_node(target.node).checkpoints(target.file))
    # An entry of the history says that the receiver had everything at `target_seq`, so use a
    # reading that is later than the copy.
    present = _info(context, source)
    if present.uuid != before.uuid or present.update_seq < before.update_seq:
        return  # the source was replaced, which the push notices
    _write(context, (source, before), (target, copied), before.update_seq)
    _write(context, (target, copied), (source, present), before.update_seq)
    owners = context.observation.maps[source.file.database].by_range[source.file.range]
    for name in context.observation.available_names.intersection(owners) - {source.node}:
        peer = Copy(name, source.file)
        other = read_copy(context.readers.of_node(name), peer.file)
        if other.info is not None and name != target.node:
            _write(context, (peer, other.info), (target, copied), replicated_seq(other, inherited))
            _write(context, (target, copied), (peer, other.info), replicated_seq(inherited, other))


def _write(
    context: MoveContext, sender: tuple[Copy, FileInfo], receiver: tuple[Copy, FileInfo], seq: int
) -> None:
    """Writes a checkpoint into both files, as src/mem3/src/mem3_rpc.erl does."""
    (source, sent), (target, received) = sender, receiver
    entry = {
        "source_node": source.node,
        "source_uuid": sent.uuid,
        "source_seq": seq,
        "target_node": target.node,
        "target_uuid": received.uuid,
        "target_seq": received.update_seq,
        "timestamp": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
    }
    document = {"seq": seq, "target_uuid": received.uuid, "history": {source.node: [entry]}}
    path = f"{path_of(source.file)}/{checkpoint_name(sent, received)}"
    for copy in (source, target) if seq else ():
        context.writer(copy.node).put_local_document(path, document)


def _write_purge_checkpoint(
    context: MoveContext, transfer: Transfer, before: FileInfo, copied: FileInfo
) -> None:
    """Records on the source that the new file has its purges, without which a push may never end.

    The checkpoint names the source's own node as its target, because CouchDB 3.5.2 deletes one that
    names a node outside the shard map (``cleanup_purge_checkpoints`` in mem3_rep.erl).
    """
    source, target = transfer
    _delete_inherited_checkpoints(context, target, copied)
    if copied.purge_seq:
        document = {
            "type": "internal_replication",
            "updated_on": int(datetime.now(UTC).timestamp()),
            "purge_seq": copied.purge_seq,
            "source": source.node,
            "target": source.node,
            "range": [int(bound, 16) for bound in source.file.range.split("-")],
            OWN_CHECKPOINT: True,
        }
        path = f"{path_of(source.file)}/{PURGES_CHECKPOINT}{before.uuid}-{copied.uuid}"
        context.writer(source.node).put_local_document(path, document)


def _delete_inherited_checkpoints(context: MoveContext, target: Copy, info: FileInfo) -> None:
    """Deletes other files' purge checkpoints, which keep a file from ever forgetting a purge."""
    writer = context.writer(target.node)
    for name in writer.purge_checkpoint_documents(target.file):
        if info.uuid not in name:
            writer.delete_local_document(f"{path_of(target.file)}/{name}")


def _forget_abandoned_seeds(context: MoveContext, transfer: Transfer, state: TransferState) -> None:
    """Deletes the purge checkpoints that an earlier run's seeds have left, even without the option.

    One on the source would keep it from ever forgetting a purge, once its seeded file is gone.
    """
    source, target = transfer
    if not state.source.counts.purges:
        return
    in_use = {each.uuid for each in context.journal.fills.seeds.values()}
    if existing := read_copy(context.readers.of_node(target.node), target.file).info:
        in_use.add(existing.uuid)
        _delete_inherited_checkpoints(context, target, existing)
    writer = context.writer(source.node)
    for name, document in writer.purge_checkpoint_documents(source.file).items():
        if document.get(OWN_CHECKPOINT) and name.rpartition("-")[2] not in in_use:
            writer.delete_local_document(f"{path_of(source.file)}/{name}")
