"""All that we know about CouchDB's files on disk. Only ``--copy-files`` needs it.

CouchDB only appends to a file, and ends each change with a *header* that points to the data before
it. So a file that is cut after any header is a valid earlier state of itself. Files consist of
blocks, and a header begins a block: the byte 1, a length of four bytes, a checksum of 16 bytes, and
an Erlang term (src/couch/src/couch_file.erl, and couch_bt_engine_header.erl for the term).
"""

import posixpath
import re
from hashlib import md5
from typing import NamedTuple

from couchdiscover.couch.shards import ShardFile

BLOCK = 4096

_LENGTH, _CHECKSUM = slice(1, 5), slice(5, 21)

_HOME = "/opt/couchdb"
"""The working folder of CouchDB in the official image, whose settings are relative to it."""

_INDEX_FILE = re.compile(r"[0-9a-f]{32}\.view")
"""The name of a view index, as opposed to a file of its running compaction."""


class UnknownHeader(Exception):
    """A file does not have the format that we know."""


class Folders(NamedTuple):
    """Where one node stores its files."""

    data: str
    views: str

    @classmethod
    def of(cls, database_dir: str, view_index_dir: str) -> "Folders":
        """Returns the folders for these two settings of ``[couchdb]``."""
        paths = (posixpath.join(_HOME, path) for path in (database_dir, view_index_dir))
        return cls(*map(posixpath.normpath, paths))

    def shard(self, file: ShardFile) -> str:
        """Returns the path of a shard file."""
        return f"{self.data}/{file.path}.couch"

    def indexes(self, file: ShardFile) -> str:
        """Returns the folder with a shard file's view and Mango indexes."""
        return f"{self.views}/.{file.path}_design/mrview"

    @property
    def witness(self) -> str:
        """A file that each node has, and that belongs to CouchDB's user."""
        return f"{self.data}/_dbs.couch"

    @property
    def trash(self) -> "Folders":
        """The folders on the same volumes whose files CouchDB ignores, and deletes at its start."""
        return Folders(f"{self.data}/.delete", f"{self.views}/.delete")


def is_index(name: str) -> bool:
    """Whether a file in ``Folders.indexes`` is worth copying."""
    return bool(_INDEX_FILE.fullmatch(name))


def last_header(blocks: bytes) -> tuple[int, bytes] | None:
    """Returns the position and the bytes of the last header, or None if these blocks have none.

    The last block can be incomplete. Raises UnknownHeader for a header that is cut off, or longer
    than its block, because an earlier header could be older than the file's indexes.
    """
    number = blocks[::BLOCK].rfind(1)
    if number < 0:
        return None
    block = blocks[number * BLOCK :][:BLOCK]
    length = _LENGTH.stop + int.from_bytes(block[_LENGTH])
    if not _CHECKSUM.stop < length <= len(block):
        raise UnknownHeader
    return number * BLOCK, block[:length]


def with_uuid(header: bytes, uuid: str, new_uuid: str) -> bytes:
    """Returns a shard file's header with another UUID. Raises UnknownHeader unless it has ``uuid``.

    The checksum becomes MD5, which the releases that write xxHash accept as well.
    """
    term = header[_CHECKSUM.stop :]
    if term.count(uuid.encode()) != 1:
        raise UnknownHeader
    term = term.replace(uuid.encode(), new_uuid.encode())
    return header[: _CHECKSUM.start] + md5(term, usedforsecurity=False).digest() + term
