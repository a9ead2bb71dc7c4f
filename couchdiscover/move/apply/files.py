"""Deletes old files. Nothing else in couchdiscover deletes a file with documents."""

from collections.abc import Collection, Iterator, Sequence

from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.observe import find_unsaved
from couchdiscover.move.plan import is_deleted
from couchdiscover.move.steps import DeleteFile


def delete_unused(work: Workplace, steps: Sequence[DeleteFile]) -> Iterator[DeleteFile]:
    """Deletes files that no request can use any more, and yields these steps. If a file could have
    documents of its own, it stays, and the journal says so."""
    observation = work.observation
    orphans = {step.copy for step in steps if is_deleted(observation, step.copy.file)}
    moved = {step.copy for step in steps} - orphans
    work.journal.kept.update(transfer.source for transfer in find_unsaved(work.readers, moved))
    work.journal.kept.update(_originals_among(work, orphans))
    for step in steps:
        copy, writer = step.copy, work.writer(step.copy.node)
        if copy in work.journal.kept:
            continue
        work.renew_lease()
        if copy in moved and copy.node in writer.shards(copy.file.database)[copy.file.range]:
            raise CouchFailure(f"the shard map of {copy.file.database} has changed")
        writer.delete_file(copy)
        yield step


def _originals_among(work: Workplace, orphans: Collection[Copy]) -> list[Copy]:
    """Returns the files of deleted databases that were there before this run.

    It deletes only copies that it has filled itself, and files that CouchDB has created again from
    these. Those have a new UUID.
    """
    infos = work.readers.ask_copies(orphans, NodeReader.file_info).complete()
    journal = work.journal
    return [
        copy
        for copy in orphans
        if copy not in journal.filled and infos[copy].uuid == journal.sources[copy]
    ]
