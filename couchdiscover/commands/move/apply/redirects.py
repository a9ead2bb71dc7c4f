"""Gives every push to a placeholder a node at which it succeeds (see ``REDIRECTS``)."""

from collections.abc import Iterable, Mapping, Sequence

from couchdiscover.commands.move import internals
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.couch.answers import shard_map_of
from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter


def redirect_placeholders(context: MoveContext, databases: Sequence[str]) -> None:
    """Redirects the placeholders that the shard maps of these databases name now.

    A node forgets its redirects when it restarts. So call this before each ``_sync_shards``. Call
    it also before placeholders leave the maps, because others can have sent ``_sync_shards``.
    """
    redirects = dict[Copy, internals.Redirect]()
    for document in context.first_node.map_documents(databases).values():
        shard_map = shard_map_of(document)
        redirects |= internals.redirects_of(shard_map, context.observation.available_names)
    _set_redirects(context, redirects)


def stop_fills(context: MoveContext, transfers: Iterable[Transfer]) -> None:
    """Ends the pushes to these targets, which no shard map names: the sources push to themselves.
    Pass all transfers between the same two nodes whose pushes could still run."""
    redirects = {
        source: internals.Redirect(
            source.node, internals.fill_placeholder(source.node, target.node), source.node
        )
        for source, target in transfers
    }
    _set_redirects(context, redirects)


def _set_redirects(context: MoveContext, redirects: Mapping[Copy, internals.Redirect]) -> None:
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
    context.readers.ask(to_itself, lambda copy: copy.node, put_checkpoints).complete()
    distinct = dict.fromkeys(redirects.values())
    context.readers.ask(distinct, lambda redirect: redirect.node, put_redirect).complete()
