"""Records which purges a seeded file shares with the other copies, so that none is sent again.

A push first replicates purges, 500 at a time, and notes its progress in a *purge checkpoint* in the
file that has sent them. A seed needs such checkpoints on both sides.

**In the seeded file** (``inherit``), they protect documents. Without them, it would send all of its
purges to the other copies, which can have forgotten them during the seed, and would repeat them. A
document that a client has created again since, with the same revision, would then be lost.

**In the source**, they let the push end. Before each batch, CouchDB 3.5.2 deletes every checkpoint
whose ``target`` is outside the shard map (``cleanup_purge_checkpoints`` in
src/mem3/src/mem3_rep.erl). So if a source remembers more than 500 purges, the push repeats its
first batch until the target has changed and pushes back, which a seeded file may never do.

We therefore write the checkpoint with the source's own node as its ``target``. CouchDB replaces it
with each new purge, and then deletes it, so ``renew`` writes it again while we wait for a push. Its
number is always one that the copied file contained, or that CouchDB itself has recorded.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from msgspec.structs import replace

from couchdiscover.cluster.copy_states import Reading, purge_checkpoint_names, replicated_purges
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.journal import PurgesSent, TransferState
from couchdiscover.commands.move.old_files import unfinished_seed
from couchdiscover.couch.answers import Document
from couchdiscover.couch.reader import path_of
from couchdiscover.couch.shards import Copy, FileInfo, ShardFile, Transfer
from couchdiscover.engine.verdicts import Wait
from couchdiscover.observe.copies.comparison import read_copy, read_counts

OWN_CHECKPOINT = "couchdiscover"
"""The field that marks a purge checkpoint as ours."""

MANY_PURGES = 100
"""How many purges can fill a push's batch of 500 revisions, given that few name more than five."""

PUSH_BACK_SECONDS = 30.0
"""How long we wait for a changed file to push back, which it normally does after 5 s."""

NOTHING = {"_design/couchdiscover-nothing": [f"1-{'0' * 32}"]}
"""A revision that does not exist. A design document's ID is also valid with partitions."""


def inherit(context: MoveContext, target: Copy) -> None:
    """Records in a newly seeded file which of its purges each mapped copy has.

    Call this before the file changes, because CouchDB then pushes it to these copies. It does
    nothing for any other file.
    """
    reader = context.readers.of_node(target.node)
    note = unfinished_seed(reader, target.file)
    if note is None or (copied := read_copy(reader, target.file)).info is None:
        return
    original = Reading(replace(copied.info, uuid=note["source"]), copied.checkpoints)
    owners = context.observation.maps[target.file.database].by_range[target.file.range]
    for node, other in _files_on(context, owners, target.file).items():
        # The source has all of the file's purges. A peer has as many as the source had sent.
        is_source = other.uuid == note["source"]
        seq = copied.info.purge_seq if is_source else replicated_purges(original, other)
        for name in purge_checkpoint_names(copied.info, other):
            if seq and name not in copied.checkpoints:
                _write(context, target, PurgesSent(name, seq), node)


def begin(context: MoveContext, transfer: Transfer, before: FileInfo, copied: FileInfo) -> None:
    """Records that a seeded file has the purges that its source had ``before`` the seed."""
    if before.purge_seq:
        name, _ = purge_checkpoint_names(before, copied)
        context.journal.fills.purges_sent[transfer] = PurgesSent(name, before.purge_seq)
        renew(context, [transfer])


def renew(context: MoveContext, transfers: Iterable[Transfer]) -> None:
    """Writes the checkpoints of the seeded ones among these transfers, unless they are intact."""
    sent = context.journal.fills.purges_sent
    for transfer in sent.keys() & transfers:
        source, (name, seq) = transfer.source, sent[transfer]
        found = _checkpoints(context, source).get(name, {})
        if not found.get(OWN_CHECKPOINT):
            sent[transfer] = PurgesSent(name, max(seq, found.get("purge_seq", 0)))
            _write(context, source, sent[transfer], source.node)


def release(context: MoveContext, transfers: Iterable[Transfer]) -> None:
    """Makes our checkpoints name their real targets, once these are in the shard maps.

    Otherwise, such a checkpoint would stay for ever if its target left the shard map again.
    """
    sent = context.journal.fills.purges_sent
    for transfer in sent.keys() & transfers:
        name, seq = sent.pop(transfer)
        found = _checkpoints(context, transfer.source).get(name, {})
        if found.get(OWN_CHECKPOINT) or found.get("purge_seq", 0) < seq:
            _write(context, transfer.source, PurgesSent(name, seq), transfer.target.node)


def adopt_or_delete(context: MoveContext, states: Mapping[Transfer, TransferState]) -> None:
    """Takes over a killed run's checkpoints, or deletes them if their seeded files are gone.

    A checkpoint for a file that is gone would keep its source from ever forgetting a purge.
    """
    sent, nodes = context.journal.fills.purges_sent, context.observation.available_names
    for transfer in (each for each, state in states.items() if state.source.counts.purges):
        (source, target), in_use = transfer, {record.name for record in sent.values()}
        for name, document in _checkpoints(context, source).items():
            if document.get(OWN_CHECKPOINT) and name not in in_use:
                # One source can have seeded several targets, which need not be filled together.
                files = _files_on(context, nodes, source.file)
                holders = [node for node, info in files.items() if name.endswith(info.uuid)]
                if target.node in holders:
                    sent[transfer] = PurgesSent(name, document["purge_seq"])
                elif not holders:
                    path = f"{path_of(source.file)}/{name}"
                    context.writer(source.node).delete_local_document(path)


def ensure_checkpoints(context: MoveContext, states: Mapping[Transfer, TransferState]) -> None:
    """Gives the sources of these existing targets a checkpoint that lasts, if they need one.

    If a file has come from another source, or from an earlier move, we have no number of our own.
    We keep CouchDB's checkpoint if it is still there. Otherwise we change the file with a purge
    that removes nothing, so that it pushes back, fetches all purges, and leaves such a checkpoint.
    """
    goals = dict[Transfer, int]()
    for transfer, state in states.items():
        if state.source.counts.purges < MANY_PURGES or _lasting_seq(context, transfer):
            continue
        context.run_due_checks()
        name, _ = _names(context, transfer)
        if found := _checkpoints(context, transfer.source).get(name):
            context.journal.fills.purges_sent[transfer] = PurgesSent(name, found["purge_seq"])
            renew(context, [transfer])
        else:
            context.writer(transfer.target.node).purge(transfer.file, NOTHING)
            goals[transfer] = state.source.counts.purges
    until = context.clock.now() + PUSH_BACK_SECONDS

    def poll() -> Wait | None:
        for transfer, goal in [*goals.items()]:
            if _lasting_seq(context, transfer) >= goal:
                del goals[transfer]
        targets = (target.node for _, target in goals if context.clock.now() < until)
        return context.still_waiting_for(targets, "to fetch the purges", len(goals))

    if goals:
        context.wait(poll)  # or our own push could overwrite the checkpoint


def _lasting_seq(context: MoveContext, transfer: Transfer) -> int:
    """Returns the number in the transfer's checkpoint, or 0 without one that CouchDB will keep."""
    found = _checkpoints(context, transfer.source)
    records = (found[name] for name in _names(context, transfer) if name in found)
    lasting = (record for record in records if record.get("target") == transfer.source.node)
    return max((int(record["purge_seq"]) for record in lasting), default=0)


def _names(context: MoveContext, transfer: Transfer) -> tuple[str, str]:
    source, target = (context.readers.of_node(copy.node).file_info(copy.file) for copy in transfer)
    return purge_checkpoint_names(source, target)


def _files_on(context: MoveContext, nodes: Iterable[str], file: ShardFile) -> dict[str, FileInfo]:
    """Returns the existing copies of a file, by the names of those nodes that are available."""
    available = sorted(context.observation.available_names.intersection(nodes))
    infos = {node: read_counts(context.readers.of_node(node), file).info for node in available}
    return {node: info for node, info in infos.items() if info}


def _checkpoints(context: MoveContext, source: Copy) -> dict[str, Document]:
    return context.readers.of_node(source.node).purge_checkpoint_documents(source.file)


def _write(context: MoveContext, source: Copy, sent: PurgesSent, target: str) -> None:
    writer = context.writer(source.node)
    later_purges = writer.file_info(source.file).purge_seq - sent.seq
    # A push fails for good if it has to begin at a purge that the source has forgotten.
    if not 0 <= later_purges < writer.purge_limit(source.file.database):
        return
    document = {
        "type": "internal_replication",
        "updated_on": int(datetime.now(UTC).timestamp()),
        "purge_seq": sent.seq,
        "source": source.node,
        "target": target,
        "range": [int(bound, 16) for bound in source.file.range.split("-")],
        **({OWN_CHECKPOINT: True} if target == source.node else {}),
    }
    writer.put_local_document(f"{path_of(source.file)}/{sent.name}", document)
