"""Notices new copies that could validate writes with outdated functions.

An open file keeps the ``validate_doc_update`` functions that it has loaded at its first write.
CouchDB announces a change only to the copies in the shard map (src/fabric/src/fabric.erl,
``reset_validation_funs``). Only a new revision of a design document repeats that, and a move does
not edit the documents of an application. The methods raise CouchFailure.
"""

from collections.abc import Collection

from couchdiscover.commands.move.journal import Digest, digest
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy
from couchdiscover.observe.readers import Readers


class LoadedValidation:
    """The validation functions from when this run created each new file."""

    def __init__(self) -> None:
        self._loaded = dict[Copy, Digest]()

    def remember(self, readers: Readers, copies: Collection[Copy]) -> None:
        """Remembers the functions that these copies will load. Their files do not exist yet."""
        self._loaded |= _read_functions(readers, copies)

    def take_changed(self, readers: Readers, copies: Collection[Copy]) -> set[str]:
        """Forgets these copies. Returns the databases whose functions have changed since, or that
        have functions and a file that is older than this run."""
        present = _read_functions(readers, copies)
        loaded = {copy: self._loaded.pop(copy, None) for copy in copies}
        return {copy.file.database for copy in copies if loaded[copy] != present.get(copy)}


def _read_functions(readers: Readers, copies: Collection[Copy]) -> dict[Copy, Digest]:
    """Leaves out the copies of databases without any."""
    node_for = {copy.file.database: copy.node for copy in copies}
    found = readers.ask_databases(node_for, NodeReader.validation_functions)
    return {copy: digest(found[copy.file.database]) for copy in copies if found[copy.file.database]}
