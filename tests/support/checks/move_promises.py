"""Checks that a command which moves shard copies has lost nothing. Part of ``promises.py``.

The simulator records each write that it has acknowledged to a client. For every database whose
shard map has changed, a client must still read each acknowledged document, local document,
deletion, purge and setting, unless that value was already wrong before the command. In addition, no
range may lose more copies than a warning has announced.
"""

from collections.abc import Iterator, Mapping
from functools import reduce

from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.couchdb.documents import merge
from couchdiscover_sandbox.couchdb.listings import SETTINGS, local_answers
from couchdiscover_sandbox.couchdb.volume import File, ShardMap

DROPPED = "Surplus copies are dropped"
"""Part of a warning that allows a range to shrink to one copy for each remaining node."""

UNREAD = "lose their copies"
"""Part of a warning that allows a range to lose its copies on the removed nodes."""


class BeforeMove:
    """A snapshot of one node's shard maps, taken before a command that could move data."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._maps = {shard_map.name: shard_map for shard_map in node.volume.maps()}
        self._copies = {name: self._count_copies(self._maps[name]) for name in self._maps}
        self._excused = {key: value for key, value, _ in self._find_wrong(self._maps)}

    def find_broken(self, text: str) -> Iterator[str]:
        """Yields a description of each loss. ``text`` is the command's output, with its
        warnings."""
        moved = {
            now.name: now
            for now in self._node.volume.maps()
            if (before := self._maps.get(now.name)) and before.suffix == now.suffix
            if before.by_range != now.by_range
        }
        for key, value, found in self._find_wrong(moved):
            if key not in self._excused or self._excused[key] is not value:
                yield f"{key[0]}/{key[2]} is {found}, but {value} was acknowledged"
        for name, now in moved.items():
            if self._count_copies(now) < self._count_announced(name, text):
                yield f"{name} has a range with fewer copies"

    def _count_announced(self, database: str, text: str) -> int:
        """Returns the number of copies that each range must still have."""
        members = {name: doc.winner for name, doc in self._node.membership.docs.items()}
        staying = {
            name
            for name, node in self._node.network.nodes.items()
            if node.running and name in members
            if not (members[name].deleted or members[name].body.get("decom"))
        }
        limits = [self._copies[database]]
        if DROPPED in text:
            limits.append(len(staying))
        if UNREAD in text:
            limits += (len(staying & {*names}) for names in self._maps[database].by_range.values())
        return min(limits)

    def _count_copies(self, shard_map: ShardMap) -> int:
        """Returns the smallest number of copies that a range has on running nodes.

        During a move, the shard map lists both the source and the target, which count as one copy.
        """
        running = {name for name, node in self._node.network.nodes.items() if node.running}
        is_moving = "couchdiscover" in self._node.dbs.docs[shard_map.name].winner.body
        return min(len(running & {*names}) for names in shard_map.by_range.values()) - is_moving

    def _find_wrong(
        self, maps: Mapping[str, ShardMap]
    ) -> Iterator[tuple[tuple[str, str, str], object, object]]:
        """Yields the key, the acknowledged value and the value read, wherever the two differ."""
        for key, value in self._node.network.acknowledged.items():
            database, suffix, name = key
            if database in maps and maps[database].suffix == suffix:
                for found in self._read(maps[database], name):
                    if _content(found) != _content(value):
                        yield key, value, found

    def _read(self, shard_map: ShardMap, name: str) -> list[object]:
        """Returns all values that a client could read for a document or a setting.

        CouchDB reads a setting from any one copy, so each copy's value is a possible answer.
        """
        nodes = self._node.network.nodes
        files = [
            nodes[holder].volume.shards.get(shard_map.path(range_), File())
            for range_ in (shard_map.by_range if name in SETTINGS else shard_map.ranges_of(name))
            for holder in shard_map.by_range[range_]
            if holder in nodes and nodes[holder].running
        ]
        if name in SETTINGS:
            return [file.settings.get(name, SETTINGS[name]) for file in files]
        if name.startswith("_local/"):
            return [*local_answers(files, name.partition("/")[2], len(files))]
        documents = [file.docs[name] for file in files if name in file.docs]
        winner = reduce(merge, documents).winner if documents else None
        return [None if winner is None or winner.deleted else winner.body]


def _content(value: object) -> object:
    if isinstance(value, Mapping):
        return {key: part for key, part in value.items() if key not in ("_id", "_rev")}
    return value
