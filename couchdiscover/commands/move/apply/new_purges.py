"""Fills a new copy again if a client purges in its range before the shard map lists it.

A purge removes only the revisions that it names, and an unmapped copy is always behind. Suppose
that it has revision 1 of a document, which a client then deletes and purges. The purge names
revision 2, so the copy keeps revision 1, but drops it from its views. That revision would come
back, and could win against a document that the client has created again. CouchDB 3.3 does not say
which documents were purged, so we trust no copy that has missed a purge.
See findings/couchdb-purge-of-an-old-revision-empties-views.sh.
"""

from collections.abc import Mapping

from couchdiscover.cluster.copy_states import Reading
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.files import delete_unmapped
from couchdiscover.commands.move.apply.redirects import stop_fills
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.shards import Transfer


def has_new_purges(source: Reading, known: int) -> bool:
    """Whether a client has purged since the source had ``known`` purges, which is 0 if unknown."""
    # A compaction can make the count fall back to 0.
    return source.counts.purges != known if known else source.has_had_purges


def require_no_purges(context: MoveContext, sources: Mapping[Transfer, Reading]) -> None:
    """Deletes a target whose source has had a new purge, and then raises CouchFailure."""
    fills = context.journal.fills
    for (source, target), reading in sources.items():
        if has_new_purges(reading, fills.single_source[target].purges):
            stop_fills(context.readers, fills.running)
            delete_unmapped(context, target)
            raise CouchFailure(f"{source.file.path} has had a purge, so its copy begins again")
