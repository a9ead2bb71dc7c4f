"""Lets a dry run suggest ``--copy-files``, for which it has to count the files' documents."""

from contextlib import suppress

from msgspec.structs import replace

from couchdiscover.commands.move.seeding import pays
from couchdiscover.commands.move.steps import CopyShard
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.file_format import TESTED_RELEASES
from couchdiscover.engine.session import Session

WORTH_SUGGESTING = 100_000
"""From how many documents on a dry run suggests ``--copy-files``. They take about two minutes."""

FILES_TO_COUNT, SMALLEST_TO_COUNT = 100, 100_000
"""A dry run counts the documents of at most this many files, with at least this many bytes."""


def suggest_copying(session: Session) -> None:
    """Adds a note to the summary of a dry run, if ``--copy-files`` would save much time."""
    history, observation = session.history, session.history.observation
    if session.settings.copy_files or history.summary is None or observation is None:
        return
    if any(node.release[:2] not in TESTED_RELEASES for node in observation.nodes):
        return
    moves = [step.move for step in history.planned if isinstance(step, CopyShard)]
    large = (move for move in moves if move.size >= SMALLEST_TO_COUNT)
    readers, documents = session.readers(observation), 0
    with suppress(CouchFailure):  # it is only a hint
        for move in sorted(large, key=lambda move: -move.size)[:FILES_TO_COUNT]:
            info = readers.of_node(move.source).file_info(move.file)
            documents += info.documents + info.deleted if pays(move.file, info) else 0
    if documents >= WORTH_SUGGESTING:
        note = (
            f"CouchDB would replicate at least {documents:,} small documents one by one. "
            "--copy-files is many times faster: see docs/how-to/moving-data.md#copy-files."
        )
        history.summary = replace(history.summary, notes=[*history.summary.notes, note])
