"""What a complete copy has besides its documents, and where a refilled copy gets it.

A copy is complete if it has the documents of the other copies (``comparison.py``), their
``FileSettings``, and their limit of purges. CouchDB's internal replication brings only documents.
It repairs ``_security`` only if most copies agree, and counts the new copy's default as a vote
(src/mem3/src/mem3_sync_security.erl). A move takes the rest from the copy that it replaces. A
refilled copy takes it from the *voters*: the copies that were not refilled themselves.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct

from couchdiscover.cluster.asking import Readers
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import Document, local_revision
from couchdiscover.couch.reader import FileSettings, NodeReader
from couchdiscover.couch.shards import Copy, ShardFile, has_hash

ADMINS_ONLY = {"members": {"roles": ["_admin"]}, "admins": {"roles": ["_admin"]}}
"""The security object with the least access: CouchDB's default since 3.0."""

BATCH = 50
"""Copies whose settings are in memory at once. Each can have many local documents."""


class Refill(Struct, frozen=True):
    """The settings that a refilled copy has, and those that it must have."""

    present: FileSettings
    wanted: FileSettings
    is_disputed: bool = False
    """Whether the voters have different security objects."""
    purge_limit: int | None = None
    """The limit of purges to set, None if it is right."""

    @property
    def is_done(self) -> bool:
        """Whether the copy lacks nothing."""
        return self.present == self.wanted and self.purge_limit is None


class _Read(Struct, frozen=True):
    file: ShardFile
    settings: FileSettings
    purge_limit: int


def read_refills(
    readers: Readers, copies: Iterable[Copy], refilled: Collection[Copy]
) -> dict[Copy, Refill]:
    """Returns what these copies lack. ``refilled`` are the copies without a vote.

    A copy is left out if it or one of its available voters could not be read.
    """
    observation = readers.observation
    voters = {copy: voters_of(observation, copy, refilled) for copy in copies}
    # The voters come first. Then a client's write in between makes the copy newer, not older.
    votes = readers.ask_copies({voter for own in voters.values() for voter in own}, _read).values
    present = readers.ask_copies(voters, _read).values
    refills = {}
    for copy, own in present.items():
        if all(voter in votes for voter in voters[copy]):
            # CouchDB can set the limit of purges only for all copies together.
            all_answer = observation.maps[copy.file.database].names <= observation.names
            read = [votes[voter] for voter in voters[copy]]
            refills[copy] = _refill(own, read, can_set_purge_limit=all_answer)
    return refills


def voters_of(observation: Observation, copy: Copy, refilled: Collection[Copy]) -> list[Copy]:
    """Returns the available copies that tell a refilled one's settings: those of its range, or else
    those of the database's other ranges."""

    def voters(others: Iterable[Copy]) -> list[Copy]:
        return [
            other for other in others if other.node in observation.names and other not in refilled
        ]

    near = voters(observation.copies_near(copy.file))
    return near or voters(_copies_of(observation, copy.file.database))


def _copies_of(observation: Observation, database: str) -> list[Copy]:
    shard_map = observation.maps[database]
    return [
        Copy(name, shard_map.file(range_))
        for range_, names in shard_map.by_range.items()
        for name in names
    ]


def _read(reader: NodeReader, file: ShardFile) -> _Read:
    # For the limit of purges, a node reads one of its own copies (src/fabric/src/fabric_util.erl).
    return _Read(file, reader.file_settings(file), reader.purge_limit(file.database))


def _refill(own: _Read, votes: Sequence[_Read], *, can_set_purge_limit: bool) -> Refill:
    """If the voters disagree, the copy gives the least access, and remembers the most."""
    if not votes:
        return Refill(own.settings, own.settings)
    security = votes[0].settings.security
    is_disputed = any(vote.settings.security != security for vote in votes)
    wanted = FileSettings(
        ADMINS_ONLY if is_disputed else security,
        max(vote.settings.revs_limit for vote in votes),
        _newest_local_documents(own, votes),
    )
    limit = max(vote.purge_limit for vote in votes)
    must_set = can_set_purge_limit and limit != own.purge_limit
    return Refill(own.settings, wanted, is_disputed, limit if must_set else None)


def _newest_local_documents(own: _Read, votes: Sequence[_Read]) -> Mapping[str, Document]:
    """Returns the highest revision of each local document, as CouchDB's reads choose it
    (src/fabric/src/fabric_doc_open.erl). Clients also write to the copy, so it keeps its own."""
    newest = {**own.settings.local_documents}
    for vote in votes:
        for name, document in vote.settings.local_documents.items():
            belongs = vote.file == own.file or has_hash(own.file.range, name, partitioned=False)
            is_newer = name not in newest or local_revision(document) > local_revision(newest[name])
            if belongs and is_newer:
                newest[name] = document
    return newest


def find_unequal_security(
    readers: Readers, databases: Iterable[str], ignored: Collection[Copy]
) -> set[str]:
    """Returns those of these databases whose copies answer with different security objects."""
    observation = readers.observation
    copies = [
        copy
        for database in observation.maps.keys() & databases
        for copy in _copies_of(observation, database)
        if copy not in ignored
    ]
    first = dict[str, object]()
    return {
        copy.file.database
        for copy, security in readers.ask_copies(copies, NodeReader.file_security).values.items()
        if first.setdefault(copy.file.database, security) != security
    }
