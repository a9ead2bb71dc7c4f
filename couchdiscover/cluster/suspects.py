"""Searches for shard copies that could be incomplete, and watches them until they are verified."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from itertools import permutations, starmap

from msgspec import Struct, field

from couchdiscover.cluster.asking import Readers
from couchdiscover.cluster.comparison import Comparison, read_copy
from couchdiscover.cluster.copies import (
    Copies,
    CopyState,
    Reading,
    Readings,
    knows_later_state,
    spread_sample,
)
from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.cluster.unnamed_files import UnnamedFiles, read_unnamed_files
from couchdiscover.cluster.volumes import lost_volumes
from couchdiscover.couch.shards import Copy, Transfer, count_copies
from couchdiscover.output.log import LOGGER

TRANSFERS = 500
"""The highest number of pairs of copies that one observation compares."""

SAMPLE = 100
"""If there are more files than this, the search reads only some of them."""

UNNAMED_SAMPLE = 500
"""The same for files that no shard map names. ``rebalance`` can leave thousands."""


class Depth(Enum):
    """How much a command reads beyond the questions that every node gets."""

    QUICK = auto()
    """Copies on volumes that could be other ones than before, and a sample of unnamed files."""
    THOROUGH = auto()
    """A sample of the copies on all nodes, all unnamed files, zones, drains and shard splits."""


class CopyWatch(Struct):
    """What a run knows about copies that could be incomplete, from all its observations."""

    _comparison: Comparison = field(default_factory=Comparison)
    _suspects: set[Copy] = field(default_factory=set)
    _searched: set[str] = field(default_factory=set)
    _older: frozenset[str] = frozenset()
    _unnamed: UnnamedFiles = UnnamedFiles()

    def read(self, readers: Readers, depth: Depth) -> Copies:
        """Searches the copies of finished members for evidence that they are incomplete, and
        verifies those. It searches each node once."""
        observation, is_thorough = readers.observation, depth is Depth.THOROUGH
        to_search = set[str]()
        for node in _finished_members(observation):
            named = observation.named.get(node.name, set())
            doubtful = named if node.name in lost_volumes(observation) else named - node.files
            self._suspects.update(Copy(node.name, file) for file in doubtful)
            is_marked = node.marker is not None and node.marker.node == node.name
            if is_thorough or (not is_marked and node.name in observation.prior):
                to_search.add(node.name)
        if to_search - self._searched:
            self._search(readers, to_search, SAMPLE, suspect_if_behind=is_thorough)
        return self._verify(readers, None if is_thorough else UNNAMED_SAMPLE)

    def read_all(self, readers: Readers) -> Copies:
        """Like ``read``, but searches all copies of all nodes, and all unnamed files."""
        self._search(readers, readers.observation.names, None, suspect_if_behind=False)
        return self._verify(readers, None)

    def expect_equal(self, copies: Collection[Copy], readings: Readings) -> None:
        """Watches copies of one range until each has what the others have in these readings."""
        self._suspects.update(copies)
        self._comparison.judge(starmap(Transfer, permutations(copies, 2)), readings)

    def expect_purges(self, transfer: Transfer, seq: int) -> None:
        """Verifies a target only after the source has replicated its purges up to ``seq``."""
        self._comparison.expect_purges(transfer, seq)

    def _search(
        self,
        readers: Readers,
        names: Collection[str],
        sample: int | None,
        *,
        suspect_if_behind: bool,
    ) -> None:
        """Finds copies on these nodes that are empty although others are not, that cannot be read,
        or that are older than their peers remember. It reads at most ``sample`` files, or all."""
        observation = readers.observation
        all_files = sorted({file for name in names for file in observation.named.get(name, ())})
        files = spread_sample(all_files, sample)
        if len(files) < len(all_files):
            LOGGER.info(f"Reading a sample of {len(files)} of {len(all_files):,} shard ranges")
        copies = dict.fromkeys(copy for file in files for copy in observation.copies_near(file))
        answers = readers.ask_copies(copies, read_copy)
        readings = answers.values
        transfers = [
            Transfer(source, target)
            for target in copies
            for source in observation.copies_near(target.file)
            if source.node != target.node
        ]
        witnesses = dict[Copy, list[Reading]]()
        for source, target in transfers:
            own, peer = readings.get(target), readings.get(source)
            if target.node not in names or own is None or own.info is None or peer is None:
                continue
            if own.is_blank and not peer.is_blank:
                self._suspects.add(target)
            if source.file == target.file and knows_later_state(peer, own.info):
                witnesses.setdefault(target, []).append(peer)
        self._older |= _still_older(readers, witnesses)
        if suspect_if_behind:
            behind = self._comparison.judge(transfers, readings)
            self._suspects.update(transfer.target for transfer in behind)
        self._suspects.update(copy for copy in answers.failures if copy.node in observation.names)
        self._searched.update(names)

    def _verify(self, readers: Readers, unnamed_sample: int | None) -> Copies:
        """Reads the unnamed files, and compares the suspects with their sources."""
        observation, comparison = readers.observation, self._comparison
        self._unnamed = read_unnamed_files(readers, comparison, self._unnamed, unnamed_sample)
        suspects = [
            copy
            for copy in sorted(self._suspects)
            if copy.node in observation.names and copy.file in observation.named.get(copy.node, ())
        ]
        transfers = [
            Transfer(source, copy)
            for copy in suspects
            for source in _sources_of(observation, copy)
            if source.node in observation.names
            and not comparison.is_verified(Transfer(source, copy))
        ]
        comparison.compare(readers, transfers[:TRANSFERS])
        unverified = {
            transfer.target for transfer in transfers if not comparison.is_verified(transfer)
        }
        states = {
            copy: CopyState.INCOMPLETE if copy in unverified else _judge_rest(observation, copy)
            for copy in suspects
        }
        return Copies(states, self._older, self._unnamed.unshared, self._unnamed.doubtful)


def _finished_members(observation: Observation) -> list[Node]:
    return [
        node
        for cluster in observation.clusters
        if cluster.finished and len(cluster.names) > 1
        for node in cluster.nodes
    ]


def _still_older(readers: Readers, witnesses: Mapping[Copy, Sequence[Reading]]) -> set[str]:
    """Reads copies again whose peers know a later state, since a client could have written between
    two answers. Returns the databases of those that are still older."""
    return {
        copy.file.database
        for copy, reading in readers.ask_copies(witnesses, read_copy).values.items()
        if reading.info and any(knows_later_state(peer, reading.info) for peer in witnesses[copy])
    }


def _sources_of(observation: Observation, copy: Copy) -> list[Copy]:
    """Returns the copies that can fill this one: those on other nodes that kept their volumes."""
    lost = lost_volumes(observation)
    near = observation.copies_near(copy.file)
    return [other for other in near if other.node != copy.node and other.node not in lost]


def _judge_rest(observation: Observation, copy: Copy) -> CopyState:
    """Judges a copy that has everything that its available sources have."""

    def cover(sources: Iterable[Copy]) -> bool:
        return count_copies(tuple(source.file.range for source in sources), copy.file.range) > 0

    sources = _sources_of(observation, copy)
    if cover(sources):
        available = [source for source in sources if source.node in observation.names]
        return CopyState.COMPLETE if cover(available) else CopyState.NOT_CHECKED
    last_seen = lost_volumes(observation).get(copy.node)
    if last_seen is not None and not copy.file.made_after(last_seen):
        return CopyState.LOST
    return CopyState.COMPLETE  # it is the only copy
