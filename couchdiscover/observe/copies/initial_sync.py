"""Estimates how far CouchDB has come in synchronizing a node that has returned.

When a node returns, each other node *pushes* (replicates) all shared shards to it. CouchDB does not
report the progress, and reading every copy to find out would slow it down. But the pushes start in
the order of the database names (src/mem3/src/mem3_sync.erl, ``initial_sync``), so we only need to
watch a few copies that are behind. For example, once couchdb-0 has pushed ``orders``, it has at
least begun to push ``accounts`` and ``invoices``. A push that needs several batches goes back into
the queue, and appears in ``internal_replication_jobs`` from then on, so the last step is to wait
for that number to reach 0.

CouchDB documents none of this, and only this module relies on it. It was tested with 3.3.1 and
3.5.2 (tests/observe/copies/test_catch_up.py).

A client's write also triggers a push, out of order. So we treat a push as evidence of progress only
if all of the following are true:

* The target lacked the source's *last* change, so no client has written since the node returned.
* The source has not changed since we read it.
* The push was still missing after ``PUSH_DELAY``, so it was not triggered by a write just before
  the node returned.
* No run of couchdiscover has requested the push.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import NamedTuple

from msgspec import Struct, field

from couchdiscover.cluster.copy_states import Readings, Seqs, replicated_seq, spread_sample
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.shards import ShardFile, Transfer
from couchdiscover.observe.copies.comparison import find_lacking, read_copy
from couchdiscover.observe.readers import Readers

PUSH_DELAY = 6.5
"""CouchDB pushes a file within this many seconds of a write (from the defaults of ``[mem3]
sync_delay`` and ``sync_frequency``, src/mem3/src/mem3_sync_event_listener.erl)."""

POLLED = 4
"""How many of a source's expected pushes one observation samples, in addition to the last two. More
would show progress sooner, but cost more requests."""


class _Route(NamedTuple):
    """The names of a source node and a target node. Each route advances at its own speed."""

    source: str
    target: str

    def files(self, observation: Observation) -> FileSet:
        """Returns the files that the source pushes to the target."""
        return observation.mapped_on(self.source) & observation.mapped_on(self.target)


class _Position(Struct):
    """How far the synchronization has come on one route."""

    reached: str = ""
    """The last database that the source is known to have pushed in name order."""
    expected: Seqs = field(default_factory=dict)
    """Later pushes that could become evidence, each with the source's update sequence."""
    overdue: set[Transfer] = field(default_factory=set)
    """The expected pushes that were still missing after ``PUSH_DELAY``."""

    @property
    def goal(self) -> str:
        """The last database that the source is expected to push."""
        return max((push.file.database for push in self.expected), default=self.reached)

    def choose_polled(self) -> list[Transfer]:
        """Returns an evenly spread sample of the expected pushes, plus the last two."""
        pushes = sorted(self.expected, key=lambda push: push.file)
        return [*dict.fromkeys([*spread_sample(pushes, len(pushes), POLLED), *pushes[-2:]])]

    def note(self, push: Transfer, readings: Readings, *, is_late: bool) -> None:
        """Updates the position from fresh readings of an expected push's source and target.

        A push that has arrived advances ``reached`` only if it was overdue. If it arrived earlier,
        or if its source has changed, it proves nothing and is dropped. ``is_late`` says whether
        ``PUSH_DELAY`` has passed.
        """
        source, target = readings.get(push.source), readings.get(push.target)
        if source is None or target is None or push not in self.expected:
            return
        if source.info is None or source.info.update_seq != self.expected[push]:
            del self.expected[push]  # the source has changed
        elif replicated_seq(source, target) < self.expected[push]:
            self.overdue.update([push] if is_late else [])  # it has not arrived yet
        elif push in self.overdue:
            self.reached = push.file.database
            self.forget([other for other in self.expected if other.file.database <= self.reached])
        else:
            del self.expected[push]  # it arrived so early that a write could have triggered it

    def forget(self, pushes: Iterable[Transfer]) -> None:
        """Stops expecting these pushes."""
        for push in pushes:
            del self.expected[push]


class InitialSync:
    """Tracks CouchDB's synchronization of the ``targets``, the nodes that are behind.

    Times are on the program's clock.
    """

    def __init__(self, began_at: float) -> None:
        """The nodes must have been connected at ``began_at``."""
        self.advanced_at = self._began_at = began_at
        self._has_polled = False
        self._positions = dict[_Route, _Position]()
        self._backlogs = dict[str, int]()
        """By source node, the smallest backlog of changes seen since the last expected push."""

    def expect(self, readers: Readers, behind: Seqs, readings: Readings) -> None:
        """Starts to watch those transfers in ``behind`` whose pushes could become evidence.

        ``behind`` maps each transfer to the update sequence of its source.
        """
        is_late = self._is_late(readers)
        # A push is evidence only if the target lacks the source's last change (see the module).
        last_changes = {
            push: range(seq - 1, seq)
            for push, seq in behind.items()
            if push.source.file == push.target.file
        }
        for push, lacks in find_lacking(readers, last_changes).items():
            position = self._position(_Route(push.source.node, push.target.node))
            if lacks and push.file.database > position.reached:
                position.expected[push] = behind[push]
                position.note(push, readings, is_late=is_late)

    def uncovered_files(
        self, readers: Readers, targets: Collection[str], not_yet_read: FileSet
    ) -> Iterator[ShardFile]:
        """Yields the files in ``not_yet_read`` that no expected push covers.

        Files that no reachable source shares come first. The rest follow in reverse name order,
        until every route has an expected or completed push with a later name. So calling ``expect``
        during the iteration can end it sooner.
        """
        shared = {route: route.files(readers.observation) for route in _routes(readers, targets)}
        yield from not_yet_read.difference(*shared.values())
        for database in reversed(not_yet_read.databases):
            routes = [route for route in shared if self._position(route).goal <= database]
            if not routes:
                return
            for file in not_yet_read.of_database(database):
                if any(file in shared[route] for route in routes):
                    yield file

    def poll(self, readers: Readers, targets: Collection[str]) -> bool:
        """Reads the sources' progress, and returns whether the synchronization seems to be over.

        It is over when each source has made its expected pushes, and has had an empty queue since.
        """
        if not self._has_polled:  # the time for a slow sample must not count as a stall
            self._has_polled, self.advanced_at = True, readers.now()
        routes = _routes(readers, targets)
        positions = [*map(self._position, routes)]
        self._poll_pushes(readers, positions)
        if any(position.expected for position in positions):
            self._backlogs.clear()
            return False
        # A source whose queue we have once seen empty is done, even if clients fill it again.
        busy = {route.source for route in routes if self._backlogs.get(route.source) != 0}
        for name, backlog in readers.ask_nodes(busy, NodeReader.sync_backlog).values.items():
            if name not in self._backlogs or backlog < self._backlogs[name]:
                self._backlogs[name], self.advanced_at = backlog, readers.now()
        return all(self._backlogs.get(name) == 0 for name in busy)

    def forget_backlogs(self) -> None:
        """Makes ``poll`` read the queues again, because they omit a push during its first batch."""
        self._backlogs.clear()

    def has_stalled(self, readers: Readers) -> bool:
        """Whether nothing has advanced for a third of ``--timeout``.

        A shorter silence proves nothing, because pushing a copy that is already up to date leaves
        no trace. The other two thirds remain for reading all copies.
        """
        return readers.now() - self.advanced_at >= readers.observation.policy.timeout / 3

    def _poll_pushes(self, readers: Readers, positions: Collection[_Position]) -> None:
        is_late, requested = self._is_late(readers), readers.observation.memory.pushes_requested
        for position in positions:
            position.forget([push for push in position.expected if push.file.database in requested])
        polled = [(position, push) for position in positions for push in position.choose_polled()]
        readings = readers.ask_copies(chain(*(push for _, push in polled)), read_copy).values
        for position, push in polled:
            before = position.reached
            position.note(push, readings, is_late=is_late)
            if position.reached != before:
                self.advanced_at = readers.now()

    def _is_late(self, readers: Readers) -> bool:
        return readers.now() >= self._began_at + PUSH_DELAY

    def _position(self, route: _Route) -> _Position:
        return self._positions.setdefault(route, _Position())


def _routes(readers: Readers, targets: Collection[str]) -> list[_Route]:
    routes = (_Route(source, target) for target in targets for source in readers.names - {target})
    return sorted(route for route in routes if route.files(readers.observation))
