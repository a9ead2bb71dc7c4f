"""Decides what the purges that clients send during a move mean for its new copy.

A range has forgotten its old purges before a fill begins (``purges.py``). A new purge does no harm
while all copies remember it, which they do until 1,000 more have come. We allow half of that, and
then fill the copy again. That also spares us a fault of 3.5.2, which sends an unmapped file only
the first 500 purged revisions, again and again (``push_purges`` in src/mem3/src/mem3_rep.erl).

A range that has never had a purge gets no such allowance, because any compaction of 3.5.2 can drop
a file's oldest purge. Its second fill then begins with the blank purges, which are dropped first.
"""

from collections.abc import Mapping

from couchdiscover.cluster.copy_states import Reading
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.files import delete_unmapped
from couchdiscover.commands.move.apply.redirects import stop_fills
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.shards import DEFAULT_PURGE_LIMIT, Copy, Transfer
from couchdiscover.observe.readers import Readers


def has_too_many(readers: Readers, source: Copy, reading: Reading, start: int) -> bool:
    """Whether some copy of the source's range could have forgotten a purge that another remembers.

    ``start`` is the source's number of purges when the range last forgot them, or 0 if unknown.
    """
    new = reading.counts.purges - start
    if not start or not new:
        return not start and reading.has_had_purges
    limit = readers.of_node(source.node).purge_limit(source.file.database)
    return not 0 < new < min(limit, DEFAULT_PURGE_LIMIT) / 2  # a new file has the default limit


def require_few_purges(
    context: MoveContext, sources: Mapping[Transfer, Reading], *, is_stuck: bool = False
) -> None:
    """Deletes a target whose source has had too many purges, and then raises CouchFailure.

    If the fills are stuck, any new purge is too many, because one purge can name 500 revisions.
    """
    fills = context.journal.fills
    for (source, target), reading in sources.items():
        start = fills.single_source[target].purges
        could_be_cause = is_stuck and reading.counts.purges != start
        if could_be_cause or has_too_many(context.readers, source, reading, start):
            stop_fills(context.readers, fills.running)
            fills.forgotten.pop(fills.single_source[target].checked.source.uuid, None)
            delete_unmapped(context, target)
            raise CouchFailure(f"{source.file.path} has had purges, so its copy begins again")
