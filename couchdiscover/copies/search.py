"""Searches for shard copies that could be incomplete. With many databases, it reads only some."""

import math
import random
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from itertools import chain, islice

from msgspec import Struct, field

from couchdiscover.asking import Readers
from couchdiscover.cluster.copy_states import Reading, Readings, knows_later_state, replicated_seq
from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.comparison import Comparison, read_copy, read_counts
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile, Transfer
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.net.workers import batches

SAMPLE = 160
"""The shard ranges in a sample: so many with two copies, and so many other ones."""

RANGES_AT_ONCE = 80
"""The shard ranges whose readings are in memory at once."""

SEARCH_SECONDS = 20.0
"""The longest time for which one observation searches. A pod searches no longer if no other pod
serves clients."""

SHORTEST_SEARCH = 1.0
"""Seconds that a search may take even if the deadline is near."""


class Depth(Enum):
    """What a command reads beyond the questions that every node gets. Each depth includes the
    copies on lost volumes, those whose files are missing, and a sample of the unnamed files."""

    NEW_VOLUMES = auto()
    """A sample of the copies on volumes without a marker."""
    COPIES_BEHIND = auto()
    """A sample of the copies on the nodes of this run, with their security objects. If a copy is
    behind, all their copies, for at most ``--timeout``."""
    SAMPLE_AND_OLD_FILES = auto()
    """A sample of the copies on all nodes with their security objects, all unnamed files, zones,
    drains and shard splits."""


class Findings(Struct, frozen=True):
    """What a search has found in some shard ranges."""

    files: Sequence[ShardFile]
    readings: Readings
    behind: Collection[Transfer]
    """Transfers whose checkpoints do not prove that the target has everything."""
    empty: Collection[Copy]
    """Copies that are empty although others are not."""
    uncompared: Collection[Copy]
    """Copies one of whose sources was not read."""
    unread: Collection[Copy]
    """Copies for which a request has failed."""
    older: Collection[str]
    """Databases with a copy that is older than its peers remember."""


class Search(Struct):
    """Reads shard ranges of the nodes ``names`` once: a random sample, and with ``reads_all`` the
    rest, too. Times are on the program's clock.

    Ranges with two copies come first: if the next pod stops, an outdated copy is the only one.
    """

    names: NodeNames = frozenset()
    reads_all: bool = False
    has_found_lag: bool = False
    """Whether a copy was found behind, on a volume that was not lost."""
    older: set[str] = field(default_factory=set)
    """Databases with a copy that is older than its peers remember."""
    _available: NodeNames = frozenset()
    _began_at: float = 0.0
    _first_began_at: float = math.inf
    _read: FileSet = field(default_factory=FileSet)

    def begin(self, names: NodeNames, readers: Readers, *, reads_all: bool = False) -> None:
        """Forgets what was read, and searches the copies of these nodes from now on."""
        self.names, self._available, self.reads_all = names, readers.names, reads_all
        self._began_at, self._read = readers.pool.runtime.clock.now(), FileSet()

    def prepare(self, readers: Readers, depth: Depth) -> float:
        """Begins again if more nodes answer. Returns the time at which the search gives up."""
        policy, names = readers.observation.policy, _nodes_to_search(readers.observation, depth)
        if names - self.names or (names and readers.names - self._available):
            self.begin(names, readers, reads_all=policy.all_copies)
            self._first_began_at = min(self._first_began_at, self._began_at)
        self.extend(depth)
        if policy.all_copies or depth is not Depth.COPIES_BEHIND:
            return math.inf
        seconds = min(SEARCH_SECONDS, policy.timeout / 4 or SEARCH_SECONDS)
        end = self._began_at + max(SHORTEST_SEARCH, seconds)
        return max(end, self._first_began_at + policy.timeout) if _may_search_long(readers) else end

    def note_lag(self, observation: Observation, copies: Iterable[Copy]) -> None:
        """Notes copies that are behind. A lost volume needs no search: all its copies are new."""
        names = self.names - lost_volumes(observation).keys()
        self.has_found_lag |= any(copy.node in names for copy in copies)

    def extend(self, depth: Depth) -> None:
        """Goes beyond the sample if that has shown that the node has missed writes."""
        self.reads_all |= depth is Depth.COPIES_BEHIND and self.has_found_lag

    @property
    def files_read(self) -> FileSet:
        """The ranges whose copies the search has compared, on all available nodes."""
        return self._read

    def has_more(self, observation: Observation) -> bool:
        """Whether ranges are left that it should read."""
        return any(self._room(group, self.reads_all) for group in self._groups(observation))

    def advance(self, readers: Readers, until: float) -> Iterator[Findings]:
        """Reads more ranges, until the program's clock shows this time or none is left."""
        observation = readers.observation
        for files in self._batches(observation):
            is_sampled = not any(self._room(group, False) for group in self._groups(observation))
            only_lag = is_sampled and not observation.policy.all_copies and len(self.names) == 1
            wanted = _without_caught_up(readers, min(self.names), files) if only_lag else files
            findings = _read_ranges(readers, self.names, wanted)
            self.older.update(findings.older)
            yield findings
            self._read.update(files)
            if readers.pool.runtime.clock.now() >= until:
                return

    def _batches(self, observation: Observation) -> Iterator[list[ShardFile]]:
        yield from batches(self._files_left(observation, whole=False), RANGES_AT_ONCE)
        if self.reads_all:  # the sample could have been the reason
            yield from batches(self._files_left(observation, whole=True), RANGES_AT_ONCE)

    def _files_left(self, observation: Observation, *, whole: bool) -> Iterator[ShardFile]:
        for group in self._groups(observation):
            if room := self._room(group, whole):
                left = group - self._read
                databases = left.databases
                random.shuffle(databases)
                yield from islice(chain.from_iterable(map(left.of_database, databases)), room)

    def _room(self, group: FileSet, whole: bool) -> int:
        """Returns how many more ranges of a group are read."""
        wanted = len(group) if whole else min(len(group), SAMPLE)
        return max(0, wanted - len(group & self._read))

    def _groups(self, observation: Observation) -> tuple[FileSet, FileSet]:
        # On a lost volume, all copies are verified anyway.
        names = (self.names & observation.names) - lost_volumes(observation).keys()
        files = FileSet().union(*map(observation.named_on, names)) - observation.new_files
        pairs = files & observation.maps.files_where(lambda names: len(names) == 2)
        return pairs, files - pairs


def _without_caught_up(readers: Readers, name: str, files: Sequence[ShardFile]) -> list[ShardFile]:
    """Leaves out the files of a node whose own checkpoints show that nothing is missing. Those of
    the other nodes only reveal a restored volume, which the sample has ruled out."""
    near = readers.observation.copies_near
    sources = {
        file: [copy for copy in near(file) if copy.node in readers.names - {name}] for file in files
    }
    readings = readers.ask(
        [*(Copy(name, file) for file in files), *chain(*sources.values())],
        lambda copy: copy.node,
        lambda reader, copy: (read_copy if copy.node == name else read_counts)(reader, copy.file),
    ).values

    def has_all(own: Reading | None, source: Reading | None) -> bool:
        if own is None or source is None or own.info is None or source.info is None:
            return False
        seq = replicated_seq(Reading(source.info, own.checkpoints), own)
        return source.is_blank or seq >= source.info.update_seq

    return [
        file
        for file in files
        if Copy(name, file) not in readings
        or not all(has_all(readings[Copy(name, file)], readings.get(s)) for s in sources[file])
    ]


def _read_ranges(readers: Readers, names: NodeNames, files: Sequence[ShardFile]) -> Findings:
    observation = readers.observation
    copies = dict.fromkeys(
        copy
        for file in files
        for copy in observation.copies_near(file)
        if copy.node in readers.names
    )
    answers = readers.ask_copies(copies, read_copy)
    readings, empty, uncompared = answers.values, set[Copy](), set[Copy]()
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
        if peer is None:
            uncompared.add(target)
        elif own is not None and own.is_blank and not peer.is_blank:
            empty.add(target)
        is_same_range = source.file == target.file
        if is_same_range and own and own.info and peer and knows_later_state(peer, own.info):
            witnesses.setdefault(target, []).append(peer)
    behind = Comparison().judge(transfers, readings)
    older = _still_older(readers, witnesses)
    unread = answers.failures.keys()
    return Findings(files, readings, behind.keys(), empty, uncompared, unread, older)


def _still_older(readers: Readers, witnesses: Mapping[Copy, Sequence[Reading]]) -> set[str]:
    """Reads copies again whose peers know a later state, since a client could have written between
    two answers. Returns the databases of those that are still older."""
    return {
        copy.file.database
        for copy, reading in readers.ask_copies(witnesses, read_copy).values.items()
        if reading.info and any(knows_later_state(peer, reading.info) for peer in witnesses[copy])
    }


def finished_members(observation: Observation) -> NodeNames:
    """Returns the members of finished clusters with several nodes."""
    return frozenset(
        node.name
        for cluster in observation.clusters
        if cluster.finished and len(cluster.names) > 1
        for node in cluster.nodes
    )


def _nodes_to_search(observation: Observation, depth: Depth) -> NodeNames:
    nodes = observation.target_nodes
    if depth is Depth.NEW_VOLUMES:
        nodes = tuple(
            node
            for node in nodes
            if node.name in observation.prior
            and not (node.marker and node.marker.node == node.name)
        )
    return finished_members(observation) & {node.name for node in nodes}


def _may_search_long(readers: Readers) -> bool:
    """Whether the run waits for copies, and clients do not wait for this run meanwhile."""
    observation = readers.observation
    is_served = observation.own_pod is None or observation.topology.ready_pods > 0
    return is_served and observation.policy.wait_for_copies and readers.pool.deadline.allows_waiting


def seconds_per_observation(readers: Readers) -> float:
    """Returns how long an observation may search. Most of the run's time is for the rest."""
    deadline = readers.pool.deadline
    if not deadline.allows_waiting:
        return SEARCH_SECONDS
    return max(SHORTEST_SEARCH, min(SEARCH_SECONDS, deadline.seconds_left / 4))
