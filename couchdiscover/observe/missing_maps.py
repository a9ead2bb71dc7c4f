"""Tells which nodes lack shard maps that the other members had when they were first read.

A node calls itself ready long before it has them: 15,000 maps took 37 to 61 s (CouchDB 3.5.2).
Until a map arrives, its database "does not exist" through this node. Until a deletion arrives, a
deleted database still exists. The goal is fixed, so databases that clients create or delete later
keep no node waiting.
"""

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct, field

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import StalledMaps
from couchdiscover.couch.answers import Revisions
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shard_maps import ShardMaps
from couchdiscover.couch.shards import DBS
from couchdiscover.net.workers import batches
from couchdiscover.observe.join_conflicts import MAPS_AT_ONCE
from couchdiscover.output.progress import Progress, Report, Work
from couchdiscover.parallel.readers import Answers, Readers

MAPS_SECONDS = 600.0
"""The longest time for reading the shard maps of a node. There can be a hundred thousand."""

RING_SECONDS = 20.0
"""Seconds after which a node that has got no shard map gets them directly. CouchDB passes ``_dbs``
from each node to the next, so one stuck push keeps a map from all later nodes: twice for over five
minutes, with CouchDB 3.3.1."""


class MissingMaps(Struct):
    """The revisions that the nodes of a run must get, and those that each node still lacks. It
    sends no request while all nodes have equal maps."""

    report: Report
    _wanted: ShardMaps = field(default_factory=ShardMaps)
    _deletions: dict[str, str] = {}
    """The revisions that delete shard maps, by database."""
    _lacking: dict[str, list[str]] = {}
    """By node name, the databases whose shard maps could be missing or outdated there."""
    _total: int = 0
    """What the nodes that lacked anything must have together."""
    _has_goal: bool = False
    _arrivals: dict[str, tuple[int, float]] = {}
    """By node name, how many maps it lacks, and since when."""

    def find_stalled(self, counts: Mapping[str, int], now: float) -> dict[str, StalledMaps]:
        """Returns by node name some maps that have not arrived for ``RING_SECONDS``, once in that
        time. ``counts`` is the last result of ``count``."""
        arrivals, stalled = dict[str, tuple[int, float]](), dict[str, StalledMaps]()
        for name, count in counts.items():
            earlier, since = self._arrivals.get(name, (0, now))
            is_stalled = count == earlier and now - since >= RING_SECONDS
            if is_stalled and (databases := self._lacking.get(name)):
                stalled[name] = StalledMaps(tuple(databases[:MAPS_AT_ONCE]), since)
            arrivals[name] = count, since if count == earlier and not is_stalled else now
        self._arrivals = arrivals
        return stalled

    def count(self, readers: Readers, *, has_same_nodes: bool) -> Answers[str, int]:
        """Returns by node name how many shard maps and deletions are missing, and which nodes have
        not answered. After a node has come or gone, the present maps become part of the goal."""
        observation, failures = readers.observation, dict[str, str]()
        if observation.coordinator is None:
            self._has_goal = False
            return Answers({}, {})
        members = observation.cluster_of(observation.coordinator).nodes
        targets = [node for node in members if node in observation.target_nodes]
        if not (has_same_nodes and self._has_goal):
            failures = self._extend_goal(readers.with_relays(), members, targets)
            self._has_goal = not failures
        behind = [node.name for node in targets if self._lacking.get(node.name)]
        answers = readers.ask(behind, lambda name: name, self._still_lacking, MAPS_SECONDS)
        self._lacking |= answers.values
        counts = {name: len(databases) for name, databases in answers.values.items() if databases}
        if failures and len(members) == 1:  # no source is read, so anything could be missing
            counts = dict.fromkeys((node.name for node in targets), 1) | counts
        if behind and not answers.failures:
            self.report(Progress(Work.SHARD_MAPS, sum(counts.values()), self._total, "shard maps"))
        return Answers(counts, failures | answers.failures)

    def _extend_goal(
        self, readers: Readers, members: Sequence[Node], targets: Sequence[Node]
    ) -> dict[str, str]:
        """Returns the failures by node name. What is known to be missing stays in the goal, also if
        the node that has it does not answer any more."""
        if not any(self._lacking.values()):
            self._wanted, self._deletions = ShardMaps(), {}
        outside = _read_outside(readers, members)
        maps = {node.name: node.maps for node in members if node.edits} | outside.values
        earlier = [self._wanted] if self._wanted else []
        self._wanted = ShardMaps.latest([*maps.values(), *earlier])
        deletions = self._read_deletions(readers, maps)
        for found in deletions.values.values():
            self._deletions |= found
        for node in targets:
            self._lacking[node.name] = sorted(
                {*self._wanted.differences(node.maps), *self._deletions}
            )
        behind = sum(1 for node in targets if self._lacking[node.name])
        self._total = behind * len(self._wanted)
        return outside.failures | deletions.failures

    def _read_deletions(
        self, readers: Readers, maps: Mapping[str, ShardMaps]
    ) -> Answers[str, dict[str, str]]:
        """A node without a shard map has either not got it yet, or has deleted it."""
        absent = {
            name: [database for database in self._wanted.differences(own) if database not in own]
            for name, own in maps.items()
        }
        return readers.ask(
            filter(absent.get, absent),
            lambda name: name,
            lambda reader, name: reader.deleted_databases(absent[name]),
            MAPS_SECONDS,
        )

    def _still_lacking(self, reader: NodeReader, name: str) -> list[str]:
        """A node also knows the revisions that later ones have replaced."""
        return [
            database
            for databases in batches(self._lacking[name], MAPS_AT_ONCE)
            for database in reader.file_lacks(DBS, self._revisions_of(databases))
        ]

    def _revisions_of(self, databases: Iterable[str]) -> Revisions:
        revisions = Revisions()
        for database in databases:
            if database in self._wanted:
                revisions[database] = [self._wanted[database].revision]
            if database in self._deletions:
                revisions.setdefault(database, []).append(self._deletions[database])
        return revisions


def _read_outside(readers: Readers, members: Sequence[Node]) -> Answers[str, ShardMaps]:
    """Returns the shard maps of members outside the StatefulSet. With a StatefulSet for each zone,
    a pod can have no other peer. If it has one, equal numbers of databases spare this reading."""
    databases = len(readers.observation.maps) if len(members) > 1 else None

    def read(reader: NodeReader, _: str) -> ShardMaps | None:
        return None if reader.dbs_info().documents == databases else reader.shard_maps()

    answers = readers.ask(readers.relays, lambda name: name, read, MAPS_SECONDS)
    return Answers({name: maps for name, maps in answers.values.items() if maps}, answers.failures)
