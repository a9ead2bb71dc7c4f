"""Stores the shard maps of many databases in little memory.

A cluster can have a hundred thousand shard maps, but most of them differ only in the database's
name, the revision, and the suffix (the creation time in the names of its files). We call the rest
the *layout*: the nodes of each range, any unfinished moves of copies, and whether the document has
losing revisions that could differ from the winner (``conflicting``) or are known to equal it
(``has_duplicates``). For example, if all databases have the same two ranges on the same three
nodes, there is one layout.

``ShardMaps`` stores each layout once, with a bitmap of the databases that use it. In that bitmap, a
database is a number, which the process-wide ``CATALOG`` assigns to each pair of name and suffix.
The catalog never shrinks, so a number keeps its meaning, even after its database is deleted.
A *file* is one range of one database, on whichever node. ``FileSet`` uses the same numbers.

Prefer ``where`` or ``groups`` to iterating, because they examine each layout only once.
"""

from array import array
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import repeat

from msgspec import Struct
from msgspec.structs import replace
from pyroaring import BitMap

from couchdiscover.couch.catalog import CATALOG
from couchdiscover.couch.file_sets import FileSet, names_of
from couchdiscover.couch.shards import ShardMap


class MapGroup(Struct, frozen=True):
    """The databases whose shard maps share one layout."""

    layout: ShardMap
    """A shard map with an empty name, suffix and revision."""
    numbers: BitMap
    """The databases, by their numbers in the ``CATALOG``."""


class ShardMaps(Mapping[str, ShardMap]):
    """Shard maps by database, sorted by name. Each access creates a new ``ShardMap`` object.

    The collection never changes once it is built, which is why its properties can be cached.
    """

    def __init__(self, maps: Iterable[ShardMap] = ()) -> None:
        """If several maps belong to the same database name, the last one wins."""
        self._numbers = BitMap()  # the databases that have a map here
        self._groups = list[MapGroup]()
        self._group_indexes = dict[Hashable, int]()  # each layout's position in `_groups`
        # These two arrays are indexed by the database's number in the catalog.
        self._group_of = array("I")  # a position in `_groups`
        self._revision_of = array("I")  # the catalog's number for the revision
        self.temporary: tuple[str, ...] = ()
        """The IDs of the maps that are left out, because they belong to no database."""
        for shard_map in maps:
            if shard_map.is_temporary:
                self.temporary += (shard_map.database,)
            else:
                self._put(shard_map)

    @classmethod
    def latest(cls, versions: Sequence["ShardMaps"]) -> "ShardMaps":
        """Merges several nodes' shard maps, keeping the revisions that CouchDB would prefer."""
        chosen = versions[0] if versions else cls()
        for other in versions[1:]:
            if other is not chosen:
                chosen = chosen.with_maps(other._winners_over(chosen))
        return chosen

    def with_maps(self, maps: Iterable[ShardMap]) -> "ShardMaps":
        """Returns a copy to which ``maps`` are added, replacing any maps of the same name."""
        result = ShardMaps()
        result._numbers = BitMap(self._numbers)
        result._groups = [MapGroup(group.layout, BitMap(group.numbers)) for group in self._groups]
        result._group_indexes = {**self._group_indexes}
        result._group_of, result._revision_of = self._group_of[:], self._revision_of[:]
        for shard_map in maps:
            result._put(shard_map)
        return result

    def differences(self, other: "ShardMaps") -> list[str]:
        """Returns the sorted databases whose shard maps could differ, or exist on one side only.

        For speed, we compare the numbers that the catalog has given to the revisions. The catalog
        only recognizes the revision that it saw last for a database, so after reading revisions A,
        B and A again, A has two numbers. The result can therefore include maps that are equal.
        """
        if other is self:
            return []
        own, theirs = self._revision_of, other._revision_of
        changed = (n for n in self._numbers & other._numbers if own[n] != theirs[n])
        # `^` gives the databases that only one side has.
        return names_of((self._numbers ^ other._numbers) | BitMap(changed))

    def _winners_over(self, other: "ShardMaps") -> Iterator[ShardMap]:
        """Yields the maps that ``other`` lacks, or has in a revision that loses against ours."""
        for number in self._numbers:
            if number in other._numbers and self._revision_of[number] == other._revision_of[number]:
                continue  # the same revision, so we need not build the map
            own = self._map(number)
            if own.database not in other or own.wins_over(other[own.database]):
                yield own

    def _put(self, shard_map: ShardMap) -> None:
        """Adds a shard map. Call it only while building a collection, before anyone reads it."""
        # Remove any map of the same name. It has another number if the database was re-created.
        for former in CATALOG.numbers(shard_map.database):
            if former in self._numbers:
                self._numbers.remove(former)
                self._groups[self._group_of[former]].numbers.remove(former)
        number = CATALOG.register(shard_map.database, shard_map.suffix)
        # Grow both arrays to the catalog's size. The zeros are never read, because only the entries
        # in `_numbers` count.
        if number >= len(self._group_of):
            missing = len(CATALOG) - len(self._group_of)
            self._group_of.extend(repeat(0, missing))
            self._revision_of.extend(repeat(0, missing))
        self._group_of[number] = index = self._group_index(shard_map)
        self._revision_of[number] = CATALOG.register_revision(number, shard_map.revision)
        self._groups[index].numbers.add(number)
        self._numbers.add(number)

    def _group_index(self, shard_map: ShardMap) -> int:
        """Returns the index of the group with this map's layout, creating the group if needed."""
        moving = shard_map.moving
        moves = None if moving is None else tuple(moving.items())
        # A new field of `ShardMap` must be added to this key, unless it is stored by database.
        flags = shard_map.conflicting, shard_map.has_duplicates, shard_map.has_newer_record
        key = (*shard_map.by_range.items(), flags, moves, *shard_map.earlier.items())
        index = self._group_indexes.setdefault(key, len(self._groups))
        if index == len(self._groups):  # the layout is new
            layout = replace(shard_map, database="", suffix="", revision="")
            self._groups.append(MapGroup(layout, BitMap()))
        return index

    def _number(self, database: str) -> int | None:
        for number in CATALOG.numbers(database):
            if number in self._numbers:
                return number
        return None

    def _map(self, number: int) -> ShardMap:
        layout = self._groups[self._group_of[number]].layout
        name, suffix = CATALOG.name(number), CATALOG.suffix(number)
        revision = CATALOG.revision(self._revision_of[number])
        return replace(layout, database=name, suffix=suffix, revision=revision)

    def __getitem__(self, database: str) -> ShardMap:
        number = self._number(database)
        if number is None:
            raise KeyError(database)
        return self._map(number)

    def __contains__(self, database: object) -> bool:
        return isinstance(database, str) and self._number(database) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(names_of(self._numbers))

    def __len__(self) -> int:
        return len(self._numbers)

    def __repr__(self) -> str:
        return f"ShardMaps({[*self.values()]})"

    @property
    def groups(self) -> list[MapGroup]:
        """The databases, grouped by layout. Do not modify the groups."""
        return [group for group in self._groups if group.numbers]

    @property
    def layouts(self) -> list[ShardMap]:
        """Each layout that is in use, once."""
        return [group.layout for group in self.groups]

    def split_by_layout(self, files: FileSet) -> Iterator[FileSet]:
        """Yields ``files`` in one set for each layout, omitting the files without a shard map."""
        if not files:
            return
        for group in self.groups:
            yield files.with_numbers(group.numbers)

    def where(self, is_wanted: Callable[[ShardMap], object]) -> list[str]:
        """Returns the sorted names of the databases whose layout satisfies ``is_wanted``."""
        wanted = (group.numbers for group in self.groups if is_wanted(group.layout))
        return names_of(BitMap.union(BitMap(), *wanted))

    def files_where(self, is_wanted: Callable[[Sequence[str]], object]) -> FileSet:
        """Returns the files of the ranges whose list of node names satisfies ``is_wanted``.

        Unlike in ``where``, the predicate sees one range at a time, and not the whole layout.
        """
        files = FileSet()
        for group in self.groups:
            ranges = (range_ for range_, names in group.layout.by_range.items() if is_wanted(names))
            files.update(FileSet.of_numbers(dict.fromkeys(ranges, group.numbers)))
        return files

    def unmapped(self, files: FileSet) -> list[str]:
        """Returns the sorted names of the databases of these files that have no shard map here."""
        return [name for name in self.other_files(files).databases if name not in self]

    def other_files(self, files: FileSet) -> FileSet:
        """Returns those files whose database has no shard map here, or one with another suffix."""
        return files.without_numbers(self._numbers)

    @cached_property
    def files(self) -> FileSet:
        """The files of all ranges, including ranges that list no node."""
        return self.files_where(lambda _: True)

    @cached_property
    def files_by_node(self) -> Mapping[str, FileSet]:
        """The files that each node should store, by node name."""
        found = dict[str, FileSet]()
        for group in self.groups:
            for range_, names in group.layout.by_range.items():
                files = FileSet.of_numbers({range_: group.numbers})
                for name in names:
                    found.setdefault(name, FileSet()).update(files)
        return found
