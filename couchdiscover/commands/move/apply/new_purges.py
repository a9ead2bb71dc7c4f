"""Fills a new copy again if a client purges in its range before the shard map lists it.

A purge removes only the revisions that it names, and an unmapped copy is always behind. Suppose
that it has revision 1 of a document, which a client then deletes and purges. The purge names
revision 2, so the copy keeps revision 1, but drops it from its views. That revision would come
back, and could win against a document that the client has created again. CouchDB 3.3 does not say
which documents were purged, so we trust no copy that has missed a purge.
See ``Behaviour.EMPTY_PURGES_EMPTY_VIEWS``.
"""

from collections.abc import Mapping

from couchdiscover.cluster.copy_states import Reading
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.files import delete_unmapped, keep_deleted
from couchdiscover.commands.move.apply.redirects import stop_fills
from couchdiscover.commands.move.results import warn_of_purges
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.releases import Behaviour
from couchdiscover.couch.shards import Copy, Transfer


def lists_purges(context: MoveContext) -> bool:
    """Whether all nodes can say which purges they remember."""
    return all(node.has(Behaviour.LISTS_PURGES) for node in context.observation.nodes)


def has_new_purges(context: MoveContext, source: Copy, reading: Reading, known: int) -> bool:
    """Whether a client could have purged since the source had ``known`` purges (0 if unknown).

    Raises CouchFailure.
    """
    if not known:
        return reading.has_had_purges  # a compaction can make the count fall back to 0
    added = reading.counts.purges - known
    return added != 0 and not _are_blank(context, source, reading, added)


def _are_blank(context: MoveContext, source: Copy, reading: Reading, added: int) -> bool:
    """Whether the source's last ``added`` purges are known to name no revision.

    While the shard map lists a placeholder, each compaction by CouchDB 3.5.2 drops the oldest purge
    (``copy_purge_info`` in src/couch/src/couch_bt_engine_compactor.erl). That is one of our blank
    ones (``purges.py``), which the new copy then sends back, so that it is counted again.
    """
    if added < 0 or reading.info is None or not lists_purges(context):
        return False
    # The list silently leaves out copies that are unreachable or in maintenance mode.
    reader = context.readers.of_node(source.node)
    listed = reader.count_purges(source.file, partitioned=reading.info.is_partitioned)
    # The oldest purges are forgotten first, so a list with more than ``added`` has all new ones.
    return not listed.real and listed.blank > added and reader.up() == "ok"


def require_no_purges(context: MoveContext, sources: Mapping[Transfer, Reading]) -> None:
    """Deletes a target whose source has had a new purge, and then raises CouchFailure."""
    fills = context.journal.fills
    for (source, target), reading in sources.items():
        if has_new_purges(context, source, reading, fills.single_source[target].purges):
            context.warn(warn_of_purges([Transfer(source, target)]))
            discard_fill(context, Transfer(source, target))
            raise CouchFailure(f"{source.file.path} has had a purge, so its copy begins again")


def discard_fill(context: MoveContext, transfer: Transfer) -> None:
    """Deletes a target that no shard map lists, so that the next plan fills it from nothing."""
    fills = context.journal.fills
    stop_fills(context.readers, fills.running)
    delete_unmapped(context, transfer.target)
    if transfer in fills.running:
        keep_deleted(context, [transfer.target], set())
