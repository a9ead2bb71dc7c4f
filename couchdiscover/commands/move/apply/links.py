"""Replaces a target's outdated revisions (``outdated.py``) by their descendants.

Suppose that the target has revision 3, and its source has revision 1503, whose history begins at
504. We write revision 1503 to the target, with a history that made-up IDs continue from 503 down to
revision 3. CouchDB then knows revision 3 as an ancestor, and forgets it together with these IDs.

A purge of revision 3 would be simpler, but it spreads to all copies, and takes the document out of
their views (``Behaviour.EMPTY_PURGES_EMPTY_VIEWS``).
"""

from collections.abc import Iterator

from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.old_files import position
from couchdiscover.couch.answers import Document, Revisions
from couchdiscover.couch.failures import ignoring
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import ShardFile, Transfer

LONGEST_LINK = 1_000_000
"""The most IDs that we make up for one revision, because they must fit into a request."""


def replace_by_descendants(context: MoveContext, transfer: Transfer, outdated: Revisions) -> bool:
    """Returns whether the target has none of these revisions as a leaf afterwards.

    It keeps one if ``validate_doc_update`` refuses our write, or if an attachment has changed. We
    send no attachment, because CouchDB could give it another digest (``file_documents``).
    """
    if not outdated:
        return True
    source, target = (context.writer(copy.node) for copy in transfer)
    for document in _linked_descendants(source, transfer.file, outdated):
        context.run_due_checks()
        with ignoring(412):  # the target lacks an attachment
            target.put_revisions(transfer.file, [document])
    leaves = target.file_leaves(transfer.file, outdated)
    return not any({*leaves[name]} & {*outdated[name]} for name in leaves)


def _linked_descendants(
    source: NodeReader, file: ShardFile, outdated: Revisions
) -> Iterator[Document]:
    """Yields a leaf of the source for each outdated revision, with a history that reaches it.

    Nothing shows which of several branches a revision was on, but the leaves are the same anyway.
    """
    for name, leaves in source.file_leaves(file, outdated).items():
        unlinked = sorted(outdated[name], key=position)
        for leaf in sorted(leaves, key=position, reverse=True)[: len(unlinked)]:
            document, revision = source.file_document(file, name, leaf), unlinked.pop()
            history, digest = document["_revisions"], revision.partition("-")[2]
            gap = history["start"] - len(history["ids"]) - position(revision)
            if 0 <= gap <= LONGEST_LINK:
                history["ids"] += [digest[:8]] * gap + [digest]
                yield document
