"""Compares all revisions of a range that has had purges, because its checkpoints prove nothing.

A purge that CouchDB sends again can remove a document from a copy, while the checkpoints still say
that the document has arrived there. ``holds.py`` ensures that some copy has kept it, but that can
be any copy of the range. So once the new copy is in the shard map, it first collects the documents
of all others, and then hands them out (docs/design/moves-design.md#a-database-has-had-purges).
"""

from collections.abc import Callable, Collection, Iterable

from couchdiscover.cluster.copy_states import checkpoint_name, purge_checkpoint_names
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.fills import States
from couchdiscover.commands.move.apply.holds import copies_around, hold_purges
from couchdiscover.commands.move.apply.outdated import for_each_page
from couchdiscover.commands.move.apply.pushes import push_to_mapped
from couchdiscover.commands.move.observe import read_states
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.reader import ChangedDocuments
from couchdiscover.couch.shards import Copy, FileInfo, Transfer

COMPARISONS = 5
"""How often we compare two copies before the step fails. One repair is normally enough, but a
running replication can write the checkpoint again that we have just deleted."""


def compare_from_start(context: MoveContext, targets: Collection[Copy]) -> None:
    """Gives these mapped new copies and their peers all of each other's purges and revisions.

    Raises CouchFailure or TimedOut.
    """
    hold_purges(context, targets)
    inbound = [
        Transfer(peer, target)
        for target in targets
        for peer in copies_around(context, target)
        if peer != target
    ]
    for transfers in (inbound, [Transfer(target, peer) for peer, target in inbound]):
        # Let every purge that can be repeated do its damage now. Afterwards, all copies remember
        # it, and will ignore it when the old copy sends it again after leaving the shard map.
        _delete_checkpoints(context, transfers, purge_checkpoint_names)
        _replicate_all(context, transfers)


def _replicate_all(context: MoveContext, transfers: Collection[Transfer]) -> None:
    for _ in range(COMPARISONS):
        states = read_states(context.readers, transfers)
        push_to_mapped(context, states)
        if not (transfers := _find_gaps(context, states)):
            return
        # Without this checkpoint, CouchDB starts from the beginning, too.
        _delete_checkpoints(context, transfers, lambda *files: [checkpoint_name(*files)])
    raise CouchFailure(f"the copies of {min(transfers).file.path} keep differing")


def _find_gaps(context: MoveContext, states: States) -> set[Transfer]:
    """Returns the transfers whose targets lack a revision that their sources had in ``states``."""
    gaps = set[Transfer]()

    def compare(transfer: Transfer, page: ChangedDocuments) -> bool:
        source, target = (context.writer(copy.node) for copy in transfer)
        goal = states[transfer].source.update_seq  # later writes can still be on their way
        due = {name: leaves for name, leaves in page.revisions.items() if page.seqs[name] <= goal}
        lacking = target.file_lacks(transfer.file, due)
        # A client could have purged these revisions since we have read the page.
        if lacking and lacking != source.file_lacks(transfer.file, lacking):
            gaps.add(transfer)
        return transfer not in gaps and page.last_seq < goal

    for_each_page(context, dict.fromkeys(states, 0), lambda transfer: transfer.source, compare)
    return gaps


def _delete_checkpoints(
    context: MoveContext,
    transfers: Collection[Transfer],
    names_of: Callable[[FileInfo, FileInfo], Iterable[str]],
) -> None:
    """Deletes checkpoints in the sources. ``names_of`` gets the source and the target."""
    for transfer in transfers:
        context.run_due_checks()
        source, target = (context.writer(copy.node) for copy in transfer)
        for name in names_of(source.file_info(transfer.file), target.file_info(transfer.file)):
            source.delete_in_file(transfer.file, name)
