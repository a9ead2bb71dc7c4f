"""Changes shard maps so that they name the nodes that have the files. Pure functions."""

from collections.abc import Collection, Iterable, Mapping
from itertools import permutations, starmap

from couchdiscover.cluster.copy_states import Readings
from couchdiscover.copies.comparison import Comparison
from couchdiscover.couch.shards import (
    Copy,
    FileInfo,
    ShardFile,
    ShardMap,
    Transfer,
    count_copies,
    range_size,
)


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
