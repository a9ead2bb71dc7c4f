"""What a complete copy has besides its documents, and where a refilled copy gets it.

A copy is complete if it has the documents of the other copies (``comparison.py``), their
``FileSettings``, and their limit of purges. CouchDB's internal replication brings only documents.
It repairs ``_security`` only if most copies agree, and counts the new copy's default as a vote
(src/mem3/src/mem3_sync_security.erl). A move takes the rest from the copy that it replaces. A
refilled copy takes it from the *voters*: the copies that were not refilled themselves.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain

from msgspec import Struct

from couchdiscover.asking import Readers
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
        """Whether the copy lacks nothing. Local documents only have to exist: clients update some
        of them all the time, and do not write to a node in maintenance mode."""
        present, wanted = self.present, self.wanted
        return (
            (present.security, present.revs_limit) == (wanted.security, wanted.revs_limit)
            and present.local_documents.keys() >= wanted.local_documents.keys()
            and self.purge_limit is None
        )


class _Read(Struct, frozen=True):
    file: ShardFile
    settings: FileSettings
    purge_limit: int


def read_refills(
    readers: Readers, copies: Iterable[Copy], without_vote: Collection[Copy]
) -> dict[Copy, Refill]:
    """Returns what these copies lack. A copy is left out if it or an available voter was not read.

    All ranges of a database vote on its permissions: with two copies, a range has only one voter.
    """
    observation = readers.observation

    def voters(others: Iterable[Copy]) -> list[Copy]:
        return [
            other for other in others if other.node in readers.names and other not in without_vote
        ]

    everyone = {copy: voters(_copies_of(observation, copy.file.database)) for copy in copies}
    near = {copy: voters(observation.copies_near(copy.file)) or everyone[copy] for copy in everyone}
    # The voters come first. Then a client's write in between makes the copy newer, not older.
    permissions = readers.ask_copies(chain(*everyone.values()), NodeReader.file_security).values
    votes = readers.ask_copies(chain(*near.values()), _read).values
    refills = {}
    for copy, own in readers.ask_copies(everyone, _read).values.items():
        if permissions.keys() >= {*everyone[copy]} and votes.keys() >= {*near[copy]}:
            # CouchDB can set the limit of purges only for all copies together.
            all_answer = observation.maps[copy.file.database].names <= observation.names
            refills[copy] = _refill(
                own,
                [votes[voter] for voter in near[copy]],
                [permissions[voter] for voter in everyone[copy]],
                can_set_purge_limit=all_answer,
            )
    return refills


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


def _refill(
    own: _Read, votes: Sequence[_Read], permissions: Sequence[object], *, can_set_purge_limit: bool
) -> Refill:
    """If the voters disagree, the copy gives the least access, and remembers the most."""
    if not votes:
        return Refill(own.settings, own.settings)
    is_disputed = any(security != permissions[0] for security in permissions)
    wanted = FileSettings(
        ADMINS_ONLY if is_disputed else permissions[0],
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
