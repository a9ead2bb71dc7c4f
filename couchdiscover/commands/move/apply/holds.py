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

from couchdiscover.cluster.copy_states import HOLD, Reading, Readings
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.internals import purge_checkpoint
from couchdiscover.commands.move.old_files import hold_mark, is_held
from couchdiscover.commands.move.results import warn_of_views
from couchdiscover.couch.answers import PURGES_CHECKPOINT, CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.verdicts import Wait
from couchdiscover.observe.copies.comparison import read_copy
from couchdiscover.observe.copies.index_wait import copy_of


def hold_purges(context: MoveContext, targets: Iterable[Copy]) -> None:
    """Writes the holds for these new copies that their ranges' files lack, including their own.

    CouchDB deletes the holds that name a node outside the shard map, so call this again right
    before and right after the shard map lists a target. The first call also warns of the
    views that repeated purges can damage. Raises CouchFailure.
    """
    wanted = [(copy, target) for target in targets for copy in copies_around(context, target)]

    def write(reader: NodeReader, pair: tuple[Copy, Copy]) -> Reading:
        """Returns the copy's reading from before its holds."""
        (_, file), target = pair
        reading = read_copy(reader, file)
        for peer in copies_around(context, target):
            # After the file's UUID, CouchDB expects the 32 characters of another file's UUID.
            ending = f"{hold_mark(target)}{zlib.crc32(peer.node.encode()):011x}"
            name = reading.info and f"{PURGES_CHECKPOINT}{reading.info.uuid}{ending}"
            if name and name not in reading.checkpoints:
                NodeWriter(reader).put_in_file(file, name, purge_checkpoint(peer, seq=0))
        return reading

    held = context.journal.fills.held
    before = context.readers.ask(wanted, lambda pair: pair[0].node, write).or_raise().items()
    new = {copy: reading for (copy, target), reading in before if target not in held}
    node_for = {file.database: node for node, file in new}
    limits = context.readers.ask_databases(node_for, NodeReader.purge_limit)
    context.warn(warn_of_views(new, limits))
    # In these copies, a compaction could have begun without the holds.
    unheld = [copy for (copy, target), each in before if each.info and not is_held(each, target)]
    _wait_for_compactions(context, unheld)
    held.update(target for _, target in wanted)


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
    """Deletes the holds in the ranges of these mapped copies. Raises CouchFailure.

    The holds for an unmapped file stay, because it is either filled for a later round, or CouchDB
    could still be filling it for a killed run.

    An old file must not repeat its purges afterwards, when a slow request writes to it. It would,
    because a purge checkpoint that a peer has written names the file's own node, and 3.5.2 deletes
    a checkpoint whose node has left the shard map. So we let it name a node that stays.
    """
    for target in targets:
        context.run_due_checks()
        file, mapped = target.file, copies_around(context, target)
        stored = (Copy(node.name, file) for node in context.observation.nodes if file in node.files)
        unmapped = [copy for copy in stored if copy not in mapped]
        for copy in (*unmapped, *mapped):
            writer = context.writer(copy.node)
            for name, document in writer.purge_checkpoint_documents(file).items():
                if HOLD in name and not any(hold_mark(other) in name for other in unmapped):
                    writer.delete_in_file(file, name)
                elif HOLD not in name and copy in unmapped and document.get("target") == copy.node:
                    writer.put_in_file(file, name, {**document, "target": target.node})
        context.journal.fills.held.discard(target)


def copies_around(context: MoveContext, target: Copy) -> list[Copy]:
    """Returns a new copy together with the available mapped copies of its range."""
    return sorted({*context.observation.available_copies(target.file), target})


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
