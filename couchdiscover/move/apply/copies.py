"""Creates new copies, and has the shard maps name them (see ``phases.py``).

It works in batches of databases. While a filled batch waits for its indexes, the next ones are
filled. So these waits overlap, however many databases there are.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from msgspec import Struct

from couchdiscover.couch.answers import shard_map_of
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import NewCopy, Transfer, is_replicator
from couchdiscover.engine.planner import Pending
from couchdiscover.move.apply.file_settings import copy_settings
from couchdiscover.move.apply.fills import (
    SHORT_PUSH_SECONDS,
    Fill,
    fill,
    fill_again,
    keep_files_with_own_revisions,
)
from couchdiscover.move.apply.finish import complete_named_copies
from couchdiscover.move.apply.indexes import IndexWatch, have_indexes
from couchdiscover.move.apply.maps import edit_maps
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.internals import REPLICATIONS_FOLLOW_MAPS, with_new_copies
from couchdiscover.move.journal import Amount
from couchdiscover.move.phases import next_round
from couchdiscover.move.progress import DATABASES, group_by_database
from couchdiscover.move.steps import CopyShard
from couchdiscover.net.workers import batches_of
from couchdiscover.output.progress import Bytes, Progress

LAST_BATCHES = 3
"""So many batches at the end are filled early. Then they wait while the others are named."""


class _FilledBatch(Struct, frozen=True):
    """Steps whose copies are filled, but not named."""

    steps: Sequence[CopyShard]
    fill: Fill
    has_indexes: bool


class _Tally:
    """Counts what is copied, together with the earlier rounds of this run. A database counts when
    all of its copies do."""

    def __init__(self, before: Amount, steps: Sequence[CopyShard]) -> None:
        self._copies_left = Counter(step.move.file.database for step in steps)
        self.done = before
        self.total = before + Amount(len(self._copies_left), _size_of(steps))

    def add(self, steps: Sequence[CopyShard]) -> None:
        self._copies_left.subtract(step.move.file.database for step in steps)
        complete = [name for name in _databases_of(steps) if not self._copies_left[name]]
        self.done += Amount(len(complete), _size_of(steps))

    @property
    def progress(self) -> Progress:
        size = Bytes(self.done.size, self.total.size)
        return Progress("Copying", self.done.databases, self.total.databases, "databases", size)


def create_copies(work: Workplace, steps: Sequence[CopyShard]) -> Iterator[CopyShard]:
    """Creates at most one new copy of each range, and has the shard maps name it. Yields the steps
    that are done."""
    filled_so_far = _Tally(work.journal.named, steps)
    named_so_far = _Tally(work.journal.named, steps)
    work.show(filled_so_far.progress)
    to_fill = deque(_batches(next_round(steps, work.observation.leaving)))
    filled, indexes = deque[_FilledBatch](), IndexWatch(work)
    work.meanwhile = indexes.look
    while to_fill or filled:
        if to_fill and (not filled or _fills_first(filled[0], len(to_fill), indexes)):
            filled.append(_fill_batch(work, to_fill.popleft(), indexes))
            filled_so_far.add(filled[-1].steps)
            work.show(filled_so_far.progress)
        else:
            named = _name_batch(work, filled.popleft(), indexes)
            named_so_far.add(named)
            work.journal.named = named_so_far.done
            yield from named
    work.display.finish(filled_so_far.progress)


def _batches(steps: Iterable[CopyShard]) -> Iterator[list[CopyShard]]:
    """Keeps the steps of a database together. Replicator databases come last: their replications
    pause."""
    by_database = group_by_database(steps, lambda step: step.move.file)
    for databases in batches_of(sorted(by_database, key=is_replicator), DATABASES):
        yield [step for database in databases for step in by_database[database]]


def _fills_first(oldest: _FilledBatch, batches_left: int, indexes: IndexWatch) -> bool:
    """Whether the next batch is filled before the oldest one is named."""
    if not oldest.has_indexes:
        return False
    return batches_left <= LAST_BATCHES or indexes.seconds_left(oldest.fill.ended_at) > 0


def _fill_batch(work: Workplace, steps: Sequence[CopyShard], indexes: IndexWatch) -> _FilledBatch:
    steps = _without_deleted(work, steps)
    keep_files_with_own_revisions(work, _transfers_of(steps))
    steps = [step for step in steps if step.move.transfer.target not in work.journal.kept]
    transfers = _transfers_of(steps)
    targets = [transfer.target for transfer in transfers]
    files = {node.name: node.files for node in work.observation.nodes}
    work.journal.never_named.update(copy for copy in targets if copy.file not in files[copy.node])
    asked_at = work.clock.now()
    if has_indexes := have_indexes(work, _databases_of(steps)):
        indexes.add(targets)
    sizes = {step.move.transfer: step.move.size for step in steps}
    with work.watching({copy.node: copy.file for copy in targets}), work.filling(sizes):
        filled = fill(work, transfers)
    is_outdated = filled.ended_at - asked_at > SHORT_PUSH_SECONDS  # a fill can take hours
    if not has_indexes and is_outdated and have_indexes(work, _databases_of(steps)):
        has_indexes = True
        indexes.add(targets)
    return _FilledBatch(steps, filled, has_indexes)


def _name_batch(work: Workplace, batch: _FilledBatch, indexes: IndexWatch) -> Sequence[CopyShard]:
    """Has the shard maps name the copies as soon as they are indexed. Returns their steps."""
    targets = [transfer.target for transfer in batch.fill.states]
    with work.watching({copy.node: copy.file for copy in targets}):
        if batch.has_indexes:
            indexes.wait({copy.node for copy in targets}, batch.fill.ended_at)
            indexes.remove(targets)
        _wait_for_replicators(work, batch.steps)
        steps = _without_deleted(work, batch.steps)
        transfers = _transfers_of(steps)
        states = fill_again(work, batch.fill, transfers)
        local = copy_settings(work, transfers)
    work.journal.note_copied(
        {
            transfer: state.with_local_documents(local[transfer])
            for transfer, state in states.items()
        }
    )
    limits = batch.fill.purge_limits
    notes = {
        move.file: NewCopy(
            move.source, move.target, move.removes_source, limits[move.file.database]
        )
        for move in (step.move for step in steps)
    }
    work.journal.never_named.difference_update(targets)  # also if the edit seems to fail
    with work.watching({copy.node: None for copy in targets}):
        edit_maps(work, _databases_of(steps), partial(with_new_copies, notes=notes))
        complete_named_copies(work, transfers)
    return steps


def _wait_for_replicators(work: Workplace, steps: Iterable[CopyShard]) -> None:
    """Waits until nodes with an old release have chosen their replications after a scale-up.

    They do it at different times. If a replicator database got a copy in between, two nodes could
    leave a replication to each other. A drain need not wait: its restart makes all choose again.
    """
    if all(
        step.move.removes_source or not is_replicator(step.move.file.database) for step in steps
    ):
        return
    old = [node.name for node in work.observation.nodes if node.release < REPLICATIONS_FOLLOW_MAPS]

    def poll() -> Pending | None:
        is_stable = work.readers.ask_nodes(old, NodeReader.is_replicator_stable).complete()
        unstable = [name for name in old if not is_stable[name]]
        return work.pending(unstable, "to choose its replications", len(unstable))

    work.wait(poll)


def _without_deleted(work: Workplace, steps: Sequence[CopyShard]) -> list[CopyShard]:
    """Leaves out databases that were deleted since the plan, which can be hours old. Otherwise each
    would end the round, and cause another restart."""
    documents = work.editor.map_documents(_databases_of(steps)) if steps else {}
    suffixes = {database: shard_map_of(document).suffix for database, document in documents.items()}
    return [
        step for step in steps if suffixes.get(step.move.file.database) == step.move.file.suffix
    ]


def _databases_of(steps: Iterable[CopyShard]) -> list[str]:
    return [*dict.fromkeys(step.move.file.database for step in steps)]


def _transfers_of(steps: Iterable[CopyShard]) -> list[Transfer]:
    return [step.move.transfer for step in steps]


def _size_of(steps: Iterable[CopyShard]) -> int:
    return sum(step.move.size for step in steps)
