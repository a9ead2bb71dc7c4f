"""Lets a dry run say where ``--copy-files`` would help, for which it has to read the files."""

from contextlib import suppress

from msgspec.structs import replace

from couchdiscover.commands.move.seeding import pays
from couchdiscover.commands.move.steps import CopyShard
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.file_format import TESTED_RELEASES
from couchdiscover.engine.session import Session
from couchdiscover.observe.copies.comparison import read_copy
from couchdiscover.output.listing import join_names

WORTH_SUGGESTING = 100_000
"""From how many documents on a dry run suggests ``--copy-files``. They take about two minutes."""

FILES_TO_COUNT, SMALLEST_TO_COUNT = 100, 100_000
"""A dry run counts the documents of at most this many files, with at least this many bytes."""


def comment_on_seeds(session: Session) -> None:
    """Adds a note to the summary of a dry run.

    Without ``--copy-files``, it suggests the option if that would save much time. With it, the note
    names the large files that would not be seeded because of their purges.
    """
    history, observation = session.history, session.history.observation
    if history.summary is None or observation is None:
        return
    if any(node.release[:2] not in TESTED_RELEASES for node in observation.nodes):
        return
    moves = [step.move for step in history.planned if isinstance(step, CopyShard)]
    large = (move for move in moves if move.size >= SMALLEST_TO_COUNT)
    readers, documents, with_purges = session.readers(observation), 0, set[str]()
    with suppress(CouchFailure):  # it is only a hint
        for move in sorted(large, key=lambda move: -move.size)[:FILES_TO_COUNT]:
            source = read_copy(readers.of_node(move.source), move.file)
            if source.info and pays(move.file, source.info):
                if source.has_had_purges:
                    with_purges.add(move.file.database)
                else:
                    documents += source.info.documents + source.info.deleted
    if session.settings.copy_files and with_purges:
        names = join_names(with_purges, shown=3)
        note = f"CouchDB would replicate the ranges that have had purges, not copy them: {names}."
    elif not session.settings.copy_files and documents >= WORTH_SUGGESTING:
        note = (
            f"CouchDB would replicate at least {documents:,} small documents one by one. "
            "--copy-files is many times faster: see docs/how-to/moving-data.md#copy-files."
        )
    else:
        return
    history.summary = replace(history.summary, notes=[*history.summary.notes, note])
