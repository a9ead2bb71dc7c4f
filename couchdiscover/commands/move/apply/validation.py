"""Notices new copies that could validate writes with outdated functions.

An open file keeps the ``validate_doc_update`` functions that it has loaded at its first write.
CouchDB announces a change only to the copies in the shard map (src/fabric/src/fabric.erl,
``reset_validation_funs``). Only a new revision of a design document repeats that, and a move does
not edit the documents of an application. The functions raise CouchFailure.
"""

from collections.abc import Collection

from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.journal import Digest, digest
from couchdiscover.commands.move.results import warn_of_cached_validation
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy


def remember_validation(context: MoveContext, copies: Collection[Copy]) -> None:
    """Remembers the functions that these copies will load. Their files do not exist yet."""
    context.journal.validation |= _read_functions(context, copies)


def check_validation(context: MoveContext, copies: Collection[Copy]) -> None:
    """Warns if the functions have changed since, or if a file is older than this run."""
    present, loaded = _read_functions(context, copies), context.journal.validation
    changed = {copy.file.database for copy in copies if loaded.pop(copy, None) != present.get(copy)}
    context.warn(warn_of_cached_validation(changed))


def _read_functions(context: MoveContext, copies: Collection[Copy]) -> dict[Copy, Digest]:
    """Leaves out the copies of databases without any."""
    node_for = {copy.file.database: copy.node for copy in copies}
    found = context.readers.ask_databases(node_for, NodeReader.validation_functions)
    return {copy: digest(found[copy.file.database]) for copy in copies if found[copy.file.database]}
