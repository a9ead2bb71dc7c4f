"""Everything in a move that depends on undocumented behaviour of CouchDB. Pure.

This was tested with CouchDB 3.5.1 and 3.5.2. For a newer release, run the tests marked ``moves`` on
its real nodes.
"""

import zlib
from collections.abc import Mapping

from msgspec import Struct

from couchdiscover.couch.shards import (
    GHOST,
    NewCopies,
    NewCopy,
    ShardFile,
    ShardMap,
    Transfer,
    overlap,
)

OLDEST_FOR_MOVES = (3, 5, 1)
"""The oldest release whose copies can be moved. Older ones repeat a push to a node that does not
exist until they are restarted (src/mem3/src/mem3_sync.erl, ``is_job_current``)."""

REDIRECTS = "mem3.redirects"
"""A section of the configuration. For a node name as its key, internal replication pushes to the
node in the value instead (src/mem3/src/mem3_sync.erl, ``maybe_redirect``). So a shard map can name
a placeholder, and CouchDB fills a file that no client uses."""

INDEX_SECONDS = 65.0
"""Seconds after which CouchDB has begun to index the last changes of a copy, also of one that no
shard map names (src/ken/src/ken_server.erl)."""

QUORUM_RANGE = "ca58923f-ca58923f"
"""The hash (crc32) of ``_design/foo``. CouchDB counts the copies of its range to decide how many
answers any read or write needs (src/mem3/src/mem3.erl, ``n``)."""

QUORUM_PLACEHOLDER = f"quorum{GHOST}"


class MapChange(Struct, frozen=True):
    """A shard map's new node names by range, and its notes on new copies."""

    by_range: dict[str, list[str]]
    moving: NewCopies | None = None


def fill_placeholder(transfer: Transfer) -> str:
    """Returns the name that a shard map has instead of the target's while a file is filled."""
    pair = f"{transfer.source.node} {transfer.target.node}"
    return f"fill{zlib.crc32(pair.encode())}{GHOST}"


def with_new_copies(shard_map: ShardMap, notes: Mapping[ShardFile, NewCopy]) -> MapChange:
    """Returns a map that also names the targets of these notes.

    With one copy more, one answer more is needed, so that no read misses what was written before.
    If ``QUORUM_RANGE`` gets no new copy, a placeholder is added to its range for this.
    """
    own = {file.range: note for file, note in notes.items() if file == shard_map.file(file.range)}
    by_range = {}
    for range_, names in shard_map.by_range.items():
        added = []
        if range_ in own:
            added = [own[range_].target]
        elif overlap(range_, QUORUM_RANGE):
            added = [QUORUM_PLACEHOLDER]
        by_range[range_] = [*dict.fromkeys([*names, *added])]
    return MapChange(by_range, own)
