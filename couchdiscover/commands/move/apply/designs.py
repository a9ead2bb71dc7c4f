"""Detects the changes of design documents that a new copy misses while it is outside the shard map.

When a design document changes, CouchDB notifies only the copies in the shard map. That matters in
two ways:

* **A new index is not built.** The indexer looks at an unmapped file only after a write to it
  (src/ken/src/ken_event_handler.erl). So ``copies.py`` writes to such a file, and waits again.
* **An old ``validate_doc_update`` stays in use,** because an open file caches the functions that it
  loaded at its first write (src/fabric/src/fabric.erl, ``reset_validation_funs``). Only a new
  revision of a design document triggers another notification, and a move does not edit an
  application's documents. So a warning tells the user to save the design document again.

The methods raise CouchFailure if a request fails.
"""

from collections.abc import Collection, Mapping, Sequence

from couchdiscover.commands.move.journal import Digest, digest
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


class KnownDesigns:
    """Remembers which design documents were current when this run created each new file."""

    def __init__(self) -> None:
        self._functions = dict[Copy, Digest]()
        self._indexes = dict[Copy, set[Digest]]()

    def remember(self, designs: DesignsByCopy) -> None:
        """Records what these copies will load. Call it before creating them."""
        for copy, documents in designs.items():
            self._functions[copy] = digest(validation_functions(copy.file.database, documents))
            self._indexes[copy] = {*map(_definition_of, filter(is_indexed, documents))}

    def take_unindexed(self, readers: Readers, designs: DesignsByCopy) -> list[Copy]:
        """Returns the copies that could lack one of these indexes, which the caller must build.

        Of a file that this run has not created, we only know which views CouchDB has opened in it.
        """
        unindexed = []
        for copy, documents in designs.items():
            indexed = [*filter(is_indexed, documents)]
            present = {*map(_definition_of, indexed)}
            if copy in self._indexes:
                is_complete = present <= self._indexes[copy]
            else:
                opened = readers.of_node(copy.node).opened_views(copy.file) if indexed else ()
                is_complete = all(each["_id"] in opened for each in indexed if each.get("views"))
            self._indexes[copy] = present
            unindexed += [] if is_complete else [copy]
        return unindexed

    def pop_outdated_databases(self, designs: DesignsByCopy) -> set[str]:
        """Forgets these copies, and returns the databases that could use outdated functions.

        That applies if the functions have changed since ``remember``. It also applies if a database
        has functions and its file predates this run, because we do not know what that file loaded.
        """
        outdated = set[str]()
        for copy, documents in designs.items():
            self._indexes.pop(copy, None)
            present = digest(validation_functions(copy.file.database, documents))
            if self._functions.pop(copy, digest([])) != present:
                outdated.add(copy.file.database)
        return outdated


def _definition_of(design: Document) -> Digest:
    """Returns a digest of the fields from which CouchDB builds a design document's indexes."""
    return digest([design.get(name) for name in (*INDEX_KINDS, "language", "options")])
