"""The local documents of clients, in little memory.

Each device that has ever replicated with a database leaves a checkpoint there. A refill or a move
reads them from every copy, and twice. So they are kept as JSON, which needs a third of the memory,
and equal documents are one object.
"""

from hashlib import blake2b
from weakref import WeakValueDictionary

from msgspec import json

from couchdiscover.couch.answers import Document


class LocalDocument:
    """Two of them are equal if they differ at most in the order of their keys."""

    __slots__ = ("__weakref__", "_text", "digest", "revision")

    def __init__(self, document: Document, digest: bytes) -> None:
        number = str(document.get("_rev")).rpartition("-")[2]
        self.revision = int(number) if number.isascii() and number.isdigit() else 0
        """7 for "0-7", and 0 if the document has no revision."""
        self.digest = digest
        self._text = json.encode(document)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LocalDocument) and self.digest == other.digest

    def __hash__(self) -> int:
        return hash(self.digest)

    def content(self) -> Document:
        """Returns the document with its ``_id`` and ``_rev``, and its keys in their order."""
        return json.decode(self._text, type=Document)


_in_use = WeakValueDictionary[bytes, LocalDocument]()


def local_document_of(document: Document) -> LocalDocument:
    """Returns the object that other copies and readings with this document have, too."""
    digest = blake2b(json.encode(document, order="sorted"), digest_size=15).digest()
    return _in_use.get(digest) or _in_use.setdefault(digest, LocalDocument(document, digest))
