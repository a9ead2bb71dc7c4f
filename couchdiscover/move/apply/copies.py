"""Creates new copies, and later takes the old ones out of the shard maps (see ``phases.py``)."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from couchdiscover.cluster.comparison import REVISIONS
from couchdiscover.couch.answers import CouchFailure, shard_map_of
from couchdiscover.couch.reader import ChangedDocuments, NodeReader
from couchdiscover.couch.shards import Copy, NewCopy, ShardFile, Transfer, is_replicator
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.move.apply.file_settings import copy_settings, equalize_settings
from couchdiscover.move.apply.indexes import wait_for_indexes
from couchdiscover.move.apply.maps import edit_maps
from couchdiscover.move.apply.pushes import copy_documents, push_to_named, push_to_unnamed
from couchdiscover.move.apply.room import noticing_full_volume
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.internals import with_new_copies
from couchdiscover.move.journal import TransferState
from couchdiscover.move.observe import find_changed
from couchdiscover.move.phases import without_old_copies
from couchdiscover.move.steps import CopyShard, Move
from couchdiscover.net.workers import batches
from couchdiscover.output.progress import BYTES, Progress

DATABASES = 200
"""Databases whose copies are moved at once."""

PURGE_LIMIT = 1000
"""The purges that a new copy remembers: CouchDB's default for ``_purged_infos_limit``."""

SHORT_PUSH_SECONDS = 10.0
"""Seconds that the last push before a copy is named may take."""

TELLING_SECONDS = 0.2
"""Seconds in which all nodes have told each other of a change."""


def create_copies(work: Workplace, steps: Sequence[CopyShard]) -> Iterator[CopyShard]:
    """Creates one new copy of each range, and has the shard maps name it. Yields the steps that are
    done. Replicator databases come last: their replications pause."""
    journal = work.journal
    total = journal.bytes_copied + sum(step.move.size for step in steps)
    work.show(Progress("Copying", journal.bytes_copied, total, BYTES))
    first = dict[ShardFile, CopyShard]()
    for step in sorted(steps, key=lambda step: is_replicator(step.move.file.database)):
        first.setdefault(step.move.file, step)
    _keep_files_with_own_revisions(work, [step.move.transfer for step in first.values()])
    by_database = dict[str, list[CopyShard]]()
    for step in first.values():
        if step.move.transfer.target not in journal.kept:
            by_database.setdefault(step.move.file.database, []).append(step)
    for databases in batches([*by_database], DATABASES):
        batch = [step for database in databases for step in by_database[database]]
        _create(work, databases, [step.move for step in batch])
        journal.bytes_copied += sum(step.move.size for step in batch)
        work.show(Progress("Copying", journal.bytes_copied, total, BYTES))
        yield from batch
    work.display.finish(Progress("Copying", journal.bytes_copied, total, BYTES))


def _create(work: Workplace, databases: Sequence[str], moves: Sequence[Move]) -> None:
    transfers = [move.transfer for move in moves]
    work.sizes = {move.transfer: move.size for move in moves}
    targets = [transfer.target for transfer in transfers]
    files = {node.name: node.files for node in work.observation.nodes}
    work.journal.never_named.update(copy for copy in targets if copy.file not in files[copy.node])
    with work.watching({copy.node: copy.file for copy in targets}):
        purge_limits = _fill(work, transfers)
        copy_settings(work, transfers)
        wait_for_indexes(work, targets)
    notes = {
        move.file: NewCopy(
            move.source, move.target, move.removes_source, purge_limits[move.file.database]
        )
        for move in moves
    }
    work.journal.never_named.difference_update(targets)  # also if the edit seems to fail
    with work.watching({copy.node: None for copy in targets}):
        edit_maps(work, databases, partial(with_new_copies, notes=notes))
        equalize_settings(work, find_changed(work.readers, work.journal, transfers))


def _keep_files_with_own_revisions(work: Workplace, transfers: Iterable[Transfer]) -> None:
    """Finds targets that have an old file of the same range, with revisions that the source lacks.
    They could have been purged, and would come back. So the journal blocks these targets."""
    files = {node.name: node.files for node in work.observation.nodes}
    seqs = {
        transfer: 0
        for transfer in transfers
        if transfer.file in files[transfer.target.node]
        and transfer.target not in work.journal.filled
    }

    def next_page(reader: NodeReader, transfer: Transfer) -> ChangedDocuments:
        return reader.file_revisions(transfer.file, seqs[transfer], REVISIONS)

    def lacks_some(reader: NodeReader, transfer: Transfer) -> bool:
        return bool(reader.file_lacks(transfer.file, pages[transfer].revisions))

    while seqs:
        pages = work.readers.ask(seqs, lambda transfer: transfer.target.node, next_page).complete()
        lacking = work.readers.ask(
            pages, lambda transfer: transfer.source.node, lacks_some
        ).complete()
        work.journal.kept.update(transfer.target for transfer in pages if lacking[transfer])
        seqs = {
            transfer: page.last_seq
            for transfer, page in pages.items()
            if len(page.revisions) == REVISIONS and not lacking[transfer]
        }


def _fill(work: Workplace, transfers: Sequence[Transfer]) -> dict[str, int]:
    """Fills files that no shard map names, until only the last seconds are missing. Returns how
    many purges CouchDB remembers, by database."""
    journal = work.journal
    journal.copied |= find_changed(work.readers, journal, transfers)
    before = {transfer: journal.copied[transfer] for transfer in transfers}
    source_of = {transfer.file.database: transfer.source.node for transfer in transfers}
    purge_limits = work.readers.ask(
        source_of, source_of.__getitem__, NodeReader.purge_limit
    ).complete()
    journal.filled.update(transfer.target for transfer in transfers)
    journal.sources |= {transfer.source: state.source.uuid for transfer, state in before.items()}

    tiny = [transfer for transfer, state in before.items() if state.source.is_tiny]
    targets = [transfer.target for transfer in tiny]
    work.readers.ask(targets, lambda copy: copy.node, _create_file).complete()
    done = {transfer for transfer in tiny if copy_documents(work, transfer, since=0)}
    large = {transfer: state for transfer, state in before.items() if transfer not in done}
    _push_until_short(work, large)

    for transfer, state in large.items():
        info = work.readers.of_node(transfer.source.node).file_info(transfer.file)
        if info.purge_seq - state.source.counts.purges > purge_limits[transfer.file.database]:
            raise CouchFailure(f"{transfer.file.path} had more purges than CouchDB remembers")
    return purge_limits


def _create_file(reader: NodeReader, copy: Copy) -> None:
    with noticing_full_volume(copy.node):
        NodeWriter(reader).create_file(copy.file)


def _push_until_short(work: Workplace, states: Mapping[Transfer, TransferState]) -> None:
    """Pushes again while clients write, for as long as each push takes half as long as the last."""
    previous_seconds = math.inf
    while True:
        started = work.clock.now()
        push_to_unnamed(work, states)
        seconds = work.clock.now() - started
        if not SHORT_PUSH_SECONDS < seconds < previous_seconds / 2:
            return
        changed = find_changed(work.readers, work.journal, states)
        if not changed:
            return
        states, previous_seconds = {**states, **changed}, seconds


def finish_moves(work: Workplace, databases: Sequence[str]) -> None:
    """Takes the old copies out of the shard maps, once the new copies have everything."""
    done = 0
    for batch in batches(databases, DATABASES):
        work.show(Progress("Finishing", done, len(databases), "shard maps"))
        notes = _read_named_copies(work, batch)
        with work.watching({transfer.target.node: None for transfer in notes}):
            _finish(work, batch, notes)
        done += len(batch)
    work.display.close()


def _finish(work: Workplace, databases: Sequence[str], notes: Mapping[Transfer, NewCopy]) -> None:
    changed = find_changed(work.readers, work.journal, notes)
    push_to_named(work, changed)
    equalize_settings(work, changed)
    work.journal.copied |= changed
    sources = {
        note.source for note in notes.values() if note.removes_source
    } & work.observation.names

    def put_move_notes() -> None:
        work.readers.ask_nodes(
            sources, lambda reader: NodeWriter(reader).put_move_note()
        ).complete()

    put_move_notes()  # if the edit is interrupted, an older note would allow deleting the old files
    edit_maps(work, databases, partial(without_old_copies, dead_names=work.observation.dead_names))
    work.clock.sleep(TELLING_SECONDS)
    put_move_notes()
    for transfer, note in notes.items():
        if note.purge_limit != PURGE_LIMIT:
            work.editor.set_purge_limit(transfer.file.database, note.purge_limit)


def _read_named_copies(work: Workplace, databases: Sequence[str]) -> dict[Transfer, NewCopy]:
    """Returns the new copies that the shard maps name now, each with a source and its note."""
    running, notes = work.observation.names, dict[Transfer, NewCopy]()
    for shard_map in map(shard_map_of, work.editor.map_documents(databases).values()):
        for range_, note in (shard_map.moving or {}).items():
            owners = running.intersection(shard_map.by_range.get(range_, ()))
            if note.target not in owners:
                continue  # somebody has edited the map since, or the new copy is gone
            # If the source is gone, the new copy needs what the other copies have.
            sources = {note.source} if note.source in running else owners - {note.target}
            for source in sources:
                notes[Transfer.of(shard_map.file(range_), source, note.target)] = note
    return notes
