"""Makes CouchDB replicate a shard to a node that clients cannot see yet.

CouchDB only replicates a shard to the nodes in its shard map, but clients read from those same
nodes, so listing the new node would expose its empty copy. Instead, we list a made-up node name,
the *placeholder*, and use ``[mem3.redirects]`` on one existing copy, the *source*, to send its
traffic to the new node, the *target*. We call this a *fill*, and its two copies a *transfer*.

The range's other copies also replicate to the placeholder, and need a real receiver too
(``REDIRECTS`` in ``commands/move/internals.py`` says why). So they are redirected to the source,
which already has the file. For example, to fill couchdb-3 from couchdb-2, we redirect the
placeholder to couchdb-3 on couchdb-2, and to couchdb-2 on couchdb-0 and couchdb-1.

A second kind of placeholder only raises the quorum (``QUORUM_RANGE`` in ``internals.py``). The
copies of its range also need a real receiver, so each is redirected to the next one, in a ring.

This module sets the redirects, and ``commands/move/internals.py`` decides where each one points.
The redirects last until the node restarts.
"""

from collections.abc import Iterable, Mapping, Sequence

from couchdiscover.cluster.copy_states import checkpoint_name, purge_checkpoint_names
from couchdiscover.commands.move import internals
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.observe import read_maps
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.releases import Behaviour, is_known
from couchdiscover.couch.shards import Copy, FileInfo, ShardFile, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.copies.comparison import read_counts
from couchdiscover.observe.readers import Readers

RETRY_SECONDS = 6.0
"""The seconds within which CouchDB retries a failed replication, with a margin."""


def redirect_placeholders(context: MoveContext, databases: Sequence[str]) -> list[Copy]:
    """Sets the redirects for the placeholders that are currently in these databases' shard maps.

    A node forgets its redirects when it restarts, so call this before each ``_sync_shards``. Also
    call it before removing placeholders. Somebody else may have sent ``_sync_shards`` after such a
    restart, and older releases would go on retrying that replication even when the placeholder is
    gone.

    Returns the copies that now replicate to themselves (``delete_own_purge_checkpoints``).
    """
    redirects = dict[Copy, internals.Redirect]()
    for shard_map in read_maps(context.first_writer, databases).values():
        redirects |= internals.redirects_of(shard_map, context.observation.available_names)
    return [*_set_redirects(context.readers, redirects)]


def stop_fills(readers: Readers, transfers: Iterable[Transfer]) -> None:
    """Keeps CouchDB from continuing these fills after the pushes that are running now.

    Pass all transfers between the same two nodes that could still be running. They share one
    redirect, so all of them are stopped, but only those in ``transfers`` are prepared for it.
    """
    redirects = dict[Copy, internals.Redirect]()
    for source, target in transfers:
        name = internals.fill_placeholder(source.node, target.node)
        redirects[source] = internals.Redirect(node=source.node, placeholder=name, to=source.node)
    to_itself = _set_redirects(readers, redirects)
    if with_purges := [copy for copy, info in to_itself.items() if info.purge_seq]:
        readers.pool.runtime.clock.sleep(RETRY_SECONDS)
        delete_own_purge_checkpoints(readers, with_purges)


def delete_own_purge_checkpoints(readers: Readers, copies: Iterable[Copy]) -> None:
    """Deletes what a replication of a copy to itself has left, once that is over.

    The checkpoint would never advance, and so make the file remember all later purges.
    """

    def delete(reader: NodeReader, file: ShardFile) -> None:
        if (info := read_counts(reader, file).info) and info.purge_seq:
            NodeWriter(reader).delete_in_file(file, purge_checkpoint_names(info, info)[0])

    readers.ask_copies(copies, delete).or_raise()


def _set_redirects(
    readers: Readers, redirects: Mapping[Copy, internals.Redirect]
) -> dict[Copy, FileInfo]:
    """Sets these redirects in the nodes' memory. Returns the copies that replicate to themselves.

    A redirect to the node itself means that the replication should lead nowhere. We then delete the
    redirect, so that the replication fails. But a node that would retry it for ever
    (``Behaviour.RETRIES_PUSHES_TO_UNKNOWN_NODES``) really replicates to itself. That needs a
    checkpoint, without which CouchDB looks for the point at which the two files' histories diverge,
    and crashes (``compare_rev_epochs`` in src/mem3/src/mem3_rpc.erl).
    """
    nodes = readers.observation.nodes
    retrying = {
        node.name
        for node in nodes
        if node.has(Behaviour.RETRIES_PUSHES_TO_UNKNOWN_NODES) or not is_known(node.version)
    }

    def put_checkpoint(reader: NodeReader, file: ShardFile) -> FileInfo | None:
        if info := read_counts(reader, file).info:  # None if its database has been deleted
            checkpoint = {"seq": info.update_seq, "history": {}}
            NodeWriter(reader).put_in_file(file, checkpoint_name(info, info), checkpoint)
        return info

    def put_redirect(reader: NodeReader, redirect: internals.Redirect) -> None:
        writer, setting = NodeWriter(reader), (internals.REDIRECTS, redirect.placeholder)
        if redirect.to != redirect.node or redirect.node in retrying:
            writer.set_config(*setting, redirect.to, persist=False, is_secret=False)
        else:
            writer.delete_in_memory(*setting)

    to_itself = (copy for copy, each in redirects.items() if each.to == each.node in retrying)
    infos = readers.ask_copies(to_itself, put_checkpoint).or_raise()
    distinct = dict.fromkeys(redirects.values())
    readers.ask(distinct, lambda redirect: redirect.node, put_redirect).or_raise()
    return {copy: info for copy, info in infos.items() if info}
