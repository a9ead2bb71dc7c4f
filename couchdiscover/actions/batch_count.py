"""Lets the internal replications that begin on a node send more changes in one go, for a moment.

A replication reads ``[mem3] sync_batch_count`` when it begins. After that many batches, it queues
up again, which a move's fill cannot do (``commands/move/apply/placeholders.py``).

The raised value is only in the node's memory, so a restart restores the user's. So can any run,
because we first note the user's value on the node. The note is never deleted, since another run
could be about to replace the value. Both functions raise CouchFailure.
"""

from couchdiscover.cluster.nodes import UNSET
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import BATCH_COUNT, as_set_by_user, replaced_batch_count

DEFAULT_BATCH_SIZE, DEFAULT_BATCH_COUNT = 500, 5
"""CouchDB's defaults (src/mem3/src/mem3_sync.erl)."""


def raise_batch_count(writer: NodeWriter, changes: int) -> None:
    """Lets a replication send about this many changes, unless the user allows that already."""
    usual = as_set_by_user(writer.config())["mem3"]

    def number(key: str, default: int) -> int:
        text = usual.get(key, "")
        return (int(text) if text.isdecimal() else 0) or default

    count = changes // number("sync_batch_size", DEFAULT_BATCH_SIZE) + 1
    if count > number(BATCH_COUNT, DEFAULT_BATCH_COUNT):
        writer.set_in_memory("couchdiscover", BATCH_COUNT, usual.get(BATCH_COUNT, UNSET))
        writer.set_in_memory("mem3", BATCH_COUNT, f"0{count}")


def restore_batch_count(writer: NodeWriter) -> None:
    """Puts the user's value back, if this run or a killed one has replaced it."""
    usual = replaced_batch_count(writer.config())
    if usual == UNSET:
        writer.delete_in_memory("mem3", BATCH_COUNT)
    elif usual is not None:
        writer.set_in_memory("mem3", BATCH_COUNT, usual)
