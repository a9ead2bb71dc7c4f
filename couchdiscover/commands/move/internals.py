"""The placeholders and constants of a move that depend on undocumented behaviour of CouchDB. Pure.

docs/design/moves-design.md lists all such behaviour, and the releases that were tested.
"""

import zlib
from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct

from couchdiscover.cluster.copy_states import checkpoint_name
from couchdiscover.couch.answers import LAST_SEQ, PURGES_CHECKPOINT, Document
from couchdiscover.couch.shards import (
    GHOST,
    Copy,
    FileInfo,
    NewCopies,
    NewCopy,
    ShardFile,
    ShardMap,
    overlap,
)

REDIRECTS = "mem3.redirects"
"""A section of the configuration. For a node name as its key, internal replication pushes to the
node in the value instead (src/mem3/src/mem3_sync.erl, ``maybe_redirect``). So a shard map can name
a placeholder, and CouchDB fills a file that no client uses.

``_sync_shards`` makes every copy push to the placeholders of its range. Before 3.5.1, a push that
fails is repeated every 5 s until it succeeds or the node restarts (``is_job_current``). So each of
these pushes gets a redirect. A push creates its file if the other node has none."""

QUORUM_RANGE = "ca58923f-ca58923f"
"""The hash (crc32) of ``_design/foo``. CouchDB counts the copies of its range to decide how many
answers any read or write needs (src/mem3/src/mem3.erl, ``n``)."""


class MapChange(Struct, frozen=True):
    """A shard map's new node names by range, and its entries for new copies."""

    by_range: dict[str, list[str]]
    moving: NewCopies | None = None


class Redirect(Struct, frozen=True):
    """The ``node`` pushes to the node ``to`` instead of the ``placeholder``."""

    node: str
    placeholder: str
    to: str


def _placeholder(kind: str, names: Iterable[str]) -> str:
    """A redirect counts for all files, so files share a placeholder only if they share nodes."""
    return f"{kind}{zlib.crc32(' '.join(names).encode())}{GHOST}"


def fill_placeholder(source: str, target: str) -> str:
    """Returns the name that a shard map has instead of the target's while a file is filled."""
    return _placeholder("fill", [source, target])


def _quorum_placeholder(owners: Iterable[str]) -> str:
    return _placeholder("quorum", sorted(owners))


def _needs_quorum_placeholder(range_: str, new_copies: NewCopies) -> bool:
    """A fill needs none: its placeholder never answers, so the majorities stay as they are."""
    has_new_copy = any(
        not (entry.target.endswith(GHOST) or entry.drops) for entry in new_copies.values()
    )
    return has_new_copy and range_ not in new_copies and overlap(range_, QUORUM_RANGE)


def with_new_copies(shard_map: ShardMap, new_copies: Mapping[ShardFile, NewCopy]) -> MapChange:
    """Returns a map that also names the targets of these ``NewCopy`` entries.

    With one copy more, one answer more is needed, so that no read misses what was written before.
    If ``QUORUM_RANGE`` gets no new copy, a placeholder is added to its range for this.
    """
    own = {
        file.range: entry
        for file, entry in new_copies.items()
        if file == shard_map.file(file.range)
    }
    by_range = {}
    for range_, names in shard_map.by_range.items():
        added = []
        if range_ in own:
            added = [own[range_].target]
        elif _needs_quorum_placeholder(range_, own):
            added = [_quorum_placeholder(names)]
        by_range[range_] = [*dict.fromkeys([*names, *added])]
    return MapChange(by_range, own)


def redirects_of(shard_map: ShardMap, running: Collection[str]) -> dict[Copy, Redirect]:
    """Returns the redirect for each copy whose range has a placeholder.

    The source of a fill pushes to its target, and the other copies push to the source. For the
    quorum's placeholder, each copy pushes to the next one. A single copy pushes to itself.
    """
    new_copies, redirects = shard_map.moving or {}, dict[Copy, Redirect]()
    for range_, names in shard_map.by_range.items():
        owners, entry = sorted(name for name in names if name in running), new_copies.get(range_)
        if _needs_quorum_placeholder(range_, new_copies):
            placeholder = _quorum_placeholder(names)
            to = dict(zip(owners, owners[1:] + owners[:1], strict=True))
        elif entry and entry.source in owners and entry.target.endswith(GHOST):
            placeholder = entry.target
            to = {name: entry.source for name in owners if name != entry.source}
            for name in running:
                if fill_placeholder(entry.source, name) == placeholder:
                    to[entry.source] = name
        else:
            continue
        for name, other in to.items():
            redirects[Copy(name, shard_map.file(range_))] = Redirect(name, placeholder, other)
    return redirects


def checkpoints_to_itself(copy: Copy, info: FileInfo) -> dict[str, Document]:
    """Returns, by id, the local documents with which a copy's push to itself ends at once.

    Without the first, this push fails (src/mem3/src/mem3_rpc.erl, ``compare_rev_epochs``). Without
    the second, it leaves a checkpoint that makes CouchDB remember all later purges.
    """
    return {
        checkpoint_name(info, info): {"seq": LAST_SEQ, "history": {}},
        f"{PURGES_CHECKPOINT}{info.uuid}-{info.uuid}": {
            "type": "internal_replication",
            "updated_on": 0,
            "purge_seq": LAST_SEQ,
            "source": copy.node,
            "target": copy.node,
            "range": [int(bound, 16) for bound in copy.file.range.split("-")],
        },
    }
