"""A simulated node's data volume: its database files, kept in memory.

A clustered database is divided into *ranges* of document ID hashes, and each copy of a range is a
separate file, such as ``shards/00000000-7fffffff/orders.1700000000``. Each file has its own UUID
and its own update sequence, so two copies with the same documents can have different sequences.
couchdiscover reads these values to compare copies, which is why the simulator models single files
and not just databases.
"""

import base64
import hashlib
import re
import secrets
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from couchdiscover_sandbox.couchdb.documents import Document, Json, merge

SHARD_PATH = re.compile(r"shards/([0-9a-f]{8}-[0-9a-f]{8})/(.+)(\.[0-9]+)")

BLOCK = 4096
"""The bytes that a write appends to a file."""

REVS_LIMIT = 1000
"""The ``_revs_limit`` of a new database."""

AUTH_DESIGN = Document.of(
    "_design/_auth", "1-625dc565328e800ce8dfe08fff750098", {"language": "javascript"}
)
"""The design document that CouchDB writes into every ``_users``. Only its revision is that of
3.5.2."""


@dataclass(frozen=True, slots=True)
class ShardMap:
    """A database's shard map, parsed from its document in ``_dbs``."""

    name: str
    """The name of the database."""
    suffix: str
    """The end of its file names: a dot and the time of its creation in Unix seconds."""
    by_range: Mapping[str, tuple[str, ...]]
    """For each range, the names of the nodes that store a copy."""

    @classmethod
    def of(cls, document: Document) -> "ShardMap":
        """Reads the winning revision. A document that was edited by hand may lack fields."""
        body = document.winner.body
        suffix = "".join(chr(code) for code in body.get("shard_suffix", ()))
        ranges = body.get("by_range", {})
        return cls(document.id, suffix, {key: tuple(ranges[key]) for key in sorted(ranges)})

    def ranges_of(self, doc_id: str) -> list[str]:
        """Returns the ranges of a document: several if only some nodes have split their copies."""
        return [hash_range for hash_range in self.by_range if has_hash(hash_range, doc_id)]

    def near(self, hash_range: str) -> list[tuple[str, str]]:
        """Returns (node name, file path) for each copy whose range overlaps ``hash_range``."""
        low, high = hash_range.split("-")
        return [
            (name, self.path(key))
            for key, names in self.by_range.items()
            if key[:8] <= high and low <= key[9:]
            for name in names
        ]

    def path(self, hash_range: str) -> str:
        """Returns the path of a range's file."""
        return f"shards/{hash_range}/{self.name}{self.suffix}"


def has_hash(hash_range: str, doc_id: str) -> bool:
    """Whether a document belongs to a range."""
    low, high = bounds(hash_range)
    return low <= zlib.crc32(doc_id.encode()) <= high


def bounds(hash_range: str) -> tuple[int, int]:
    """Returns the first and the last hash of a range."""
    low, high = hash_range.split("-")
    return int(low, 16), int(high, 16)


PURGE_LIMIT = 1000


class Purge(NamedTuple):
    """A record of a purge, which a file keeps so that replication can repeat it on other copies."""

    seq: int
    """The purge's position among the purges of this file, starting at 1."""
    uuid: str
    """Identifies the purge across copies, so that each copy applies it only once."""
    doc_id: str
    revisions: tuple[str, ...]


class File:
    """One database file. ``docs`` is ordered by each document's latest change, oldest first."""

    def __init__(self) -> None:
        self.uuid = secrets.token_hex(16)
        self.props: Json = {}
        """The properties of its database. The simulator stores them, but has no partitions."""
        self.docs: dict[str, Document] = {}
        self.live: set[str] = set()
        """The ids of the documents that are not deleted."""
        self.checksum = 0
        """A combined hash of all documents' leaf revisions, for comparing two files quickly."""
        self.update_seq = 0
        self.size = 0
        """In bytes. Each write makes the file longer."""
        self.purges: list[Purge] = []
        """The purges that the file remembers, oldest first."""
        self.compacted_seq = 0
        self.local: dict[str, Json] = {}
        """The local documents with ``_id`` and ``_rev``, by the id without ``_local/``."""
        self.settings: Json = {}
        """Changed values of ``_security`` and the limits."""
        self._seqs: dict[str, int] = {}
        self._sorted_ids: tuple[str, ...] = ()

    def copy(self) -> "File":
        """Returns a copy with the same content and UUID."""
        copy = File()
        copy.__dict__.update(
            (key, value.copy() if isinstance(value, dict | set | list) else value)
            for key, value in self.__dict__.items()
        )
        return copy

    def put(self, document: Document) -> None:
        """Stores a document in place of its previous version, and trims its revision history to
        ``_revs_limit``."""
        document = document.stemmed(self.settings.get("_revs_limit", REVS_LIMIT))
        self._forget(document.id)
        self.update_seq += 1
        self.size += BLOCK
        self.checksum ^= document.checksum
        self.docs[document.id] = document
        self._seqs[document.id] = self.update_seq
        if not document.winner.deleted:
            self.live.add(document.id)

    def _forget(self, doc_id: str) -> None:
        old = self.docs.pop(doc_id, None)
        self._seqs.pop(doc_id, None)
        self.live.discard(doc_id)
        self.checksum ^= old.checksum if old is not None else 0

    def get(self, doc_id: str) -> Document | None:
        """Returns a document even if it is deleted, or None if the file does not contain it."""
        return self.docs.get(doc_id)

    def sorted_ids(self) -> tuple[str, ...]:
        """Returns ``live`` in order. With many documents, sorting for each page would be slow."""
        if len(self._sorted_ids) != len(self.live) or not self.live.issuperset(self._sorted_ids):
            self._sorted_ids = tuple(sorted(self.live))
        return self._sorted_ids

    def changes(self, since: int = 0) -> Iterator[tuple[int, Document]]:
        """Yields sequence and document for all changes after ``since``, in their order."""
        changed = []
        for doc_id in reversed(self._seqs):
            if self._seqs[doc_id] <= since:
                break
            changed.append(doc_id)
        for doc_id in reversed(changed):
            yield self._seqs[doc_id], self.docs[doc_id]

    def absorb(self, other: "File", ids: Iterable[str] | None = None) -> set[str]:
        """Replicates documents (all, or those in ``ids``) from another file. Returns the ids of
        changed documents."""
        if self.checksum == other.checksum:
            return set()
        names = tuple(other.docs if ids is None else ids)
        return {name for name in names if (doc := other.docs.get(name)) and self.merge(doc)}

    def lacks(self, theirs: Document) -> bool:
        """Whether a document of another file has a revision that this file does not know."""
        mine = self.docs.get(theirs.id)
        return mine is None or merge(mine, theirs).checksum != mine.checksum

    def merge(self, theirs: Document) -> bool:
        """Replicates a document, and returns whether this changed anything."""
        if not self.lacks(theirs):
            return False
        self.put(merge(self.docs.get(theirs.id), theirs))
        return True

    def purge(self, doc_id: str, revisions: Iterable[str], uuid: str = "") -> list[str]:
        """Purges leaf revisions of a document, and returns those that existed.

        A purge from another copy has a ``uuid``, and is applied only once.
        """
        if uuid and uuid in map(attrgetter("uuid"), self.purges):
            return []
        old = self.docs.get(doc_id)
        leaves = [leaf.name for leaf in old.leaves] if old is not None else []
        purged = [name for name in revisions if name in leaves]
        self.update_seq += 1
        number = self.purge_seq + 1
        self.purges.append(
            Purge(number, uuid or secrets.token_hex(16), doc_id, tuple(purged or revisions))
        )
        if old is not None and purged:
            self._forget(doc_id)
            if (remaining := old.without(purged)) is not None:
                self.put(remaining)
        return purged

    @property
    def purge_seq(self) -> int:
        """The position of the last purge that the file remembers."""
        return self.purges[-1].seq if self.purges else 0

    def compact(self) -> None:
        """Forgets the purges beyond ``_purged_infos_limit`` that each checkpoint has reached."""
        reached = (body.get("purge_seq") for name, body in self.local.items() if "purge-" in name)
        limit = self.settings.get("_purged_infos_limit", PURGE_LIMIT)
        last = min([self.purge_seq - limit, *(seq for seq in reached if isinstance(seq, int))])
        self.purges = [purge for purge in self.purges if purge.seq > last]
        self.compacted_seq = self.update_seq

    def put_local(self, name: str, body: Mapping[str, Any]) -> str:
        """Stores a local document without checking its revision. Returns the new revision."""
        counter = str(body.get("_rev", "0-0")).partition("-")[2]
        revision = f"0-{int(counter) + 1}"
        content = {key: value for key, value in body.items() if key not in ("_id", "_rev")}
        self.local[name] = {"_id": f"_local/{name}", "_rev": revision, **content}
        self.size += BLOCK
        return revision

    def delete_local(self, name: str) -> None:
        """Deletes a local document. No trace of it is left."""
        self.local.pop(name, None)
        self.size += BLOCK

    def put_setting(self, name: str, value: object) -> None:
        """Stores ``_security`` or a limit."""
        self.settings[name] = value
        self.update_seq += 1
        self.size += BLOCK


class Volume:
    """All files of a node."""

    def __init__(self) -> None:
        self.nodes = File()
        """The members, ``_nodes``."""
        self.dbs = File()
        """The shard maps, ``_dbs``."""
        self.shards: dict[str, File] = {}
        """The copies of shards, by ``shards/{range}/{database}{suffix}``."""
        self.others: dict[str, File] = {}
        """Databases that were created on this node only, by name."""
        self.md5_state: Mapping[str, File] | None = None
        """A snapshot of the files from before the first xxHash checksum was written, or None if
        none has been written. See ``checksums.py``."""
        self.hidden: Mapping[str, File] = {}
        """While CouchDB 3.3 runs: the files as a newer release left them, which 3.3 cannot read."""

    @property
    def paths(self) -> list[str]:
        """The paths of all files."""
        return sorted(["_dbs", "_nodes", *self.shards, *self.others])

    def file(self, path: str) -> File | None:
        """Returns a file, None if it does not exist."""
        own = {"_dbs": self.dbs, "_nodes": self.nodes, **self.others}
        return own.get(path) or self.shards.get(path)

    def put_file(self, path: str, file: File) -> None:
        """Creates or replaces a file."""
        if path == "_dbs":
            self.dbs = file
        elif path == "_nodes":
            self.nodes = file
        else:
            (self.shards if SHARD_PATH.fullmatch(path) else self.others)[path] = file

    def copy(self) -> "Volume":
        """Returns an independent copy."""
        copy = Volume()
        copy.nodes, copy.dbs = self.nodes.copy(), self.dbs.copy()
        copy.shards = {path: file.copy() for path, file in self.shards.items()}
        copy.others = {path: file.copy() for path, file in self.others.items()}
        copy.md5_state, copy.hidden = self.md5_state, self.hidden  # their files never change
        return copy

    def maps(self) -> Iterator[ShardMap]:
        """Yields the shard maps of all databases that are not deleted."""
        for name in self.dbs.live:
            yield ShardMap.of(self.dbs.docs[name])


def checkpoint_id(source: str, target: str) -> str:
    """Returns the ID (without ``_local/``) of the replication checkpoint between two files.

    ``source`` and ``target`` are the files' UUIDs. Like CouchDB, we hash each UUID in Erlang's
    binary term format (src/mem3/src/mem3_rep.erl).
    """
    return f"shard-sync-{_hashed(source)}-{_hashed(target)}"


def _hashed(uuid: str) -> str:
    term = b"\x83m" + len(uuid).to_bytes(4, "big") + uuid.encode()
    digest = hashlib.md5(term, usedforsecurity=False).digest()
    return base64.urlsafe_b64encode(digest).decode().rstrip("=")
