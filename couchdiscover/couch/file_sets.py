"""Sets of shard files, copies and transfers that stay small with a hundred thousand databases.

We constantly ask questions such as "which files should this node store, but does not?". With
ordinary sets, each node would need an object for every file. Instead, these sets store a compressed
bitmap of database numbers for each range, so that ``&``, ``|`` and ``-`` of two such sets take
microseconds. Iterating still creates an object for each item, so combine sets first and iterate
last.

The process-wide ``CATALOG`` assigns one *database number* to each pair of a name and a suffix, the
creation time in a file's name. A database that was deleted and created again thus has two numbers.

Start with ``FileSet``, on which the rest is built. ``FileGroup`` and ``group_by_answers`` classify
many files at once. ``CopySet`` holds *copies*, which are files on particular nodes, and
``TransferSet`` holds pairs of copies in which the target should receive the source's documents.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSet
from collections.abc import Set as AbstractSet
from typing import NamedTuple, TypeVar

from pyroaring import BitMap

from couchdiscover.couch.catalog import CATALOG
from couchdiscover.couch.shards import SHARD_PATH, Copy, ShardFile, Transfer

GroupAnswers = TypeVar("GroupAnswers")

_EMPTY = BitMap()
"""The empty bitmap, shared by all ranges without files. It must never be modified."""


def names_of(numbers: Iterable[int]) -> list[str]:
    """Returns the sorted names of the databases with these numbers, without repeats."""
    names = sorted(map(CATALOG.name, numbers))
    # Several numbers can share a name. After sorting, such repeats are neighbours.
    return [name for index, name in enumerate(names) if not index or name != names[index - 1]]


def file_of(number: int, range_: str) -> ShardFile:
    """Returns the shard file for this database number and range."""
    return ShardFile(CATALOG.name(number), range_, CATALOG.suffix(number))


class FileSet(MutableSet[ShardFile]):
    """A set of shard files, stored as one bitmap of database numbers for each range.

    A range is a text such as "00000000-7fffffff", or "" for a node-local database such as ``_dbs``.
    Do not modify a set from an observation (a reading of the cluster): other code shares it.
    """

    def __init__(self, files: Iterable[ShardFile] = ()) -> None:
        self._by_range: dict[str, BitMap] = {}
        self.update(files)

    @classmethod
    def of_numbers(cls, by_range: Mapping[str, BitMap]) -> "FileSet":
        """Builds a set from the database numbers of each range. The bitmaps are copied."""
        files = cls()
        files._by_range = {range_: BitMap(some) for range_, some in by_range.items() if some}
        return files

    @classmethod
    def of_paths(cls, paths: Iterable[str]) -> "FileSet":
        """Builds a set from a node-local ``_all_dbs``, twice as fast as adding each file."""
        by_range, unsharded = defaultdict[str, BitMap](BitMap), list[ShardFile]()
        for path in paths:
            if match := SHARD_PATH.fullmatch(path):
                range_, database, suffix = match.groups()
                by_range[range_].add(CATALOG.register(database, suffix))
            else:
                unsharded.append(ShardFile.of(path))
        return cls.of_numbers(by_range) | unsharded

    def numbers(self, range_: str) -> BitMap:
        """Returns the numbers of the databases with a file of this range. Do not modify them."""
        return self._by_range.get(range_, _EMPTY)

    def without_numbers(self, numbers: BitMap) -> "FileSet":
        """Returns the files of all databases except those with these numbers."""
        return FileSet.of_numbers({range_: own - numbers for range_, own in self._by_range.items()})

    def without_databases_of(self, other: "FileSet") -> "FileSet":
        """Returns the files of the databases that do not occur in ``other``, in any range.

        A database with the same name but another suffix counts as a different database.
        """
        return self.without_numbers(other.all_numbers)

    def with_numbers(self, numbers: BitMap) -> "FileSet":
        """Returns the files of the databases with these numbers."""
        return FileSet.of_numbers({range_: own & numbers for range_, own in self._by_range.items()})

    @property
    def ranges(self) -> list[str]:
        """The ranges with any file."""
        return [range_ for range_, numbers in self._by_range.items() if numbers]

    @property
    def all_numbers(self) -> BitMap:
        """The numbers of the databases with any file."""
        return BitMap.union(_EMPTY, *self._by_range.values())

    @property
    def databases(self) -> list[str]:
        """The sorted names of the databases with any file."""
        return names_of(self.all_numbers)

    @property
    def sharded(self) -> "FileSet":
        """The files that have a range, which excludes node-local databases such as ``_dbs``."""
        return FileSet.of_numbers({range_: own for range_, own in self._by_range.items() if range_})

    def of_database(self, name: str) -> list[ShardFile]:
        """Returns the sorted files of the databases with this name, whatever their suffix."""
        return sorted(
            ShardFile(name, range_, CATALOG.suffix(number))
            for number in CATALOG.numbers(name)
            for range_, numbers in self._by_range.items()
            if number in numbers
        )

    def in_order(self) -> Iterator[ShardFile]:
        """Yields the files in sorted order, creating the objects for one database at a time."""
        for name in self.databases:
            yield from self.of_database(name)

    def __contains__(self, file: object) -> bool:
        if not isinstance(file, ShardFile):
            return False
        number = CATALOG.find(file.database, file.suffix)
        return number is not None and number in self.numbers(file.range)

    def __iter__(self) -> Iterator[ShardFile]:
        for range_, numbers in self._by_range.items():
            for number in numbers:
                yield file_of(number, range_)

    def __len__(self) -> int:
        return sum(map(len, self._by_range.values()))

    def __repr__(self) -> str:
        return f"FileSet({sorted(self)})"

    def add(self, value: ShardFile) -> None:
        """Adds a file."""
        self._writable_numbers(value.range).add(CATALOG.register(value.database, value.suffix))

    def discard(self, value: ShardFile) -> None:
        """Removes a file if the set has it."""
        if value in self:
            number = CATALOG.register(value.database, value.suffix)
            self._writable_numbers(value.range).discard(number)

    def update(self, files: Iterable[ShardFile]) -> None:
        """Adds files."""
        if type(files) is FileSet:  # `isinstance` is slow for an abstract base class
            for range_, numbers in files._by_range.items():
                self._writable_numbers(range_).update(numbers)
        else:
            for file in files:
                self.add(file)

    def _writable_numbers(self, range_: str) -> BitMap:
        if range_ not in self._by_range:
            self._by_range[range_] = BitMap()
        return self._by_range[range_]

    def union(self, *others: Iterable[ShardFile]) -> "FileSet":
        """Returns the files that are in this set or in any of the ``others``."""
        files = FileSet(self)
        for other in others:
            files.update(other)
        return files

    def difference(self, *others: Iterable[ShardFile]) -> "FileSet":
        """Returns the files of this set that are in none of the ``others``."""
        unwanted = _as_set(others[0]) if len(others) == 1 else FileSet().union(*others)
        return FileSet.of_numbers(
            {range_: own - unwanted.numbers(range_) for range_, own in self._by_range.items()}
        )

    def __and__(self, other: Iterable[ShardFile]) -> "FileSet":
        wanted = _as_set(other)
        return FileSet.of_numbers(
            {range_: own & wanted.numbers(range_) for range_, own in self._by_range.items()}
        )

    def __or__(self, other: Iterable[ShardFile]) -> "FileSet":  # type: ignore[override]
        return self.union(other)

    def __sub__(self, other: Iterable[ShardFile]) -> "FileSet":
        return self.difference(other)


def _as_set(files: Iterable[ShardFile]) -> FileSet:
    """Like ``FileSet(files)``, but does not copy what is such a set already."""
    return files if type(files) is FileSet else FileSet(files)


class FileGroup:
    """Files of one range that are tested all at once, with one representative standing in for all.

    The tests ``is_in`` and ``is_true`` *shrink the group*: each returns the result for the
    representative, ``file``, and drops the files with a different result. The files that remain
    have therefore had the same result in every test so far. See ``group_by_answers``.
    """

    def __init__(self, numbers: BitMap, range_: str) -> None:
        self._numbers, self._representative = numbers, numbers.min()
        self.file = file_of(self._representative, range_)

    @classmethod
    def of(cls, file: ShardFile) -> "FileGroup":
        """Returns a group that contains only this file."""
        return cls(BitMap([CATALOG.register(file.database, file.suffix)]), file.range)

    @property
    def files(self) -> FileSet:
        """The files that no test has dropped from the group."""
        return FileSet.of_numbers({self.file.range: self._numbers})

    def is_in(self, files: FileSet, range_: str | None = None) -> bool:
        """Tests whether ``files`` contains the representative, and shrinks the group.

        With ``range_``, it looks for that range of the same database instead.
        """
        return self._narrow_by(files.numbers(self.file.range if range_ is None else range_))

    def is_true(self, predicate: Callable[[ShardFile], object]) -> bool:
        """Tests any predicate, and shrinks the group. Slow, because it is called for each file."""
        range_ = self.file.range
        return self._narrow_by(BitMap(n for n in self._numbers if predicate(file_of(n, range_))))

    def _narrow_by(self, numbers: BitMap) -> bool:
        # Keep only the files on the same side of `numbers` as the representative.
        answer = self._representative in numbers
        self._numbers = (self._numbers & numbers) if answer else (self._numbers - numbers)
        return answer


def group_by_answers(
    files: FileSet, ask: Callable[[FileGroup], GroupAnswers]
) -> Iterator[tuple[GroupAnswers, FileSet]]:
    """Evaluates ``ask`` once for each group of files that pass the same tests, not for each file.

    ``ask`` must learn about a file through the tests of ``FileGroup``, so that its result holds for
    all files that remain in the group. We yield that result with those files, and repeat with the
    dropped files. For example, if ``ask`` only tests whether a node stores the file, it runs at
    most twice for each range, however many databases there are.
    """
    for range_ in files.ranges:
        untested = files.numbers(range_)
        while untested:
            group = FileGroup(untested, range_)
            answers = ask(group)  # shrinks the group, so it must come first
            with_same_answers = group.files
            yield answers, with_same_answers
            untested = untested - with_same_answers.numbers(range_)


class FrozenFileSet(AbstractSet[ShardFile]):
    """An immutable set of shard files that iterates in sorted order.

    It is meant for steps, the planned changes to the cluster. Steps must be hashable, and they must
    be small because a run keeps all of them. Equality comes from ``AbstractSet``.
    """

    def __init__(self, files: Iterable[ShardFile]) -> None:
        self._files = FileSet(files)
        self._hash_value = hash(frozenset(self._files))

    def __contains__(self, file: object) -> bool:
        return file in self._files

    def __iter__(self) -> Iterator[ShardFile]:
        return self._files.in_order()

    def __len__(self) -> int:
        return len(self._files)

    def __hash__(self) -> int:
        return self._hash_value

    def __repr__(self) -> str:
        return f"FrozenFileSet({[*self]})"


class CopySet(MutableSet[Copy]):
    """A set of shard copies, stored as one ``FileSet`` for each node."""

    def __init__(self, copies: Iterable[Copy] = ()) -> None:
        self._by_node: dict[str, FileSet] = {}
        self.update(copies)

    @classmethod
    def on_node(cls, node: str, files: Iterable[ShardFile]) -> "CopySet":
        """Returns the copies of these files on a node."""
        copies = cls()
        copies.add_files(node, files)
        return copies

    def on(self, node: str) -> FileSet:
        """Returns the files of the copies on a node. Do not modify them."""
        return self._by_node[node] if node in self._by_node else FileSet()

    @property
    def nodes(self) -> list[str]:
        """The sorted names of the nodes with any copy."""
        return sorted(node for node, files in self._by_node.items() if files)

    @property
    def files(self) -> FileSet:
        """The files of the copies on all nodes."""
        return FileSet().union(*self._by_node.values())

    def in_order(self) -> Iterator[Copy]:
        """Yields the copies sorted by file and then by node, without creating them all at once."""
        nodes = self.nodes
        copies = (Copy(node, file) for file in self.files.in_order() for node in nodes)
        return (copy for copy in copies if copy in self)

    def __contains__(self, copy: object) -> bool:
        return isinstance(copy, Copy) and copy.file in self._by_node.get(copy.node, ())

    def __iter__(self) -> Iterator[Copy]:
        return (Copy(node, file) for node, files in self._by_node.items() for file in files)

    def __len__(self) -> int:
        return sum(map(len, self._by_node.values()))

    def __repr__(self) -> str:
        return f"CopySet({sorted(self)})"

    def add(self, value: Copy) -> None:
        """Adds a copy."""
        self.add_files(value.node, [value.file])

    def add_files(self, node: str, files: Iterable[ShardFile]) -> None:
        """Adds the copies of these files on a node."""
        if node not in self._by_node:
            self._by_node[node] = FileSet()
        self._by_node[node].update(files)

    def discard(self, value: Copy) -> None:
        """Removes a copy if the set has it."""
        self.on(value.node).discard(value.file)

    def update(self, copies: Iterable[Copy]) -> None:
        """Adds copies."""
        if type(copies) is CopySet:
            for node, files in copies._by_node.items():
                self.add_files(node, files)
        else:
            for copy in copies:
                self.add(copy)

    def __or__(self, other: Iterable[Copy]) -> "CopySet":  # type: ignore[override]
        copies = CopySet(self)
        copies.update(other)
        return copies

    def __and__(self, other: Iterable[Copy]) -> "CopySet":
        return self - (self - other)

    def __sub__(self, other: Iterable[Copy]) -> "CopySet":
        unwanted, copies = other if type(other) is CopySet else CopySet(other), CopySet()
        copies._by_node = {node: own - unwanted.on(node) for node, own in self._by_node.items()}
        return copies


class _Route(NamedTuple):
    """The part of a transfer that is the same for many databases.

    The target's range is not part of it, because the target file carries that range. The two ranges
    are equal unless one of the copies was split: a source with 00000000-7fffffff can then have a
    target with 00000000-3fffffff.
    """

    source_node: str
    source_range: str
    target_node: str

    @classmethod
    def of(cls, transfer: Transfer) -> "_Route":
        return cls(transfer.source.node, transfer.source.file.range, transfer.target.node)


class TransferSet:
    """A set of transfers, stored as one ``FileSet`` of target files for each ``_Route``."""

    def __init__(self) -> None:
        self._targets = dict[_Route, FileSet]()

    def __contains__(self, transfer: Transfer) -> bool:
        return transfer.target.file in self._targets.get(_Route.of(transfer), ())

    def targets_like(self, transfer: Transfer) -> FileSet:
        """Returns the target files of all transfers with this transfer's nodes and source range.

        This lets a caller answer "is this transfer in the set?" for thousands of databases at once,
        by passing the result to ``FileGroup.is_in``. Do not modify the result.
        """
        return self._targets.get(_Route.of(transfer), FileSet())

    def add(self, transfer: Transfer) -> None:
        """Adds a transfer."""
        self._targets.setdefault(_Route.of(transfer), FileSet()).add(transfer.target.file)

    def discard(self, transfer: Transfer) -> None:
        """Removes a transfer if the set has it."""
        self._targets.get(_Route.of(transfer), FileSet()).discard(transfer.target.file)

    def discard_node(self, node: str) -> None:
        """Removes all transfers from and to a node."""
        self._targets = {
            route: files
            for route, files in self._targets.items()
            if node not in (route.source_node, route.target_node)
        }
