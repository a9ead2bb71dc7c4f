"""Makes CouchDB replicate a shard to a node that clients cannot see yet.

CouchDB only replicates a shard to the nodes in its shard map, but clients read from those same
nodes, so listing the new node would expose its empty copy. Instead, we list a made-up node name,
the *placeholder*, and use ``[mem3.redirects]`` on the source to send its traffic to the new node.

The range's other copies also replicate to the placeholder, and before CouchDB 3.5.1, a failed
replication is retried until it succeeds or the node restarts. So each of these copies gets a
redirect to a real node as well, as do the copies in a range whose placeholder only raises the
quorum. ``commands/move/internals.py`` decides where each redirect points.
"""

from collections.abc import Iterable, Mapping, Sequence

from couchdiscover.commands.move import internals
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.couch.answers import shard_map_of
from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter


def redirect_placeholders(context: MoveContext, databases: Sequence[str]) -> None:
    """Sets the redirects for the placeholders that are currently in these databases' shard maps.

    A node forgets its redirects when it restarts, so call this before each ``_sync_shards``. Also
    call it before removing placeholders, because somebody else may have sent ``_sync_shards``.
    """
    redirects = dict[Copy, internals.Redirect]()
    for document in context.first_node.map_documents(databases).values():
        shard_map = shard_map_of(document)
        redirects |= internals.redirects_of(shard_map, context.observation.available_names)
    _set_redirects(context, redirects)


def stop_fills(context: MoveContext, transfers: Iterable[Transfer]) -> None:
    """Stops the replication to these unmapped targets, by redirecting each source to itself.

    A redirect applies to all files that are filled between the same two nodes, but each file needs
    its own checkpoints in order to replicate to itself. So pass all transfers between those nodes
    that could still be running.
    """
    redirects = {
        source: internals.Redirect(
            source.node, internals.fill_placeholder(source.node, target.node), source.node
        )
        for source, target in transfers
    }
    _set_redirects(context, redirects)


def _set_redirects(context: MoveContext, redirects: Mapping[Copy, internals.Redirect]) -> None:
    """Sets these redirects in the nodes' memory.

    A copy that is redirected to itself first gets checkpoints that make this replication end at
    once, instead of failing.
    """

    def put_checkpoints(reader: NodeReader, copy: Copy) -> None:
        for name, document in internals.checkpoints_to_itself(
            copy, reader.file_info(copy.file)
        ).items():
            NodeWriter(reader).put_local_document(f"{path_of(copy.file)}/{name}", document)

    def put_redirect(reader: NodeReader, redirect: internals.Redirect) -> None:
        NodeWriter(reader).set_config(
            internals.REDIRECTS, redirect.placeholder, redirect.to, persist=False, is_secret=False
        )

    to_itself = [copy for copy, redirect in redirects.items() if redirect.to == redirect.node]
    context.readers.ask(to_itself, lambda copy: copy.node, put_checkpoints).or_raise()
    distinct = dict.fromkeys(redirects.values())
    context.readers.ask(distinct, lambda redirect: redirect.node, put_redirect).or_raise()
