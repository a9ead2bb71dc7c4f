"""Keeps the copies of a range from forgetting their purges while the range moves.

A move makes CouchDB send old purges again. A copy that still remembers such a purge ignores it.
But a compaction makes a copy forget old purges, and it then applies them a second time, which
removes each document that a client has since created again with the same revision. If the copies
take turns at forgetting and repeating a purge, no copy of that document is left
(docs/design/moves-design.md#a-database-has-had-purges).

So there is one rule: **in a range that has had purges, no copy forgets a purge from the start of a
fill until the end of the move.** A purge can only be sent again if some copy has remembered it.
That copy keeps its document, and ``comparison.py`` returns the document to the others.

A *hold* is what enforces the rule: a local document that looks like the purge checkpoint of a
replication that has not begun, so that a compaction keeps all purges for it. Unlike a real
checkpoint, no replication ever reads it. A copy gets one hold for each node of its range, because
CouchDB 3.5.2 drops the oldest purge unless it finds a checkpoint for each of them
(``copy_purge_info`` in src/couch/src/couch_bt_engine_compactor.erl).
"""

import zlib
from collections.abc import Collection, Iterable

from couchdiscover.cluster.copy_states import Reading, Readings
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.internals import purge_checkpoint
from couchdiscover.commands.move.old_files import HOLD, hold_mark, is_held
from couchdiscover.couch.answers import PURGES_CHECKPOINT, CouchFailure
from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.verdicts import Wait
from couchdiscover.observe.copies.comparison import read_copy
from couchdiscover.observe.copies.index_wait import copy_of


def hold_purges(context: MoveContext, targets: Iterable[Copy]) -> None:
    """Writes the holds for these new copies that their ranges' files lack, including their own.

    CouchDB deletes the holds that name a node outside the shard map, so call this again right
    before and right after the shard map lists a target. Raises CouchFailure.
    """
    wanted = [(copy, target) for target in targets for copy in copies_around(context, target)]

    def write(reader: NodeReader, pair: tuple[Copy, Copy]) -> bool:
        """Returns whether a compaction could have begun without the holds."""
        (_, file), target = pair
        if (reading := read_copy(reader, file)).info is None:
            return False
        for peer in copies_around(context, target):
            # After the file's UUID, CouchDB expects the 32 characters of another file's UUID.
            ending = f"{hold_mark(target)}{zlib.crc32(peer.node.encode()):011x}"
            if (
                name := f"{PURGES_CHECKPOINT}{reading.info.uuid}{ending}"
            ) not in reading.checkpoints:
                document = purge_checkpoint(peer, seq=0)
                NodeWriter(reader).put_local_document(f"{path_of(file)}/{name}", document)
        return not is_held(reading, target)

    is_first = context.readers.ask(wanted, lambda pair: pair[0].node, write).or_raise()
    _wait_for_compactions(context, [pair[0] for pair in wanted if is_first[pair]])
    context.journal.fills.held.update(target for _, target in wanted)


def hold_first_purges(context: MoveContext, fills: Iterable[Transfer], sources: Readings) -> None:
    """Writes the holds for those running fills whose sources have just had their first purges.

    Raises CouchFailure if a source could have forgotten some already. Its target could then keep
    purged documents, so the next attempt deletes that file (``outdated.py``).
    """
    for source, target in fills:
        reading = sources.get(source, Reading())
        if reading.has_had_purges and target not in context.journal.fills.held:
            limit = context.readers.of_node(source.node).purge_limit(source.file.database)
            if reading.counts.purges > limit:
                raise CouchFailure(f"{source.file.path} had more purges than CouchDB remembers")
            hold_purges(context, [target])


def release_purges(context: MoveContext, targets: Collection[Copy]) -> None:
    """Deletes the holds in the ranges of these finished moves, also those of abandoned fills.

    Only the holds for the copies that this run has filled for a later round stay.
    """
    held = context.journal.fills.held
    for target in targets:
        context.run_due_checks()
        needed = [hold_mark(other) for other in held - {target} if other.file == target.file]
        is_deleted = target.file not in context.observation.mapped_on(target.node)
        for node, file in () if is_deleted else copies_around(context, target):
            for name in context.writer(node).purge_checkpoint_documents(file):
                if HOLD in name and not any(mark in name for mark in needed):
                    context.writer(node).delete_local_document(f"{path_of(file)}/{name}")
        held.discard(target)


def copies_around(context: MoveContext, target: Copy) -> list[Copy]:
    """Returns a new copy together with the available mapped copies of its range."""
    owners = context.observation.maps[target.file.database].by_range[target.file.range]
    nodes = context.observation.available_names.intersection(owners) | {target.node}
    return [Copy(node, target.file) for node in sorted(nodes)]


def _wait_for_compactions(context: MoveContext, copies: Collection[Copy]) -> None:
    """Waits for the running compactions, which have decided at their start what to forget."""
    states = set[tuple[str, int]]()

    def poll() -> Wait | None:
        nonlocal copies
        infos = context.readers.ask_copies(copies, NodeReader.file_info).or_raise()
        copies = [copy for copy in copies if infos[copy].compact_running]
        tasks = context.first_writer.active_tasks() if copies else ()
        # Each phase of a compaction counts from zero, so any new number shows progress.
        states.update((task.pid, task.changes_done) for task in tasks if copy_of(task) in copies)
        nodes = (copy.node for copy in copies)
        return context.still_waiting_for(nodes, "to finish a compaction", left=-len(states))

    if copies:
        context.wait(poll)
