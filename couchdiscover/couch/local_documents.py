"""The local documents of clients, in little memory.

Each device that has ever replicated with a database leaves a checkpoint there. A refill or a move
reads them from every copy, and twice. So they are kept as JSON, which needs a third of the memory.
Documents with the same text are one object, and are parsed only once.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import NamedTuple
from weakref import WeakValueDictionary

from msgspec import Raw, Struct, json

from couchdiscover.couch.answers import Document


class LocalDocument:
    """Two of them are equal if they differ at most in the order of their keys."""

    __slots__ = ("__weakref__", "_text", "digest", "revision")

    def __init__(self, text: bytes) -> None:
        """Raises msgspec.DecodeError unless the text is a JSON object."""
        self._text = text
        document = self.content()
        number = str(document.get("_rev")).rpartition("-")[2]
        self.revision = int(number) if number.isascii() and number.isdigit() else 0
        """7 for "0-7", and 0 if the document has no revision."""
        self.digest = blake2b(json.encode(document, order="sorted"), digest_size=15).digest()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LocalDocument) and self.digest == other.digest

    def __hash__(self) -> int:
        return hash(self.digest)

    def content(self) -> Document:
        """Returns the document with its ``_id`` and ``_rev``, and its keys in their order."""
        return json.decode(self._text, type=Document)


class LocalRow(NamedTuple):
    """A row of ``_local_docs``."""

    id: str
    document: LocalDocument


class _RawRow(Struct):
    key: str
    doc: Raw


class _RawRows(Struct):
    rows: list[_RawRow]


_in_use = WeakValueDictionary[bytes, LocalDocument]()


def local_rows_in(chunks: Iterable[bytes]) -> list[LocalRow]:
    """Returns the rows in an answer of ``_local_docs`` with ``include_docs``. Raises
    msgspec.DecodeError."""
    rows = json.decode(b"".join(chunks), type=_RawRows).rows
    return [LocalRow(row.key, _shared(bytes(row.doc))) for row in rows]


def _shared(text: bytes) -> LocalDocument:
    """Returns the object that other copies and readings with this text have, too."""
    return _in_use.get(text) or _in_use.setdefault(text, LocalDocument(text))
