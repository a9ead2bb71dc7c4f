"""Detects new copies that could validate writes with outdated ``validate_doc_update`` functions.

An open shard file caches the functions that it loaded at its first write. When they change, CouchDB
notifies only the copies in the shard map (src/fabric/src/fabric.erl, ``reset_validation_funs``).
When we move a shard to another node, the new copy stays out of the shard map until it has all
documents, so it would keep the old functions.

Only a new revision of a design document triggers another notification, and a move does not edit an
application's documents. So we only detect the case, and a warning tells the user to save the design
document again. The methods raise CouchFailure if a request fails.
"""

from collections.abc import Collection

from couchdiscover.commands.move.journal import Digest, digest
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy
from couchdiscover.observe.readers import Readers


class LoadedValidation:
    """Remembers which validation functions were current when this run created each new file."""

    def __init__(self) -> None:
        self._loaded = dict[Copy, Digest]()

    def remember(self, readers: Readers, copies: Collection[Copy]) -> None:
        """Records the functions that these copies will load. Call it before creating them."""
        self._loaded |= _read_functions(readers, copies)

    def pop_outdated_databases(self, readers: Readers, copies: Collection[Copy]) -> set[str]:
        """Forgets these copies, and returns the databases that could use outdated functions.

        That applies if the functions have changed since ``remember``. It also applies if a database
        has functions and its file predates this run, because we do not know what that file loaded.
        """
        present = _read_functions(readers, copies)
        # None means "no functions" on both sides. In `loaded`, it also stands for a file that we
        # did not create, which is therefore suspect exactly if the database has functions now.
        loaded = {copy: self._loaded.pop(copy, None) for copy in copies}
        return {copy.file.database for copy in copies if loaded[copy] != present.get(copy)}


def _read_functions(readers: Readers, copies: Collection[Copy]) -> dict[Copy, Digest]:
    """Returns a digest of each copy's validation functions, omitting copies that have none."""
    # The functions are read from the clustered database, so any one node will do for each.
    node_for = {copy.file.database: copy.node for copy in copies}
    found = readers.ask_databases(node_for, NodeReader.validation_functions)
    return {copy: digest(found[copy.file.database]) for copy in copies if found[copy.file.database]}
