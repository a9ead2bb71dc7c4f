"""Creates the empty files into which CouchDB replicates the new copies of a move.

Internal replication cannot be relied on to create a file that no shard map lists
(``Behaviour.USES_UNMAPPED_FILES``). A plain ``PUT`` creates one, but without its database's
properties, so the file of a partitioned database would get wrong indexes.

A node does create the files that a new shard map lists for it, with the properties of the database
that the *file's* name belongs to (``Behaviour.MAPS_CREATE_FILES_OF_OTHER_DATABASES``). So we write
a *temporary map* that results in the same file name.

For example, a map with the ID ``orders.1799507303`` and no suffix makes a node create
``shards/00000000-ffffffff/orders.1799507303``, with the properties of ``orders``. Requests to
``orders`` never see that map, and no database can have a dot in its name.

``_all_dbs`` lists the map until we delete it. If we are killed first, the next move or ``run`` does
that (``ClearFillLeftovers``).
"""

from collections.abc import Collection, Iterable

from couchdiscover.actions.room import noticing_full_volume
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.maps import wait_for_maps
from couchdiscover.commands.move.observe import read_maps
from couchdiscover.commands.move.plan import is_deleted
from couchdiscover.couch.answers import Document
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.map_documents import edited_map_document
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.records import TEMPORARY_KEY
from couchdiscover.couch.shards import Copy, ShardFile, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.copies.comparison import read_counts


def create_targets(context: MoveContext, transfers: Collection[Transfer]) -> None:
    """Creates the targets' files unless they exist, and verifies their properties.

    Raises CouchFailure or VolumeFull.
    """
    readers = context.readers
    missing = _find_missing(context, (target for _, target in transfers))
    new = [transfer for transfer in transfers if transfer.target in missing]
    if not new:
        return
    sources = readers.ask_copies((source for source, _ in new), NodeReader.file_info).or_raise()
    props = {target: sources[source].props for source, target in new}

    def create(reader: NodeReader, copy: Copy) -> None:
        with noticing_full_volume(copy.node):
            NodeWriter(reader).create_file(copy.file)

    context.run_due_checks()
    plain = (copy for copy in props if not props[copy])
    readers.ask(plain, lambda copy: copy.node, create).or_raise()
    if with_props := [copy for copy in props if props[copy]]:
        _create_through_maps(context, with_props)
        for copy, info in readers.ask_copies(with_props, NodeReader.file_info).or_raise().items():
            if info.props != props[copy]:
                context.writer(copy.node).delete_file(copy)  # so that no retry fills it
                raise CouchFailure(f"the new copy of {copy.file.path} lacks its properties")


def refuse_deleted(context: MoveContext, files: Collection[ShardFile]) -> None:
    """Raises CouchFailure if a database was deleted, because a wait for it would never end."""
    maps = read_maps(context.first_writer, [file.database for file in files])
    for file in files:
        if is_deleted(maps, file):
            raise CouchFailure(f"{file.database} was deleted")


def _find_missing(context: MoveContext, copies: Iterable[Copy]) -> set[Copy]:
    readings = context.readers.ask_copies(copies, read_counts).or_raise()
    return {copy for copy, reading in readings.items() if reading.info is None}


def _create_through_maps(context: MoveContext, copies: Collection[Copy]) -> None:
    writer, documents = context.first_writer, _temporary_maps(copies)
    ids, missing = [document["_id"] for document in documents], {*copies}

    def find_without_files(_: Collection[str]) -> list[str]:
        nonlocal missing
        if missing := _find_missing(context, missing):
            refuse_deleted(context, [copy.file for copy in missing])
            if len(writer.map_documents(ids)) < len(ids):
                raise CouchFailure("another run has deleted a temporary shard map too early")
        return sorted({copy.node for copy in missing})

    try:
        writer.put_maps(documents)
        wait_for_maps(context, ids, find_without_files)
    finally:
        writer.delete_temporary_maps(ids)


def _temporary_maps(copies: Iterable[Copy]) -> list[Document]:
    """Returns one shard map for each database, which lists only these copies."""
    by_id = dict[str, dict[str, list[str]]]()
    for node, file in copies:
        by_id.setdefault(file.database + file.suffix, {}).setdefault(file.range, []).append(node)
    documents = (
        edited_map_document({"_id": name, "shard_suffix": [], TEMPORARY_KEY: True}, by_range)
        for name, by_range in by_id.items()
    )
    return [*filter(None, documents)]
