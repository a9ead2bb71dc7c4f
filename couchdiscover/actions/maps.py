"""Repairs a node's shard maps: copies missing ones, and removes those of a killed move.

The functions raise CouchFailure if a request fails.
"""

from collections.abc import Iterable, Sequence

from couchdiscover.actions.batch_count import restore_batch_count
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.readers import Readers


def copy_shard_maps(
    readers: Readers, pod: str, sources: Iterable[str], databases: Sequence[str]
) -> None:
    """Copies to a pod the shard maps that replication from the pods ``sources`` has not brought."""
    writer = NodeWriter(readers.of_pod(pod))
    for source in sources:
        writer.copy_maps(readers.of_pod(source), databases)


def clear_fill_leftovers(writer: NodeWriter, temporary_maps: Sequence[str]) -> None:
    """Cleans up after a move that was killed while it began to fill copies."""
    restore_batch_count(writer)
    writer.delete_temporary_maps(temporary_maps)
