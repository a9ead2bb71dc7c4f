"""Starts *pushes*, CouchDB's internal replications, also to copies that no shard map lists.

For such a *fill*, the shard map briefly lists a made-up node name, the *placeholder*, and a
redirect makes the source send the placeholder's data to the target (``redirects.py``). While it is
listed, clients' requests need one more response, so we remove it as soon as the pushes have begun.

A push that has begun continues, because CouchDB resolves the redirect only once. But it ends after
2,500 changes, and a push that has to queue up is dropped once its placeholder is gone
(``Behaviour.DROPS_UNMAPPED_PUSHES``). So we raise that number while the pushes begin, and
``pushes.py`` starts those again that have ended or were dropped.
"""

from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from itertools import cycle

from couchdiscover.actions.batch_count import (
    raise_batch_count,
    restore_batch_count,
)
from couchdiscover.cluster.copy_states import Readings, Seqs
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.maps import edit_maps
from couchdiscover.commands.move.apply.redirects import redirect_placeholders
from couchdiscover.commands.move.internals import fill_placeholder, with_new_copies
from couchdiscover.commands.move.phases import without_old_copies
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, NewCopy, Transfer
from couchdiscover.couch.writer import NodeWriter

MOST_CHANGES, MOST_BYTES = 50_000, 100_000_000
"""About how much a push may send after one start. Only deleting its target stops a push, so after
Ctrl-C it can send this much more. Lower limits would need more starts, which edit shard maps."""

BEGIN_PAUSE = 0.1
"""The seconds between two checks whether the pushes have begun."""

POLLED_FILES = 5
"""How many targets such a check reads, once the first push has begun."""


def sync_shards(context: MoveContext, transfers: Collection[Transfer]) -> None:
    """Starts internal replication by sending ``_sync_shards`` for each database.

    Any node can start it for all copies, so the requests are spread over the nodes.
    """
    databases = {transfer.file.database for transfer in transfers}
    # `_sync_shards` also pushes to every placeholder, which would fail without a redirect. Even
    # with mapped targets there can be one. It raises the quorum while a range has four copies
    # (`internals.py`).
    redirect_placeholders(context, sorted(databases))
    node_for = dict(zip(databases, cycle(context.observation.available_names), strict=False))
    context.readers.ask_databases(node_for, lambda node, name: NodeWriter(node).sync_shards(name))


def start_fills(
    context: MoveContext, reached: Seqs, sources: Readings, seconds: float
) -> float | None:
    """Starts pushes to existing, unmapped targets.

    ``reached`` says how far each push has come, ``sources`` are recent readings, and the pushes get
    ``seconds`` to begin. Returns after how many seconds the first target has changed, or None if
    none has.
    """
    new_copies = {
        source.file: NewCopy(source.node, fill_placeholder(source.node, target.node))
        for source, target in reached
    }
    databases = sorted({file.database for file in new_copies})
    # If a volume fills up, `files.py` needs to know which pushes to stop and which maps to clean.
    context.journal.fills.running.update(reached)
    context.placeholder_databases = databases
    try:
        edit_maps(context, databases, partial(with_new_copies, new_copies=new_copies))
        with ExitStack() as restoring:
            for node, changes in _changes_to_allow(reached, sources).items():
                restoring.callback(_try_to_restore, context.writer(node))
                raise_batch_count(context.writer(node), changes)
            sizes = _file_sizes(context, [target for _, target in reached])
            sync_shards(context, reached)
            return _wait_until_begun(context, sizes, seconds)
    finally:
        # A node with a full volume cannot store a shard map. In that case, `files.py` frees space
        # first, and then removes the placeholders.
        if not context.found_full_volume:
            # This edit normally ends a move. No real target is listed yet, so it keeps all copies,
            # and removes only the placeholders.
            edit_maps(context, databases, without_old_copies)
            context.placeholder_databases = ()


def _try_to_restore(writer: NodeWriter) -> None:
    with suppress(CouchFailure):  # the next plan finds the value, and restores it
        restore_batch_count(writer)


def _changes_to_allow(reached: Seqs, sources: Readings) -> dict[str, int]:
    """Returns, by source node, how many changes each push may send. Its pushes share the limit."""
    needed, allowed = dict[str, int](), dict[str, int]()
    for (source, _), seq in reached.items():
        if source in sources and (info := sources[source].info):
            needed[source.node] = max(needed.get(source.node, 0), info.update_seq - seq)
            fitting = MOST_BYTES * (info.documents + info.deleted) // max(1, info.size)
            most = fitting if info.size > MOST_BYTES else MOST_CHANGES
            allowed[source.node] = min(allowed.get(source.node, MOST_CHANGES), most)
    return {node: min(needed[node], allowed[node]) for node in needed}


def _file_sizes(context: MoveContext, copies: Collection[Copy]) -> dict[Copy, int]:
    infos = context.readers.ask_copies(copies, NodeReader.file_info).or_raise()
    return {copy: info.file_size for copy, info in infos.items()}


def _wait_until_begun(
    context: MoveContext, sizes: Mapping[Copy, int], seconds: float
) -> float | None:
    """Waits at most ``seconds`` until all these files have changed.

    We write nothing to the files meanwhile, so only a push can have changed them. Returns after how
    many seconds the first one did, or None if none did.
    """
    clock, unchanged, first = context.clock, [*sizes], None
    # The rest of the time is for removing the placeholders.
    seconds = min(seconds, context.readers.pool.deadline.seconds_left / 2)
    began = clock.now()
    while unchanged and clock.now() < began + seconds:
        context.session.lock.confirm_if_due()
        # Reading hundreds of files again and again would slow the pushes down.
        polled = unchanged if first is None else unchanged[:POLLED_FILES]
        present = _file_sizes(context, polled)
        if changed := {copy for copy in polled if present[copy] != sizes[copy]}:
            first = clock.now() - began if first is None else first
            unchanged = [copy for copy in unchanged if copy not in changed]
        if len(changed) < len(polled):
            clock.sleep(BEGIN_PAUSE)
    return first
