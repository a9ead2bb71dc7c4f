"""Gives each database a number, so that a set of a hundred thousand needs only a few kilobytes.

All nodes and all observations of a process share the one ``CATALOG``, so each name is in memory
once. Like ``sys.intern``, it only saves memory: a number does not say that a database exists.
"""

from array import array
from collections.abc import Sequence
from threading import Lock


class _Texts:
    """A growing list of short texts. A ``str`` would need 60 more bytes for each."""

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._starts = array("L", [0])

    def append(self, text: str) -> int:
        """Adds a text, and returns its index."""
        self._bytes += text.encode()
        self._starts.append(len(self._bytes))
        return len(self._starts) - 2

    def __getitem__(self, index: int) -> str:
        return self._bytes[self._starts[index] : self._starts[index + 1]].decode()


class Catalog:
    """The numbers of databases, and of the revisions of their shard maps. Threads can share it.

    A database that was created again has another suffix, and gets another number.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._names = list[str]()
        self._suffixes = _Texts()
        self._first_numbers = dict[str, int]()
        self._later_numbers = dict[str, tuple[int, ...]]()
        self._revisions = _Texts()
        self._last_revisions = array("I")
        self._no_revision = self._revisions.append("")

    def __len__(self) -> int:
        return len(self._names)

    def numbers(self, name: str) -> Sequence[int]:
        """Returns the numbers of all databases with this name."""
        first = self._first_numbers.get(name)
        return () if first is None else (first, *self._later_numbers.get(name, ()))

    def find(self, name: str, suffix: str) -> int | None:
        """Returns the number of a database, None if it has none yet."""
        for number in self.numbers(name):
            if self._suffixes[number] == suffix:
                return number
        return None

    def register(self, name: str, suffix: str) -> int:
        """Returns the number of a database. A new database gets the next number."""
        number = self._first_numbers.get(name)
        if number is not None and self._suffixes[number] == suffix:
            return number  # the usual case, for each file of each node
        with self._lock:
            number = self.find(name, suffix)
            return self._append(name, suffix) if number is None else number

    def _append(self, name: str, suffix: str) -> int:
        number = self._suffixes.append(suffix)
        self._names.append(name)
        self._last_revisions.append(self._no_revision)
        # This comes last, because other threads find the number without the lock.
        if name in self._first_numbers:
            self._later_numbers[name] = (*self._later_numbers.get(name, ()), number)
        else:
            self._first_numbers[name] = number
        return number

    def name(self, number: int) -> str:
        """Returns the name of a database."""
        return self._names[number]

    def suffix(self, number: int) -> str:
        """Returns the end of the names of a database's files."""
        return self._suffixes[number]

    def register_revision(self, database: int, revision: str) -> int:
        """Returns a number for a revision of a database's shard map. Equal numbers mean equal
        revisions. But a revision gets a new number if another one was registered in between."""
        with self._lock:
            if self._revisions[self._last_revisions[database]] != revision:
                self._last_revisions[database] = self._revisions.append(revision)
            return self._last_revisions[database]

    def revision(self, number: int) -> str:
        """Returns the revision with this number."""
        return self._revisions[number]


CATALOG = Catalog()
