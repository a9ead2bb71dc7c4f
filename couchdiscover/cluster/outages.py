"""Remembers which nodes were away during a run, and which shard files cannot be read."""

from collections.abc import Iterable

from msgspec import Struct, field

from couchdiscover.cluster.asking import Readers
from couchdiscover.cluster.comparison import read_copy
from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import ErrorAnswer
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile

GRACE_SECONDS = 30.0
"""Seconds after which a node that has stopped to answer counts as down, and a file with errors as
unreadable. A busy node misses single requests."""

UPTIME_SECONDS = 2.0
"""How far a node's uptime can seem to go back: its clock is read in whole seconds."""


class _Seen(Struct, frozen=True):
    at: float
    uptime: float
    volume: str


class Returns(Struct, frozen=True):
    """The nodes that could have missed writes since the last observation, because they were
    unavailable, cut off or ``restarted``, and those that have a ``new_volume``."""

    restarted: NodeNames
    new_volume: NodeNames


class Outages(Struct):
    """What the observations of a run have shown. Times are on the program's clock."""

    _now: float = 0.0
    _seen: dict[str, _Seen] = field(default_factory=dict)
    _away: NodeNames = frozenset()
    _failing_since: dict[Copy, float] = field(default_factory=dict)

    def note_nodes(self, observation: Observation, now: float) -> Returns:
        """Notes the nodes of an observation, and returns those that have come back."""
        self._now = now
        known = [node for node in observation.nodes if node.name in self._seen]
        cut_off = {node.name for node in observation.nodes if _is_cut_off(observation, node)}
        restarted = {
            node.name
            for node in known
            if node.name in self._away - cut_off
            or node.uptime < self._seen[node.name].uptime - UPTIME_SECONDS
        }
        new_volume = {node.name for node in known if node.uuid != self._seen[node.name].volume}
        self._seen |= {node.name: _Seen(now, node.uptime, node.uuid) for node in observation.nodes}
        self._away = frozenset(self._seen.keys() - observation.names | cut_off)
        return Returns(frozenset(restarted), frozenset(new_volume))

    def has_just_answered(self, node: str) -> bool:
        """Whether a node has answered within ``GRACE_SECONDS``."""
        return node in self._seen and self._now - self._seen[node].at < GRACE_SECONDS

    def read_files(self, readers: Readers, more: Iterable[Copy]) -> None:
        """Reads the files that have failed before, and ``more``."""
        copies = [*self._failing_since, *more]
        answers = readers.ask_copies(copies, _is_readable)
        for copy in copies:
            if answers.values.get(copy):
                self._failing_since.pop(copy, None)
            elif copy in answers.values:
                self._failing_since.setdefault(copy, self._now)
            else:  # no answer says nothing about the file
                self._failing_since[copy] = self._now

    def is_failing(self, copy: Copy) -> bool:
        """Whether the last read of a file has failed."""
        return copy in self._failing_since

    def is_unreadable(self, copy: Copy) -> bool:
        """Whether its node has answered with errors for ``GRACE_SECONDS``."""
        return self._now - self._failing_since.get(copy, self._now) >= GRACE_SECONDS

    @property
    def failing(self) -> CopySet:
        """The files whose last read has failed."""
        return CopySet(self._failing_since)

    @property
    def unreadable(self) -> set[Copy]:
        """The files for which ``is_unreadable`` is true."""
        return {*filter(self.is_unreadable, self._failing_since)}


def _is_cut_off(observation: Observation, node: Node) -> bool:
    return not node.members & observation.names <= node.connected


def _is_readable(reader: NodeReader, file: ShardFile) -> bool:
    try:
        read_copy(reader, file)
    except ErrorAnswer as failure:
        if failure.status in (401, 403):
            raise
        return False
    return True
