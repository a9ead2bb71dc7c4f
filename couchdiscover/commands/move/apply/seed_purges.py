"""Keeps a source's record of which purges a seeded file has, until the shard map lists that file.

A push first replicates purges, 500 at a time, and notes its progress in a *purge checkpoint* on the
source. Before each batch, CouchDB 3.5.2 deletes every such checkpoint whose ``target`` is outside
the shard map (``cleanup_purge_checkpoints`` in src/mem3/src/mem3_rep.erl). So if a source remembers
more than 500 purges, a push to an unmapped file can repeat its first batch for ever.

We therefore write the checkpoint with the source's own node as its ``target``. CouchDB replaces it
with each new purge, and then deletes it, so ``renew`` writes it again while we wait for a push. Its
number is always one that the copied file contained, or that CouchDB itself has recorded.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.journal import PurgesSent, TransferState
from couchdiscover.couch.answers import PURGES_CHECKPOINT, Document
from couchdiscover.couch.reader import path_of
from couchdiscover.couch.shards import Copy, FileInfo, Transfer
from couchdiscover.observe.copies.comparison import read_counts

OWN_CHECKPOINT = "couchdiscover"
"""The field that marks a purge checkpoint as ours."""


def begin(context: MoveContext, transfer: Transfer, before: FileInfo, copied: FileInfo) -> None:
    """Records that a seeded file has the purges that its source had ``before`` the seed."""
    if before.purge_seq:
        name = f"{PURGES_CHECKPOINT}{before.uuid}-{copied.uuid}"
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
    """Takes over a killed run's checkpoints, or deletes them if they are for other files.

    A checkpoint for a file that is gone would keep its source from ever forgetting a purge.
    """
    sent = context.journal.fills.purges_sent
    for transfer in (each for each, state in states.items() if state.source.counts.purges):
        (source, target), in_use = transfer, {record.name for record in sent.values()}
        for name, document in _checkpoints(context, source).items():
            if document.get(OWN_CHECKPOINT) and name not in in_use:
                existing = read_counts(context.readers.of_node(target.node), target.file).info
                if existing and name.endswith(existing.uuid):
                    sent[transfer] = PurgesSent(name, document["purge_seq"])
                else:
                    path = f"{path_of(source.file)}/{name}"
                    context.writer(source.node).delete_local_document(path)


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
