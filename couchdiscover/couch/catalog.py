"""Assigns a number to each database, so that large sets of databases can be stored as bitmaps.

A cluster can have a hundred thousand databases, and we hold many sets of them, for each node and
each range. As Python objects, these sets would take a lot of memory, whereas a compressed bitmap of
their numbers needs only a few kilobytes (``file_sets.py``).

The whole process shares one ``CATALOG``, so each name is in memory once. Like ``sys.intern``, it
only saves memory: a number is never released, and does not prove that its database exists.
"""

from array import array
from collections.abc import MutableSequence, Sequence
from threading import Lock

from couchdiscover.couch.failures import NoAnswer

MAX_CATALOG_BYTES, BYTES_BESIDE_NAME = 48 * 2**20, 90
"""The memory that all databases may take here, and what one needs in addition to its name. That is
enough for 350,000 names of 40 characters, and fits into our container of 128 MiB."""

_FREE = -1


class _Texts:
    """An append-only list of short strings in one buffer. A ``str`` needs 60 more bytes each."""

    def __init__(self) -> None:
        self._bytes = bytearray()
        # Text i lies between the offsets at i and i + 1, so there is one more offset than texts.
        self._starts = array("I", [0])

    def append(self, text: str) -> int:
        """Adds a text, and returns its index."""
        self._bytes += text.encode()
        self._starts.append(len(self._bytes))
        return len(self._starts) - 2

    def __getitem__(self, index: int) -> str:
        return self._bytes[self._starts[index] : self._starts[index + 1]].decode()


class Catalog:
    """Numbers the databases and the revisions of their shard maps. Threads can share it.

    A database is identified by its name and the suffix of its files. If it is deleted and created
    again, its suffix changes, and so it is assigned another number.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._names, self._bytes = list[str](), 0
        self._suffixes = _Texts()
        # A hash table from names to numbers, with linear probing, which is at most half full. A
        # dict would need 6 MiB more for 100,000 databases, because it makes each number an object.
        self._slots, self._used = array("i", [_FREE]) * 1024, 0
        self._revisions = _Texts()
        self._last_revisions = array("I")  # by database number, an index into `_revisions`
        self._no_revision = self._revisions.append("")

    def __len__(self) -> int:
        return len(self._names)

    def numbers(self, name: str) -> Sequence[int]:
        """Returns the numbers of all databases with this name, in no particular order."""
        slots, found = self._slots, []
        slot = hash(name) % len(slots)
        while (number := slots[slot]) != _FREE:
            if self._names[number] == name:
                found.append(number)
            slot -= 1  # a negative index wraps around
        return found

    def find(self, name: str, suffix: str) -> int | None:
        """Returns the number of a database, None if it has none yet."""
        for number in self.numbers(name):
            if self._suffixes[number] == suffix:
                return number
        return None

    def register(self, name: str, suffix: str) -> int:
        """Returns the number of a database, and assigns the next free number if it has none yet."""
        if (number := self.find(name, suffix)) is not None:
            return number  # the usual case, for each file of each node
        with self._lock:
            number = self.find(name, suffix)  # another thread may just have registered it
            return self._append(name, suffix) if number is None else number

    def _append(self, name: str, suffix: str) -> int:
        self._bytes += BYTES_BESIDE_NAME + len(name) + len(suffix)
        if self._bytes > MAX_CATALOG_BYTES:
            raise NoAnswer(f"answer too large (over {len(self)} databases)")
        number = self._suffixes.append(suffix)
        self._names.append(name)
        self._last_revisions.append(self._no_revision)
        if 2 * self._used >= len(self._slots):
            slots = array("i", [_FREE]) * (2 * len(self._slots))
            for each in filter(_FREE.__ne__, self._slots):
                self._insert(slots, each)
            self._slots = slots
        # Publish the number last, because other threads look it up without taking the lock.
        self._insert(self._slots, number)
        self._used += 1
        return number

    def _insert(self, slots: MutableSequence[int], number: int) -> None:
        slot = hash(self._names[number]) % len(slots)
        while slots[slot] != _FREE:
            slot -= 1
        slots[slot] = number

    def name(self, number: int) -> str:
        """Returns the name of a database."""
        return self._names[number]

    def suffix(self, number: int) -> str:
        """Returns the suffix of a database's file names (``ShardFile.suffix``)."""
        return self._suffixes[number]

    def register_revision(self, database: int, revision: str) -> int:
        """Returns a number for a revision of a database's shard map.

        Equal numbers mean equal revisions, but not the reverse: we only compare with the database's
        last registered revision, so registering A, B and A again yields three numbers.
        """
        with self._lock:
            if self._revisions[self._last_revisions[database]] != revision:
                self._last_revisions[database] = self._revisions.append(revision)
            return self._last_revisions[database]

    def revision(self, number: int) -> str:
        """Returns the revision with this number."""
        return self._revisions[number]


CATALOG = Catalog()
