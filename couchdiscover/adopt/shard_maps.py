"""Changes shard maps so that they name the nodes that have the files. Pure functions."""

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto
from itertools import permutations, starmap

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import Readings
from couchdiscover.copies.comparison import Comparison
from couchdiscover.couch.answers import Document, update_document
from couchdiscover.couch.shards import (
    Copy,
    FileInfo,
    ShardFile,
    ShardMap,
    Transfer,
    count_copies,
    range_size,
)


class MapCase(Enum):
    """What ``adopt`` does with the shard map of a database. The first case that applies counts."""

    UNREADABLE = auto()
    """A copy cannot be read, so it is unknown which nodes have the data. The map stays."""
    RANGE_LOST = auto()
    """A range has no copy. The map stays, because the missing volume could come back."""
    CORRECT = auto()
    """The map already names the nodes that have the files."""
    OUTDATED = auto()
    """The map must be written."""


class MapDecision(Struct, frozen=True):
    """``shard_map`` is the map that the database has afterwards. ``document`` is what must be
    written for that, and None unless the map is ``OUTDATED``."""

    case: MapCase
    shard_map: ShardMap
    document: Document | None = None


def decide_on_map(
    shard_map: ShardMap,
    document: Document,
    ranges: Mapping[str, tuple[str, ...]] | None,
    *,
    is_read: bool,
) -> MapDecision:
    """Decides on a shard map and its ``document`` in ``_dbs``. ``ranges`` is the result of
    ``new_ranges``. ``is_read`` says that all copies of the database could be read."""
    if not is_read:
        return MapDecision(MapCase.UNREADABLE, shard_map)
    if ranges is None:
        return MapDecision(MapCase.RANGE_LOST, shard_map)
    new_map = replace(shard_map, by_range=ranges)
    new_document = update_document(document, ranges)
    if new_document is None:
        return MapDecision(MapCase.CORRECT, new_map)
    return MapDecision(MapCase.OUTDATED, new_map, new_document)


def with_unmapped_ranges(shard_map: ShardMap, unmapped: Mapping[str, ShardMap]) -> ShardMap:
    """Adds the ranges that only unmapped files have. ``unmapped`` has their maps by database."""
    if shard_map.database not in unmapped:
        return shard_map
    unmapped_ranges = unmapped[shard_map.database].by_range
    return replace(shard_map, by_range={**unmapped_ranges, **shard_map.by_range})


def new_ranges(
    shard_map: ShardMap,
    new_names: Mapping[str, str],
    retired: Collection[str],
    available: Collection[str],
    copies: Mapping[Copy, FileInfo],
    lost: Collection[Copy] = (),
) -> dict[str, tuple[str, ...]] | None:
    """Returns the node names by range, None if a range has no copy.

    ``new_names`` has, for each name that a volume's node had, its present one. ``retired`` are
    names that no node uses any more. ``copies`` are all files of the database on the ``available``
    nodes. The map keeps the names of other nodes, because those volumes cannot be read. It also
    keeps nodes with ``lost`` copies, whose documents could have been on an earlier volume.

    A copy that never had a document does not count if another one had: CouchDB creates missing
    files. Files that the shard map does not name are only used if no mapped copy is left, since
    purged documents could come back from them.
    """
    served, found = dict[str, tuple[str, ...]](), dict[str, tuple[str, ...]]()
    for range_, owners in shard_map.by_range.items():
        file = shard_map.file(range_)
        existing = [name for name in available if Copy(name, file) in copies]
        filled = [name for name in existing if not copies[Copy(name, file)].blank]
        usable = filled or existing
        names = [
            name
            for name in (new_names.get(owner, owner) for owner in owners)
            if name in usable
            or Copy(name, file) in lost
            or (name not in available and name not in retired)
        ]
        if names:
            served[range_] = tuple(dict.fromkeys(names))
        elif usable:
            found[range_] = tuple(sorted(usable))
    for range_ in sorted(found, key=range_size):  # the parts of a split before the former whole
        if not count_copies(tuple(served), range_):
            served[range_] = found[range_]
    return served if count_copies(tuple(served)) else None


def find_older_copies(files: Iterable[ShardFile], readings: Readings) -> set[Copy]:
    """Returns copies of these files that lack changes of another one, which has everything that is
    in them. Moved data leaves such files behind, and purged documents could come back from them."""
    older = set()
    for file in files:
        owners = [copy for copy in readings if copy.file == file]
        behind = Comparison().judge(starmap(Transfer, permutations(owners, 2)), readings)
        older |= {
            target
            for source, target in behind
            if Transfer(target, source) not in behind
            and readings[source].counts != readings[target].counts
        }
    return older
