"""Changes to the program in a separate process: ``start(sandbox, …, TEST_PATCHES="name name")``."""

import os
import signal
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from couchdiscover.cluster.copy_states import pushed_seq
from couchdiscover.commands.move import phases, seeding
from couchdiscover.commands.move.apply import file_copy, seeds
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.couch.shards import Copy, FileInfo
from couchdiscover.kube import shell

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


# --- kills ---


def _die(*_: object) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def die_after_rename() -> None:
    """Kills the run when the first seeded file has neither a fill marker nor checkpoints."""
    PROGRAM._finish = _die


def die_after_seed() -> None:
    """Kills the run when the first seeded file has its checkpoints."""
    finish = seeds._finish

    def finish_and_die(*arguments: Any) -> None:
        finish(*arguments)
        _die()

    PROGRAM._finish = finish_and_die


def die_after_two_seeds() -> None:
    """Kills the run when the second seeded file has its checkpoints."""
    finish = seeds._finish

    def finish_or_die(context: MoveContext, *rest: Any) -> None:
        finish(context, *rest)
        if context.journal.fills.seeds:
            _die()

    PROGRAM._finish = finish_or_die


def die_after_checkpoints() -> None:
    """Kills the run when the first seeded file still has the checkpoints that it has inherited."""
    PROGRAM._delete_inherited = _die


# --- planted faults ---


def keep_uuid() -> None:
    """Gives each copy the UUID of its source."""
    copy = seeds._Seeder.copy

    def copy_as_twin(self: seeds._Seeder) -> FileInfo:
        self._uuid = self._before.uuid
        return copy(self)

    PROGRAM._Seeder.copy = copy_as_twin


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
