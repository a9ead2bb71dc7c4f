"""What a complete copy has besides its documents, and where a refilled copy gets it.

A copy is complete if it has the documents of the other copies (``comparison.py``), their
``FileSettings``, and their limit of purges. CouchDB's internal replication brings only documents.
It repairs ``_security`` only if most copies agree, and counts the new copy's default as a vote
(src/mem3/src/mem3_sync_security.erl). A refilled copy takes the rest from its *sources*: the copies
that were not refilled themselves.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain

from msgspec import Struct, json
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import Reading, Readings
from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.local_documents import LocalDocuments, choose_local_documents
from couchdiscover.couch.answers import Document, local_revision
from couchdiscover.couch.reader import FileSettings, NodeReader
from couchdiscover.couch.shards import Copy, count_copies
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.parallel.readers import Readers

ADMINS_ONLY = {"members": {"roles": ["_admin"]}, "admins": {"roles": ["_admin"]}}
"""The security object with the least access: CouchDB's default since 3.0."""

DEFAULT_PURGE_LIMIT = 1000
"""That of a new file (src/couch/src/couch_bt_engine_header.erl)."""

BATCH = 50
"""Copies whose settings are in memory at once. Each can have many local documents."""


class Refill(Struct, frozen=True):
    """The settings that a refilled copy has, and those that it must have."""

    present: FileSettings
    wanted: FileSettings
    readings: Readings
    """Of the copy and its sources. They save the comparison of the documents its own requests."""
    by_source: Mapping[Copy, LocalDocuments] = {}
    """The local documents of the sources."""
    is_disputed: bool = False
    """Whether the sources have different security objects."""
    purge_limit: int | None = None
    """The limit of purges to set, None if it is right."""
    hides_purge_limit: bool = False
    """Whether that limit could be wrong, but cannot be read during the node's maintenance mode."""
    skips_purge_limit: bool = False
    """Whether that limit is wrong, but cannot be set while another node is away."""
    has_indexes: bool = False
    """Whether a source has documents, and an index of them."""

    @property
    def is_done(self) -> bool:
        """Whether the copy lacks nothing."""
        return self.present == self.wanted and self.purge_limit is None


class _Read(Struct, frozen=True):
    """What was read of a copy. ``purge_limit`` is None if it was not read."""

    reading: Reading
    settings: FileSettings
    purge_limit: int | None
    has_indexes: bool


def read_refills(
    readers: Readers, copies: Iterable[Copy], not_sources: Collection[Copy], seen: set[int]
) -> dict[Copy, Refill]:
    """Returns what these copies lack. A copy is left out if it or an available source was not read.

    All ranges of a database decide on its permissions: with two copies, a range has only one
    source. ``seen`` collects hashes of the local documents that the sources of copies in
    maintenance mode have had.
    """
    observation = readers.observation

    def sources(others: Iterable[Copy]) -> list[Copy]:
        return [
            other for other in others if other.node in readers.names and other not in not_sources
        ]

    everyone = {copy: sources(_copies_of(observation, copy.file.database)) for copy in copies}
    near = {
        copy: sources(observation.copies_near(copy.file)) or everyone[copy] for copy in everyone
    }
    in_maintenance = {node.name for node in observation.nodes if node.is_in_maintenance}

    def read(copies: Iterable[Copy]) -> dict[Copy, _Read]:
        return readers.ask(copies, lambda copy: copy.node, partial(_read, in_maintenance)).values

    def all_serve(database: str) -> bool:
        return observation.maps[database].names <= observation.names - in_maintenance

    # The sources come first. Then a client's write in between makes the copy newer, not older.
    by_source = read(chain(*near.values()))
    farther = (source for source in chain(*everyone.values()) if source not in by_source)
    permissions = readers.ask_copies(farther, NodeReader.file_security).values
    permissions |= {source: found.settings.security for source, found in by_source.items()}
    refills = {
        copy: _refill(
            observation,
            copy,
            own,
            {source: by_source[source] for source in near[copy]},
            [permissions[source] for source in everyone[copy]],
            can_set_purge_limit=all_serve(copy.file.database),
        )
        for copy, own in read(everyone).items()
        if permissions.keys() >= {*everyone[copy]} and by_source.keys() >= {*near[copy]}
    }
    confirmed = _confirm_local_documents(readers, refills, near, seen)
    for copy in (copy for copy in confirmed if copy.node in in_maintenance):
        for documents in confirmed[copy].by_source.values():
            seen.update(_hash(copy, document) for document in documents.values())
    return confirmed


def _hash(copy: Copy, document: Document) -> int:
    return hash((copy, json.encode(document, order="sorted")))


def _copies_of(observation: Observation, database: str) -> list[Copy]:
    shard_map = observation.maps[database]
    return [
        Copy(name, shard_map.file(range_))
        for range_, names in shard_map.by_range.items()
        for name in names
    ]


def _read(in_maintenance: Collection[str], reader: NodeReader, copy: Copy) -> _Read:
    """For the limit of purges, a node reads one of its own copies, unless it is in maintenance mode
    (src/fabric/src/fabric_util.erl)."""
    file = copy.file
    info, local = reader.file_info(file), reader.local_documents(file)
    return _Read(
        Reading(info, local.checkpoints),
        FileSettings(reader.file_security(file), reader.revs_limit(file), local.clients),
        None if copy.node in in_maintenance else reader.purge_limit(file.database),
        has_indexes=bool(local.indexes and info.documents),
    )


def _refill(
    observation: Observation,
    copy: Copy,
    own: _Read,
    by_source: Mapping[Copy, _Read],
    permissions: Sequence[object],
    *,
    can_set_purge_limit: bool,
) -> Refill:
    """If the sources disagree, the copy gives the least access, and remembers the most. CouchDB can
    set the limit of purges only for all copies together."""
    readings = {copy: own.reading} | {source: found.reading for source, found in by_source.items()}
    if not by_source:
        return Refill(own.settings, own.settings, readings)
    is_disputed = any(security != permissions[0] for security in permissions)
    local = {source: found.settings.local_documents for source, found in by_source.items()}
    wanted = FileSettings(
        ADMINS_ONLY if is_disputed else permissions[0],
        max(found.settings.revs_limit for found in by_source.values()),
        choose_local_documents(observation, copy.file, local),
    )
    limit = max(found.purge_limit or 0 for found in by_source.values())
    return Refill(
        own.settings,
        wanted,
        readings,
        local,
        is_disputed,
        purge_limit=limit if can_set_purge_limit and limit != own.purge_limit else None,
        hides_purge_limit=own.purge_limit is None and limit != DEFAULT_PURGE_LIMIT,
        skips_purge_limit=not can_set_purge_limit
        and limit > 0
        and own.purge_limit not in (None, limit),
        has_indexes=any(found.has_indexes for found in by_source.values()),
    )


def _confirm_local_documents(
    readers: Readers,
    refills: Mapping[Copy, Refill],
    sources: Mapping[Copy, Sequence[Copy]],
    seen: Collection[int],
) -> dict[Copy, Refill]:
    """Reads the sources again where a copy has other local documents. Clients change some all the
    time, so only a difference that lasts counts. Leaves a copy out if a source is not read.

    A copy in maintenance mode misses deletions, and writes that keep the revision. So its document
    is outdated if no source has it any more, and either it came from a source, or two sources
    override it.
    """
    differing = [
        copy
        for copy, refill in refills.items()
        if refill.wanted.local_documents != refill.present.local_documents
    ]
    again = readers.ask_copies(
        (source for copy in differing for source in sources[copy]),
        lambda reader, file: reader.local_documents(file).clients,
    ).values
    once_in_maintenance = {
        node.name for node in readers.observation.nodes if node.config.maintenance_owner.is_refill
    }
    once_in_maintenance &= lost_volumes(readers.observation).keys()
    confirmed = {**refills}
    for copy in differing:
        refill = confirmed.pop(copy)
        if again.keys() >= {*sources[copy]}:
            own = refill.present.local_documents
            ranges = tuple(source.file.range for source in sources[copy])
            copies = (
                count_copies(ranges, copy.file.range) if copy.node in once_in_maintenance else 0
            )
            outdated = {n for n in own if copies > 1 or (copies and _hash(copy, own[n]) in seen)}
            by_source = {source: again[source] for source in sources[copy]}
            outdated -= {n for n in own if any(d.get(n) == own[n] for d in by_source.values())}
            after = choose_local_documents(readers.observation, copy.file, by_source)
            documents = _wanted_local_documents(own, outdated, refill.wanted.local_documents, after)
            wanted = replace(refill.wanted, local_documents=documents)
            confirmed[copy] = replace(refill, wanted=wanted)
    return confirmed


def _wanted_local_documents(
    own: LocalDocuments, outdated: Collection[str], before: LocalDocuments, after: LocalDocuments
) -> LocalDocuments:
    """Returns what a copy must have, given what its sources had before and after it was read.
    Clients also write to the copy, so it keeps what is newer, unless that is ``outdated``."""
    wanted = {**own}
    for name in own.keys() | after.keys():
        document = after.get(name)
        if document != before.get(name):
            continue  # a client has just written it, to all copies not in maintenance mode
        if document is None:
            if name in outdated:
                del wanted[name]
        elif (
            name in outdated
            or name not in own
            or local_revision(document) > local_revision(own[name])
        ):
            wanted[name] = document
    return wanted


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
