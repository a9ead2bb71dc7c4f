"""Searches for shard copies that could be incomplete. With many databases, it reads only some."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import chain, islice
from zlib import crc32

from msgspec import Struct, field

from couchdiscover.cluster.asking import Readers
from couchdiscover.cluster.comparison import Comparison, read_copy
from couchdiscover.cluster.copies import Reading, Readings, knows_later_state
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile, Transfer
from couchdiscover.net.workers import batches_of

SAMPLE = 100
"""The number of shard ranges in a sample. A longer search reads so many at a time."""

SEARCH_SECONDS = 20.0
"""The longest time for which one observation searches."""


class Limit(Struct, frozen=True):
    """When a search ends: after so many shard ``ranges``, or after so many ``seconds``."""

    ranges: float = math.inf
    seconds: float = math.inf


class Findings(Struct, frozen=True):
    """What a search has found in some shard ranges."""

    files: Sequence[ShardFile]
    readings: Readings
    behind: Collection[Transfer]
    """Transfers whose checkpoints do not prove that the target has everything."""
    doubtful: Collection[Copy]
    """Copies that are empty although others are not, or one of whose sources was not read."""
    unread: Collection[Copy]
    """Copies for which a request has failed."""
    older: Collection[str]
    """Databases with a copy that is older than its peers remember."""


class Search(Struct):
    """Reads each shard range of the nodes ``names`` once, on all ``available`` nodes."""

    names: NodeNames = frozenset()
    available: NodeNames = frozenset()
    limit: Limit = Limit()
    _read: FileSet = field(default_factory=FileSet)
    _seconds: float = 0.0

    @property
    def files_read(self) -> FileSet:
        """The ranges whose copies the search has compared, on all available nodes."""
        return self._read

    def files_left(self, observation: Observation) -> Iterator[ShardFile]:
        """Yields the ranges that the search will still read.

        Their order mixes the names, so that the first ones are a fair sample. It is the same in
        each run, so that ``run`` finds what ``check`` has found.
        """
        room = self.limit.ranges - len(self._read)
        if room <= 0 or self._seconds >= self.limit.seconds:
            return
        left = FileSet().union(*map(observation.named_on, self.names)) - self._read
        databases = sorted(left.databases, key=lambda name: crc32(name.encode()))
        files = chain.from_iterable(map(left.of_database, databases))
        yield from islice(files, int(min(room, len(left))))

    def advance(self, readers: Readers, seconds: float) -> Iterator[Findings]:
        """Reads more ranges, until ``seconds`` have passed or the limit is reached."""
        clock = readers.pool.runtime.clock
        end = min(self.limit.seconds, self._seconds + seconds)
        for files in batches_of(self.files_left(readers.observation), SAMPLE):
            started = clock.now()
            yield _read_ranges(readers, self.names, files)
            self._read.update(files)
            self._seconds += clock.now() - started
            if self._seconds >= end:
                return


def _read_ranges(readers: Readers, names: NodeNames, files: Sequence[ShardFile]) -> Findings:
    observation = readers.observation
    copies = dict.fromkeys(
        copy
        for file in files
        for copy in observation.copies_near(file)
        if copy.node in readers.names
    )
    answers = readers.ask_copies(copies, read_copy)
    readings, doubtful = answers.values, set[Copy]()
    transfers = [
        Transfer(source, target)
        for target in copies
        if target.node in names
        for source in observation.copies_near(target.file)
        if source.node != target.node and source in copies
    ]
    witnesses = dict[Copy, list[Reading]]()
    for source, target in transfers:
        own, peer = readings.get(target), readings.get(source)
        if peer is None or (own is not None and own.is_blank and not peer.is_blank):
            doubtful.add(target)
        is_same_range = source.file == target.file
        if is_same_range and own and own.info and peer and knows_later_state(peer, own.info):
            witnesses.setdefault(target, []).append(peer)
    behind = Comparison().judge(transfers, readings)
    older = _still_older(readers, witnesses)
    return Findings(files, readings, behind.keys(), doubtful, answers.failures.keys(), older)


def _still_older(readers: Readers, witnesses: Mapping[Copy, Sequence[Reading]]) -> set[str]:
    """Reads copies again whose peers know a later state, since a client could have written between
    two answers. Returns the databases of those that are still older."""
    return {
        copy.file.database
        for copy, reading in readers.ask_copies(witnesses, read_copy).values.items()
        if reading.info and any(knows_later_state(peer, reading.info) for peer in witnesses[copy])
    }
