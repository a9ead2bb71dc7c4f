"""Edits shard maps, and waits until every available node actually uses the new maps.

A shard map is a document in ``_dbs``. To avoid conflicts, we edit it only on the *first node*, the
available one with the lowest name. The edit reaches the others through replication, and each node
routes requests by a cache that is updated later still. A move of shard copies must not continue
before that, or a node could keep writing to the old set of copies.

Nodes apply the changes of ``_dbs`` in order, which saves us from querying every cache for every
database. We write all maps except one, wait until they have replicated, and then write the last
map. A node that uses the last map therefore uses all of them.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial

from couchdiscover.actions.listeners import (
    record_pending_restart,
    restart_peruser,
)
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.journal import map_digest
from couchdiscover.commands.move.observe import find_revived
from couchdiscover.couch.answers import Document
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.map_documents import edited_map_document, shard_map_of, with_earlier_nodes
from couchdiscover.couch.shards import NodeNames, ShardMap
from couchdiscover.engine.verdicts import Wait
from couchdiscover.observe.missing_maps import RING_SECONDS

Edit = Callable[[ShardMap], ShardMap]
"""Returns a shard map with the ``by_range`` and ``moving`` that it should have."""

FindBehind = Callable[[Collection[str]], list[str]]
"""Queries the nodes with these names, and returns those that do not have a change yet."""


def edit_maps(context: MoveContext, databases: Sequence[str], change: Edit) -> None:
    """Applies ``change`` to these shard maps, and waits until all available nodes use the result.

    If the copies of the users database change, this also restarts ``couch_peruser``, which does not
    follow the shard map by itself. Raises CouchFailure.
    """
    context.run_due_checks()  # raises if another run could be moving data, or a shard is splitting
    documents = _prepare_edits(context, databases, change)
    if not documents:
        return
    # `couch_peruser` creates a database for each new user. If the users database is among these, we
    # first leave a note on the nodes that run it, so that a later run restarts it if we are killed.
    with_changed_copies = filter(partial(_changes_copies, context), documents)
    peruser_nodes = record_pending_restart(context.readers, with_changed_copies)
    # Nodes apply changes in order, so a node that uses the last map uses all of them.
    *others, last = documents
    try:
        if others:
            context.first_writer.put_maps(others)
            _wait_until_replicated(context, [document["_id"] for document in others])
        _put_and_wait_until_used(context, last)
    finally:
        # The planner waits from this time on for the requests that still use the old maps. The maps
        # may have changed even if a response was lost, or a node is unreachable.
        context.journal.maps.changed_at = context.clock.now()
    # The planner would also find the note, but its next look at the cluster can be hours away.
    for name in peruser_nodes:
        restart_peruser(context.writer(name))


def _changes_copies(context: MoveContext, document: Document) -> bool:
    """Whether an edit changes the real copies, instead of only adding or removing placeholders.

    A *placeholder* is a made-up node name that a move lists in a shard map, either to have its
    replication redirected to a new copy, or to raise the quorum (``internals.py``). For example,
    going from A B D to A B D plus a placeholder changes no real copy, while going to A B C D does.
    We compare only the available nodes, and a placeholder is never among them.
    """

    def copies_in(shard_map: ShardMap) -> dict[str, NodeNames]:
        by_range, available = shard_map.by_range.items(), context.observation.available_names
        return {range_: available.intersection(names) for range_, names in by_range}

    before = context.observation.maps.get(document["_id"])
    return before is None or copies_in(before) != copies_in(shard_map_of(document))


def edit_maps_without_waiting(context: MoveContext, databases: Sequence[str], change: Edit) -> None:
    """Edits shard maps without waiting for the other nodes, to clean up after a volume filled up.

    That node cannot store the new maps, so ``edit_maps`` would wait in vain. Nothing may rely on
    the edit afterwards, so use this only when the run is about to fail. It does not restart
    ``couch_peruser``, so ``change`` must leave the real copies as they are.
    """
    if databases and (documents := _prepare_edits(context, databases, change)):
        context.first_writer.put_maps(documents)


def _prepare_edits(context: MoveContext, databases: Sequence[str], change: Edit) -> list[Document]:
    """Returns the edited documents of the shard maps that change."""
    _fail_if_database_revived(context)
    documents = list[Document]()
    for document in context.first_writer.map_documents(databases).values():
        shard_map = shard_map_of(document)
        # Lets the next check recognize a deletion that conflicts with this edit.
        context.journal.maps.replaced.add(map_digest(shard_map))
        changed = change(shard_map)
        # `edited_map_document` returns None if nothing would change.
        if updated := edited_map_document(document, changed.by_range, changed.moving):
            documents.append(with_earlier_nodes(updated, shard_map))
    return documents


def _fail_if_database_revived(context: MoveContext) -> None:
    """If an earlier edit has revived a database, deletes it again and raises CouchFailure.

    If a client deletes a database on one node while we edit its shard map on another, the two
    revisions conflict, and CouchDB prefers the one that is not deleted. ``find_revived`` looks for
    such conflicts with the edits that this run has noted.
    """
    # One database is enough: the failure leads to a new plan, which deletes any others.
    for shard_map in find_revived(context.readers, context.journal.maps):
        context.first_writer.delete_map(shard_map.database, shard_map.revision)
        raise CouchFailure(f"{shard_map.database} was deleted")


def _wait_until_replicated(context: MoveContext, databases: Sequence[str]) -> None:
    readers, first = context.readers, context.observation.first_node.name

    def find_behind(names: Collection[str]) -> list[str]:
        answers = readers.ask_nodes({first, *names}, lambda node: node.map_versions(databases))
        versions = answers.or_raise()
        # The edits were written on the first node, so its versions are the ones to reach.
        return [name for name in names if versions[name] != versions[first]]

    wait_for_maps(context, databases, find_behind)


def _put_and_wait_until_used(context: MoveContext, document: Document) -> None:
    database = document["_id"]
    wanted = {range_: sorted(names) for range_, names in document["by_range"].items()}

    def find_behind(names: Collection[str]) -> list[str]:
        used = context.readers.ask_nodes(names, lambda node: node.shards(database)).or_raise()
        return [name for name in names if used[name] != wanted]

    # This makes every node load the shard map into its cache, from which `_shards` then responds.
    # The cache is updated in the order of the changes, so the new map shows up there only after all
    # earlier edits have been applied.
    find_behind(context.observation.available_names)
    context.first_writer.put_maps([document])
    wait_for_maps(context, [database], find_behind)


def wait_for_maps(context: MoveContext, databases: Sequence[str], find_behind: FindBehind) -> None:
    """Waits until no node is behind. A node that has caught up is not queried again.

    The replication of ``_dbs`` can get stuck, so every ``RING_SECONDS`` (20 s), we copy the maps
    directly to the nodes that are still behind.
    """
    behind = sorted(context.observation.available_names)
    copy_at = context.clock.now() + RING_SECONDS

    def poll() -> Wait | None:
        nonlocal behind, copy_at
        behind = find_behind(behind)
        if behind and context.clock.now() >= copy_at:
            for name in behind:
                context.writer(name).copy_maps(context.first_writer, databases)
            copy_at = context.clock.now() + RING_SECONDS
        return context.still_waiting_for(behind, "to use the new shard maps", left=len(behind))

    context.wait(poll)
