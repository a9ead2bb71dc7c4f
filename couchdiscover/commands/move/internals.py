"""Computes the placeholders with which a move steers CouchDB's internal replication and quorum.

A *placeholder* is a made-up node name in a shard map. It never responds to a client's request, and
it solves two problems:

* Clients would read an empty copy if the shard map listed it, but CouchDB replicates only to listed
  nodes. So we list a *fill placeholder*, and redirect its replication to the new node.
* While a range has an extra copy, requests must wait for a larger majority, but CouchDB derives the
  quorum from ``QUORUM_RANGE`` alone. If that range gets no new copy itself, we add a *quorum
  placeholder* to it.

A move *fills* a file on a *target* node from the copy on a *source* node. An *entry* is the
``NewCopy`` that records this in the shard map, one per range. ``with_new_copies`` adds entries,
targets and placeholders to a map, and ``redirects_of`` returns the redirects that it then needs.

This module does no I/O. The undocumented behaviour on which moves rely is in ``couch/releases.py``.
"""

import zlib
from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.couch.answers import Document
from couchdiscover.couch.shards import (
    PLACEHOLDER_SUFFIX,
    Copy,
    NewCopies,
    NewCopy,
    ShardFile,
    ShardMap,
    overlap,
)

REDIRECTS = "mem3.redirects"
"""The section of CouchDB's configuration that redirects internal replication.

Each key is a node name, and whatever would be replicated to that node goes to the node in the value
instead (src/mem3/src/mem3_sync.erl, ``maybe_redirect``). So CouchDB can fill a file that no
client uses.

``_sync_shards`` makes *every* copy replicate to the placeholders of its range. Before 3.5.1, a
failed replication is retried every 5 s until it succeeds or the node restarts (``is_job_current``).
So every copy needs a redirect, and not only the source of the fill.
"""

QUORUM_RANGE = "ca58923f-ca58923f"
"""The hash (crc32) of ``_design/foo``, written as a range.

CouchDB derives the quorum of a whole database from the number of copies of the range that contains
this hash (src/mem3/src/mem3.erl). If only another range moved, CouchDB would count three copies,
and wait for just two of the moving range's four. A quorum placeholder raises the count to four, so
all three real copies of this range must respond meanwhile.
"""


class Redirect(Struct, frozen=True):
    """One entry in a node's ``REDIRECTS``."""

    node: str
    """The node in whose configuration the entry is set."""
    placeholder: str
    """The made-up name in the shard map."""
    to: str
    """The node that receives the replication instead."""


def _placeholder(kind: str, names: Iterable[str]) -> str:
    """Derives a placeholder's name from the nodes that are involved.

    A redirect applies to all files of a node, so files may only share a placeholder if they involve
    the same nodes.
    """
    return f"{kind}{zlib.crc32(' '.join(names).encode())}{PLACEHOLDER_SUFFIX}"


def fill_placeholder(source: str, target: str) -> str:
    """Returns the name that stands in for the target in the shard map while its file is filled."""
    return _placeholder("fill", [source, target])


def _quorum_placeholder(owners: Iterable[str]) -> str:
    return _placeholder("quorum", sorted(owners))


def _needs_quorum_placeholder(range_: str, new_copies: NewCopies) -> bool:
    """Whether this range sets the database's quorum, and only other ranges get an extra copy.

    An entry means an extra copy that responds to clients, except in two cases. In a fill, its
    target is only a placeholder. In a *drop*, which only removes a copy, its target already stores
    the range.
    """
    has_extra_copy = any(
        not (entry.target.endswith(PLACEHOLDER_SUFFIX) or entry.drops)
        for entry in new_copies.values()
    )
    return has_extra_copy and range_ not in new_copies and overlap(range_, QUORUM_RANGE)


def with_new_copies(shard_map: ShardMap, new_copies: Mapping[ShardFile, NewCopy]) -> ShardMap:
    """Returns a shard map that also lists the targets of these entries.

    The entries replace the map's earlier ``moving``, and those for other databases are ignored. The
    quorum range gets a quorum placeholder if it needs one. Unlike a map that was read, the result
    lists its placeholders in ``by_range``, because it is meant to be written.
    """
    moving = {
        file.range: entry
        for file, entry in new_copies.items()
        # A file name includes the database's creation time, so this also skips the entries of a
        # deleted database that had the same name.
        if file == shard_map.file(file.range)
    }
    by_range = {}
    for range_, names in shard_map.by_range.items():
        added = []
        if range_ in moving:
            added = [moving[range_].target]
        elif _needs_quorum_placeholder(range_, moving):
            added = [_quorum_placeholder(names)]
        by_range[range_] = tuple(dict.fromkeys([*names, *added]))
    return replace(shard_map, by_range=by_range, moving=moving)


def redirects_of(shard_map: ShardMap, running: Collection[str]) -> dict[Copy, Redirect]:
    """Returns the redirect that each copy needs because its range lists a placeholder.

    Every copy replicates to the placeholder, so each needs a real receiver. For a range on A, B and
    D:

    * With a fill placeholder for a move from D to C: D to C, which is the fill, and A and B to D.
      Only D sends to C, so the new file has a single source, which lets us replace outdated
      revisions in it (``apply/outdated.py``).
    * With a quorum placeholder, a ring: A to B, B to D, and D to A. That way each receiver already
      stores the range, so no stray file is created. A single copy replicates to itself.

    Only the nodes in ``running`` take part. If C is not among them, the result has no redirect for
    D. If D is not, it has none for the whole range.
    """
    new_copies, redirects = shard_map.moving or {}, dict[Copy, Redirect]()
    for range_, names in shard_map.by_range.items():
        owners, entry = sorted(name for name in names if name in running), new_copies.get(range_)
        if _needs_quorum_placeholder(range_, new_copies):
            # `by_range` omits placeholders, so this is the name that `with_new_copies` has derived.
            placeholder = _quorum_placeholder(names)
            receivers = dict(zip(owners, owners[1:] + owners[:1], strict=True))
        elif entry and entry.source in owners and entry.target.endswith(PLACEHOLDER_SUFFIX):
            placeholder = entry.target
            receivers = {name: entry.source for name in owners if name != entry.source}
            # The entry names only the placeholder, so we find the real target by its hash.
            for name in running:
                if fill_placeholder(entry.source, name) == placeholder:
                    receivers[entry.source] = name
        else:
            continue
        for name, receiver in receivers.items():
            redirects[Copy(name, shard_map.file(range_))] = Redirect(name, placeholder, receiver)
    return redirects


def purge_checkpoint(copy: Copy, seq: int) -> Document:
    """Returns a purge checkpoint that CouchDB respects while the shard map lists ``copy``."""
    return {
        "type": "internal_replication",
        "updated_on": 0,
        "purge_seq": seq,
        "source": copy.node,
        "target": copy.node,
        "range": [int(bound, 16) for bound in copy.file.range.split("-")],
    }
