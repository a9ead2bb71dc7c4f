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

This module sets the redirects, and ``commands/move/internals.py`` decides where each one points. A
move removes neither the redirects, which last until the node restarts, nor the checkpoints that
``_set_redirects`` writes.
"""

from collections.abc import Iterable, Mapping, Sequence

from couchdiscover.commands.move import internals
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.observe import read_maps
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, Transfer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.copies.comparison import read_counts
from couchdiscover.observe.readers import Readers


def redirect_placeholders(context: MoveContext, databases: Sequence[str]) -> None:
    """Sets the redirects for the placeholders that are currently in these databases' shard maps.

    A node forgets its redirects when it restarts, so call this before each ``_sync_shards``. Also
    call it before removing placeholders. Somebody else may have sent ``_sync_shards`` after such a
    restart, and older releases would go on retrying that replication even when the placeholder is
    gone.
    """
    redirects = dict[Copy, internals.Redirect]()
    for shard_map in read_maps(context.first_writer, databases).values():
        redirects |= internals.redirects_of(shard_map, context.observation.available_names)
    _set_redirects(context.readers, redirects)


def stop_fills(readers: Readers, transfers: Iterable[Transfer]) -> None:
    """Stops these fills, by redirecting each source to itself instead of to its target.

    Deleting the redirect would make the replication fail, and older releases would keep retrying
    it. A replication to the source itself succeeds without copying anything, provided that the file
    has the checkpoints that ``_set_redirects`` writes.

    Pass all transfers between the same two nodes that could still be running. They share one
    redirect, so all of them are stopped, but only those in ``transfers`` get these checkpoints.
    """
    redirects = dict[Copy, internals.Redirect]()
    for source, target in transfers:
        name = internals.fill_placeholder(source.node, target.node)
        redirects[source] = internals.Redirect(node=source.node, placeholder=name, to=source.node)
    _set_redirects(readers, redirects)


def _set_redirects(readers: Readers, redirects: Mapping[Copy, internals.Redirect]) -> None:
    """Sets these redirects in the nodes' memory.

    A copy that is redirected to itself first gets checkpoints that say "nothing left to replicate",
    because that replication would crash otherwise (``checkpoints_to_itself``).
    """

    def put_checkpoints(reader: NodeReader, copy: Copy) -> None:
        info = read_counts(reader, copy.file).info  # None if its database has been deleted
        for name, document in internals.checkpoints_to_itself(copy, info).items() if info else ():
            NodeWriter(reader).put_in_file(copy.file, name, document)

    def put_redirect(reader: NodeReader, redirect: internals.Redirect) -> None:
        NodeWriter(reader).set_config(
            internals.REDIRECTS, redirect.placeholder, redirect.to, persist=False, is_secret=False
        )

    to_itself = [copy for copy, redirect in redirects.items() if redirect.to == redirect.node]
    readers.ask(to_itself, lambda copy: copy.node, put_checkpoints).or_raise()
    distinct = dict.fromkeys(redirects.values())
    readers.ask(distinct, lambda redirect: redirect.node, put_redirect).or_raise()
