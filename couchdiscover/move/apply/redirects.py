"""Gives every push to a placeholder a node at which it succeeds (see ``REDIRECTS``)."""

from collections.abc import Iterable, Mapping, Sequence

from couchdiscover.couch.answers import shard_map_of
from couchdiscover.couch.reader import NodeReader, path_of
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.move.apply.workplace import Workplace
from couchdiscover.move.internals import (
    REDIRECTS,
    Redirect,
    checkpoints_to_itself,
    fill_placeholder,
    redirects_of,
)


def redirect_placeholders(work: Workplace, databases: Sequence[str]) -> None:
    """Redirects the placeholders that the shard maps of these databases name now.

    A node forgets its redirects when it restarts. So call this before each ``_sync_shards``. Call
    it also before placeholders leave the maps, because others can have sent ``_sync_shards``.
    """
    redirects = dict[Copy, Redirect]()
    for document in work.first_node.map_documents(databases).values():
        redirects |= redirects_of(shard_map_of(document), work.observation.names)
    _set_redirects(work, redirects)


def stop_fills(work: Workplace, transfers: Iterable[Transfer]) -> None:
    """Ends the pushes to these targets, which no shard map names: the sources push to themselves.
    Pass all transfers between the same two nodes whose pushes could still run."""
    redirects = {
        source: Redirect(source.node, fill_placeholder(source.node, target.node), source.node)
        for source, target in transfers
    }
    _set_redirects(work, redirects)


def _set_redirects(work: Workplace, redirects: Mapping[Copy, Redirect]) -> None:
    def put_checkpoints(reader: NodeReader, copy: Copy) -> None:
        for name, document in checkpoints_to_itself(copy, reader.file_info(copy.file)).items():
            NodeWriter(reader).put_local_document(f"{path_of(copy.file)}/{name}", document)

    def put_redirect(reader: NodeReader, redirect: Redirect) -> None:
        NodeWriter(reader).set_config(
            REDIRECTS, redirect.placeholder, redirect.to, persist=False, is_secret=False
        )

    to_itself = [copy for copy, redirect in redirects.items() if redirect.to == redirect.node]
    work.readers.ask(to_itself, lambda copy: copy.node, put_checkpoints).complete()
    distinct = dict.fromkeys(redirects.values())
    work.readers.ask(distinct, lambda redirect: redirect.node, put_redirect).complete()
