"""Changes to the program in a separate process: ``start(sandbox, …, TEST_PATCHES="name name")``."""

import os
import signal
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from couchdiscover.cluster.copy_states import pushed_seq
from couchdiscover.commands.move import phases, seeding
from couchdiscover.commands.move.apply import copies, file_copy, maps, placeholders, seeds
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.shards import Copy, FileInfo
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.kube import shell
from tests.support.setups.large_database import pending_changes

PROGRAM: Any = seeds
"""The module, without the types that forbid replacing its functions."""


def seed_small_files() -> None:
    """Lets ``--copy-files`` seed each file that is not tiny (``SourceState.is_tiny``)."""
    seeding.FEWEST_DOCUMENTS = 1
    shell.SILENCE_SECONDS = 120  # tests hold a stream up, and their machine can be busy


def expect_short_requests() -> None:
    """Shortens the wait for old requests to a quarter."""
    phases.REQUEST_SECONDS /= 4
    phases.RESTART_SECONDS /= 4


def end_pushes_early() -> None:
    """Keeps a fill's pushes short, so that they soon read a changed ``sync_batch_size``."""
    placeholders.MOST_CHANGES = 200


def audit_checkpoints() -> None:
    """Crashes before a seed writes a checkpoint up to which the receiver lacks a revision.

    The end of a history seldom shows such a fault, because other copies supply the revision, too.
    Documents whose revisions a copy may forget must be named ``purged-…`` or ``old-…``.
    """
    write = seeds._write

    def audited(
        context: MoveContext,
        sender: tuple[Copy, FileInfo],
        receiver: tuple[Copy, FileInfo],
        seq: int,
    ) -> None:
        file, of_node = sender[0].file, context.readers.of_node
        changes = of_node(sender[0].node).file_revisions(file, 0, 10**6)
        claimed = {
            name: revisions
            for name, revisions in changes.revisions.items()
            if changes.seqs[name] <= seq and not name.startswith(("purged-", "old-"))
        }
        lacking = of_node(receiver[0].node).file_lacks(file, claimed) if claimed else {}
        assert not lacking, f"untrue checkpoint from {sender[0].node} to {receiver[0].node}"
        write(context, sender, receiver, seq)

    PROGRAM._write = audited


def audit_indexes() -> None:
    """Crashes if a copy of an idle database enters the shard map before it is indexed."""
    edit_maps = maps.edit_maps

    def audited(context: MoveContext, databases: Any, *rest: Any) -> None:
        edit_maps(context, databases, *rest)
        context.clock.sleep(0.3)  # until the node uses the new shard maps
        own = [name for name in databases if not name.startswith("_")]
        try:
            pending = pending_changes(lambda path: context.first_writer._read(path, dict), own)
        except CouchFailure as failure:  # the command would go on, and pass without an audit
            raise AssertionError(f"the audit failed: {failure}") from failure
        assert not pending, f"{pending} changes are not indexed"

    setattr(copies, "edit_maps", audited)  # noqa: B010


def add_a_view_late() -> None:
    """Lets a client add a view to ``orders`` when its new copies are filled and indexed."""
    add_to_maps = copies._add_to_maps

    def add_view_first(context: MoveContext, *rest: Any) -> Any:
        design = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
        context.first_writer._write("PUT", "/orders/_design/late", design, ignore=409)
        return add_to_maps(context, *rest)

    setattr(copies, "_add_to_maps", add_view_first)  # noqa: B010


def change_the_validation_late() -> None:
    """Lets a client make ``orders`` forbid the field ``invalid`` when its new copy is filled."""
    add_to_maps, path = copies._add_to_maps, "/orders/_design/rules"
    strict = {"validate_doc_update": "function (doc) { if (doc.invalid) throw {forbidden: 'no'} }"}

    def change_first(context: MoveContext, batch: Any, *rest: Any) -> Any:
        design = context.first_writer._read(path, dict)
        is_filled = any(move.file.database == "orders" for move in batch.moves)
        if is_filled and design != design | strict:
            context.first_writer._write("PUT", path, design | strict)
        return add_to_maps(context, batch, *rest)

    setattr(copies, "_add_to_maps", change_first)  # noqa: B010


# --- kills ---


def _die(*_: object) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def die_after_rename() -> None:
    """Kills the run when the first seeded file has neither a fill marker nor checkpoints."""
    PROGRAM._finish = _die


def die_when_filled() -> None:
    """Kills the run when the first new copies are filled and indexed."""
    setattr(copies, "_add_to_maps", _die)  # noqa: B010


def die_before_the_edit() -> None:
    """Kills the run when the first new copies are about to enter the shard map."""
    setattr(copies, "edit_maps", _die)  # noqa: B010


def die_while_forgetting() -> None:
    """Kills the run when only the first copy of a range is made to forget its purges."""
    compact = NodeWriter.compact
    NodeWriter.compact = lambda *arguments: (compact(*arguments), _die())


def die_after_the_edit() -> None:
    """Kills the run when the shard map lists new copies that were not verified yet."""
    setattr(copies, "complete_mapped_copies", _die)  # noqa: B010


def die_after_checkpoints() -> None:
    """Kills the run when the first seeded file still has the checkpoints that it has inherited."""
    PROGRAM._delete_inherited = _die


# --- planted faults ---


def claim_present_seq() -> None:
    """Takes the checkpoint from the source after the seed, instead of before it."""
    write = seeds._write_checkpoints

    def write_too_high(context: MoveContext, transfer: Any, before: Any, copied: Any) -> None:
        present = seeds._info(context, transfer.source)
        write(context, transfer, replace(before, update_seq=present.update_seq), copied)

    PROGRAM._write_checkpoints = write_too_high


def claim_present_peers() -> None:
    """Takes what the peers have sent from their present checkpoints, instead of from the copy's."""
    PROGRAM.replicated_seq = lambda sender, _: pushed_seq(sender)


def copy_indexes_last() -> None:
    """Copies the indexes once more, after the shard file."""
    open_source, stage = file_copy._Stream.open_source, file_copy._Stream.stage
    opened, indexes = list[str](), list[tuple[str, str]]()

    def note_source(self: file_copy._Stream, path: str) -> int:
        opened.append(path)
        return open_source(self, path)

    def stage_again(self: Any, path: str, length: int, ending: bytes = b"") -> Iterator[Any]:
        yield from stage(self, path, length, ending)
        if not ending:
            indexes.append((opened[-1], path))
        while ending and indexes:
            source, staged = indexes.pop()
            yield from stage(self, staged, open_source(self, source))

    stream: Any = file_copy._Stream
    stream.open_source, stream.stage = note_source, stage_again
