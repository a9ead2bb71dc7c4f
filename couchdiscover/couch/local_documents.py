"""Holds the ``_local/`` documents of a shard file in little memory.

CouchDB's internal replication skips local documents, so we have to copy them ourselves when we
refill a lost volume or move a copy. There can be very many, because each device that has ever
replicated with a database leaves a checkpoint there, and we read them twice from every copy.

We therefore keep them as JSON text, which needs a third of the memory of parsed documents.
Documents with identical text share one object, which is parsed only once to compute its digest.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import NamedTuple
from weakref import WeakValueDictionary

from msgspec import Raw, Struct, json

from couchdiscover.couch.answers import Document
from couchdiscover.net.http import whole_body


class LocalDocument:
    """A local document, stored as JSON text.

    Two documents are equal if they differ at most in the order of their keys.
    """

    __slots__ = ("__weakref__", "_text", "digest", "revision")

    def __init__(self, text: bytes) -> None:
        """Raises msgspec.DecodeError unless the text is a JSON object."""
        self._text = text
        document = self.content()
        number = str(document.get("_rev")).rpartition("-")[2]
        self.revision = int(number) if number.isascii() and number.isdigit() else 0
        """The revision's number: 7 for "0-7", and 0 if the document has no revision."""
        self.digest = blake2b(json.encode(document, order="sorted"), digest_size=15).digest()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LocalDocument) and self.digest == other.digest

    def __hash__(self) -> int:
        return hash(self.digest)

    def content(self) -> Document:
        """Parses the document, including ``_id`` and ``_rev``, and keeps the order of its keys."""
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
"""The documents by their text. An entry vanishes once nothing else refers to its document."""


def local_rows_in(chunks: Iterable[bytes]) -> list[LocalRow]:
    """Parses a response to ``_local_docs?include_docs=true``. Raises msgspec.DecodeError."""
    rows = json.decode(whole_body(chunks), type=_RawRows).rows
    return [LocalRow(row.key, _shared(bytes(row.doc))) for row in rows]


def _shared(text: bytes) -> LocalDocument:
    """Returns the document with this text, reusing an existing object if one is still in use."""
    return _in_use.get(text) or _in_use.setdefault(text, LocalDocument(text))
