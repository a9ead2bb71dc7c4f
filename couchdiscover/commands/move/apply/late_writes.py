"""Copies the writes that have reached only an *old file*, one that has left the shard map.

CouchDB 3.5.4 never replicates from such a file. Earlier releases do, but they also send revisions
that the other copies have since purged or forgotten, and so bring those back. We therefore copy
just the revisions that ``old_files.py`` finds to be safe.
"""

from collections.abc import Iterator

from msgspec import to_builtins

from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.old_files import PURGE_NOTE, compare_old_file
from couchdiscover.couch.answers import Revisions
from couchdiscover.couch.reader import SINGLE_READS, NodeReader
from couchdiscover.couch.records import PurgeNote
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.engine.verdicts import Wait
from couchdiscover.net.workers import batches


def note_purges(context: MoveContext, copy: Copy) -> None:
    """Writes the ``PurgeNote`` into a copy that is about to leave. Raises CouchFailure."""
    others = {*context.observation.available_copies(copy.file)} - {copy}
    infos = context.readers.ask_copies(others, NodeReader.file_info).or_raise().values()
    writer = context.writer(copy.node)
    # The update sequence is read last, so that whatever follows it is later than these purges.
    update_seq = writer.file_info(copy.file).update_seq
    note = PurgeNote(update_seq, {info.uuid: info.purge_seq for info in infos})
    writer.put_in_file(copy.file, PURGE_NOTE, to_builtins(note))


def copy_late_writes(context: MoveContext, transfer: Transfer) -> bool:
    """Copies an old file's late writes to a mapped copy. Returns whether CouchDB accepted them all.

    A *late write* is a revision that the mapped copy never received (``old_files.py``). Reading
    each revision takes a request of its own, so this can take long. We therefore let
    ``context.wait`` drive the loop, one portion for each call, because it postpones the timeout as
    long as the work advances.
    """
    source = context.readers.of_node(transfer.source.node)
    target = context.writer(transfer.target.node)
    portions = _portions_of_late_writes(context, transfer)
    accepted = list[bool]()

    def copy_portion() -> Wait | None:
        if (revisions := next(portions, None)) is None:
            return None
        documents = source.file_documents_at(transfer.file, revisions)
        context.run_due_checks()  # raises if another run could be moving data, or a shard splits
        accepted.append(target.put_revisions(transfer.file, documents))
        return context.still_working_on(
            [transfer.target.node], "to get the last writes", len(accepted)
        )

    context.wait(copy_portion)
    return all(accepted)


def _portions_of_late_writes(context: MoveContext, transfer: Transfer) -> Iterator[Revisions]:
    """Yields the late writes in portions of at most ``SINGLE_READS`` (100) revisions.

    The old file is compared page by page. A page without late writes yields an empty portion, so
    that the time spent comparing it is also seen as progress.
    """
    for page in compare_old_file(context.readers, transfer.source):
        late_writes = page.late_writes.get(transfer.target, {})
        if not late_writes:
            yield {}
        leaves = ((doc_id, leaf) for doc_id, revisions in late_writes.items() for leaf in revisions)
        for portion_leaves in batches(leaves, SINGLE_READS):
            portion = Revisions()
            for doc_id, leaf in portion_leaves:
                portion.setdefault(doc_id, []).append(leaf)
            yield portion
        if page.changes_left <= 0:
            return
