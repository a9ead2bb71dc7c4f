"""Edits shard maps."""

from collections.abc import Callable, Collection, Sequence
from functools import partial

from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.internals import MapChange
from couchdiscover.commands.run.repair.apply.listeners import announce_edits, restart_peruser
from couchdiscover.couch.answers import CouchFailure, Document, shard_map_of, update_document
from couchdiscover.couch.shards import NodeNames, ShardMap
from couchdiscover.engine.verdicts import Wait
from couchdiscover.observe.missing_maps import RING_SECONDS

LEARN = "to use the new shard maps"

FindBehind = Callable[[Collection[str]], list[str]]
"""Asks the nodes with these names, and returns those that lack a change."""


def edit_maps(
    context: MoveContext, databases: Sequence[str], change: Callable[[ShardMap], MapChange]
) -> None:
    """Changes shard maps, and waits until all members use them. Raises CouchFailure."""
    context.renew_lease()
    documents = _changed_documents(context, databases, change)
    if not documents:
        return
    with_other_copies = filter(partial(_changes_copies, context), documents)
    with_peruser = announce_edits(context.readers, with_other_copies)
    # Nodes apply changes in their order. So a node that uses the last map uses all of them.
    *others, last = documents
    try:
        if others:
            context.first_node.put_maps(others)
            _wait_until_replicated(context, [document["_id"] for document in others])
        _put_and_wait_until_used(context, last)
    finally:  # also if an answer is lost, or if a member does not answer
        context.journal.maps.changed_at = context.clock.now()
    for name in with_peruser:  # the next observation can be hours away
        restart_peruser(context.writer(name))


def _changes_copies(context: MoveContext, document: Document) -> bool:
    """Whether an edit does more than to add or remove placeholders, which serve no user."""

    def copies_in(shard_map: ShardMap) -> dict[str, NodeNames]:
        by_range, available = shard_map.by_range.items(), context.observation.available_names
        return {range_: available.intersection(names) for range_, names in by_range}

    before = context.observation.maps.get(document["_id"])
    return before is None or copies_in(before) != copies_in(shard_map_of(document))


def edit_maps_without_waiting(
    context: MoveContext, databases: Sequence[str], change: Callable[[ShardMap], MapChange]
) -> None:
    """Only for the end of a run: a member with a full volume cannot store the new maps."""
    context.lease.confirm_if_due()
    if databases and (documents := _changed_documents(context, databases, change)):
        context.first_node.put_maps(documents)


def _changed_documents(
    context: MoveContext, databases: Sequence[str], change: Callable[[ShardMap], MapChange]
) -> list[Document]:
    for shard_map in context.map_edits.find_revived(context.readers):
        context.first_node.delete_map(shard_map.database, shard_map.revision)
        raise CouchFailure(f"{shard_map.database} was deleted")
    documents = list[Document]()
    for document in context.first_node.map_documents(databases).values():
        shard_map = shard_map_of(document)
        context.map_edits.add(shard_map)
        changed = change(shard_map)
        if updated := update_document(document, changed.by_range, changed.moving):
            documents.append(updated)
    return documents


def _wait_until_replicated(context: MoveContext, databases: Sequence[str]) -> None:
    readers, first = context.readers, context.observation.first_node.name

    def find_behind(names: Collection[str]) -> list[str]:
        answers = readers.ask_nodes({first, *names}, lambda node: node.map_versions(databases))
        versions = answers.complete()
        return [name for name in names if versions[name] != versions[first]]

    _wait_for_maps(context, databases, find_behind)


def _put_and_wait_until_used(context: MoveContext, document: Document) -> None:
    database = document["_id"]
    wanted = {range_: sorted(names) for range_, names in document["by_range"].items()}

    def find_behind(names: Collection[str]) -> list[str]:
        used = context.readers.ask_nodes(names, lambda node: node.shards(database)).complete()
        return [name for name in names if used[name] != wanted]

    _fill_shard_caches(context, database)
    context.first_node.put_maps([document])
    _wait_for_maps(context, [database], find_behind)


def _fill_shard_caches(context: MoveContext, database: str) -> None:
    """From now on, each node answers from its cache, which follows the order of the changes."""
    names = context.observation.available_names
    context.readers.ask_nodes(names, lambda node: node.shards(database)).complete()


def _wait_for_maps(context: MoveContext, databases: Sequence[str], find_behind: FindBehind) -> None:
    """Waits until no node is behind. A node that has caught up is not asked again."""
    behind = sorted(context.observation.available_names)
    copy_at = context.clock.now() + RING_SECONDS

    def poll() -> Wait | None:
        nonlocal behind, copy_at
        behind = find_behind(behind)
        if behind and context.clock.now() >= copy_at:
            for name in behind:
                context.writer(name).copy_maps(context.first_node, databases)
            copy_at = context.clock.now() + RING_SECONDS
        return context.pending(behind, LEARN, len(behind))

    context.wait(poll)
