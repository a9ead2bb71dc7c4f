"""Detects the changes of design documents that a new copy misses while it is outside the shard map.

When a design document changes, CouchDB notifies only the copies in the shard map. That matters in
two ways:

* **A new index is not built.** The indexer looks at an unmapped file only after a write to it
  (src/ken/src/ken_event_handler.erl). So ``copies.py`` writes to such a file, and waits again.
* **An old ``validate_doc_update`` stays in use,** because an open file caches the functions that it
  loaded at its first write (src/fabric/src/fabric.erl, ``reset_validation_funs``). Only a new
  revision of a design document triggers another notification, and a move does not edit an
  application's documents. So such a copy begins again. We cannot know what a file from before this
  run has loaded, and filling it again could take hours, so it only causes a warning.

The functions raise CouchFailure if a request fails.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from couchdiscover.commands.move.journal import Digest, Fills, digest
from couchdiscover.couch.answers import Document
from couchdiscover.couch.reader import INDEX_KINDS, NodeReader, is_indexed, validation_functions
from couchdiscover.couch.shards import Copy
from couchdiscover.observe.readers import Readers

DesignsByCopy = Mapping[Copy, Sequence[Document]]


def read_designs_of(readers: Readers, copies: Collection[Copy]) -> DesignsByCopy:
    """Returns all design documents of each copy's database."""
    # They are read from the clustered database, so any one node will do for each.
    node_for = {copy.file.database: copy.node for copy in copies}
    found = readers.ask_databases(node_for, NodeReader.designs)
    return {copy: found[copy.file.database] for copy in copies}


def remember_designs(fills: Fills, designs: DesignsByCopy) -> None:
    """Records what these copies will load. Call it before creating them."""
    for copy, documents in designs.items():
        fills.functions[copy] = digest(validation_functions(copy.file.database, documents))
        fills.indexes[copy] = {*map(_definition_of, filter(is_indexed, documents))}


def take_unindexed(readers: Readers, fills: Fills, designs: DesignsByCopy) -> Iterator[Copy]:
    """Yields the copies that could lack one of these indexes, which the caller must build.

    Of a file that this run has not created, we only know which views CouchDB has opened in it.
    """
    for copy, documents in designs.items():
        indexed = [*filter(is_indexed, documents)]
        present = {*map(_definition_of, indexed)}
        if copy in fills.indexes:
            is_complete = present <= fills.indexes[copy]
        else:
            opened = readers.of_node(copy.node).opened_views(copy.file) if indexed else ()
            is_complete = all(each["_id"] in opened for each in indexed if each.get("views"))
        fills.indexes[copy] = present
        if not is_complete:
            yield copy


def find_outdated(fills: Fills, designs: DesignsByCopy) -> list[Copy]:
    """Returns the copies whose functions have changed since this run created them."""
    return [
        copy
        for copy, documents in designs.items()
        if copy in fills.functions
        if fills.functions[copy] != digest(validation_functions(copy.file.database, documents))
    ]


def pop_doubtful_databases(fills: Fills, designs: DesignsByCopy) -> set[str]:
    """Forgets these copies. Returns the databases with functions whose file predates this run."""
    doubtful = set[str]()
    for copy, documents in designs.items():
        fills.indexes.pop(copy, None)
        is_known = fills.functions.pop(copy, None) is not None
        if not is_known and validation_functions(copy.file.database, documents):
            doubtful.add(copy.file.database)
    return doubtful


def _definition_of(design: Document) -> Digest:
    """Returns a digest of the fields from which CouchDB builds a design document's indexes."""
    return digest([design.get(name) for name in (*INDEX_KINDS, "language", "options")])
