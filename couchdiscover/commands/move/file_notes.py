"""Adds the notes to a dry run for which it has to read the files that would move."""

from msgspec.structs import replace

from couchdiscover.commands.move.observe import move_readers
from couchdiscover.commands.move.seeding import pays
from couchdiscover.commands.move.steps import CopyShard
from couchdiscover.couch.releases import has_tested_files
from couchdiscover.engine.session import Session
from couchdiscover.net.workers import batches
from couchdiscover.observe.copies.comparison import read_copy
from couchdiscover.output.listing import join_names

WORTH_SUGGESTING = 100_000
"""From how many documents on a dry run suggests ``--copy-files``. They take about two minutes."""

SOURCES_AT_ONCE = 200
"""How many files are read together, which limits the memory for their checkpoints."""


def comment_on_files(session: Session) -> None:
    """Names the databases that would be compacted, and suggests ``--copy-files`` if that pays."""
    history, observation = session.history, session.history.observation
    if history.summary is None or observation is None:
        return
    sources = (step.move.transfer.source for step in history.planned if isinstance(step, CopyShard))
    documents, compacted, unread = 0, set[str](), set[str]()
    for batch in batches(sources, SOURCES_AT_ONCE):
        readings = move_readers(session, observation).ask_copies(batch, read_copy).values
        for copy in batch:
            if (reading := readings.get(copy)) is None:
                unread.add(copy.file.database)
            elif reading.has_had_purges:
                compacted.add(copy.file.database)
            elif reading.info and pays(copy.file, reading.info):
                documents += reading.info.documents + reading.info.deleted
    can_seed = all(has_tested_files(node.version) for node in observation.nodes)
    should_seed = can_seed and not session.settings.copy_files and documents >= WORTH_SUGGESTING
    notes = {
        "These databases have had purges, so their moving ranges are compacted first, and then "
        f"replicated by CouchDB: {join_names(compacted, shown=3)}.": compacted,
        f"Cannot tell whether these databases are compacted first: {join_names(unread)}.": unread,
        f"CouchDB would replicate at least {documents:,} small documents one by one. --copy-files "
        "is many times faster: see docs/how-to/moving-data.md#copy-files.": should_seed,
    }
    added = (note for note, applies in notes.items() if applies)
    history.summary = replace(history.summary, notes=[*history.summary.notes, *added])
