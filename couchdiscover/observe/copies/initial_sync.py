"""Estimates how far CouchDB has come in synchronizing a node that has returned.

When a node returns, each other node *pushes* (replicates) all shared shards to it. CouchDB does not
report the progress, and reading every copy to find out would slow it down. But the pushes start in
the order of the database names (src/mem3/src/mem3_sync.erl, ``initial_sync``), so we only need to
watch a few copies that are behind. For example, once couchdb-0 has pushed ``orders``, it has at
least begun to push ``accounts`` and ``invoices``. A push that needs several batches goes back into
the source's queue. From then on, its remaining changes count towards the source's *backlog*
(``internal_replication_jobs``, which despite its name counts changes), so the last step is to wait
for the backlog to reach 0.

CouchDB documents none of this, and only this module relies on it. It was tested with 3.3.1 and
3.5.2 (tests/observe/copies/test_catch_up.py).

A client's write also triggers a push, out of order: ``orders`` could arrive while the
synchronization is still at ``accounts``. So the arrival of a push is evidence of progress only if
all of the following are true:

* The target lacked the source's *last* change. CouchDB sends a client's write directly to all
  connected copies, apart from pushing it later. So a last change that the target lacks dates from
  before its return, and no write since then can have triggered the push.
* The source has not changed since we read it.
* The push was still missing after ``PUSH_DELAY``, so it was not triggered by a write just before
  the node returned. We call such a push *overdue*.
* No run of couchdiscover has requested the push.

For example, couchdb-2 is back at second 0, and lacks the last change of ``orders``. The change is
still missing at second 7, so the push is overdue. When it has arrived at second 20, and the source
is unchanged, the synchronization has reached ``orders``.

Start reading at ``InitialSync``. In the code, a push is identified by its ``Transfer``, the pair of
its source copy and its target copy.
"""

from collections.abc import Collection, Iterable, Iterator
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
    """How far the synchronization has come on one route, in the order of the database names."""

    last_pushed: str = ""
    """The last database that the source is known to have pushed in name order."""
    expected: Seqs = field(default_factory=dict)
    """Later pushes that could become evidence, each with the source's update sequence."""
    overdue: set[Transfer] = field(default_factory=set)
    """The expected pushes that were still missing after ``PUSH_DELAY``."""

    @property
    def last_expected(self) -> str:
        """The last database that the source is expected to push."""
        return max((push.file.database for push in self.expected), default=self.last_pushed)

    def choose_polled(self) -> list[Transfer]:
        """Returns an evenly spread sample of the expected pushes, plus the last two.

        The sample shows that the route is advancing, and the last pushes show when it is done.
        """
        pushes = sorted(self.expected, key=lambda push: push.file)
        return [*dict.fromkeys([*spread_sample(pushes, len(pushes), POLLED), *pushes[-2:]])]

    def check_arrival(self, push: Transfer, readings: Readings, *, is_past_delay: bool) -> None:
        """Updates the position from fresh readings of an expected push's source and target.

        A push that has arrived advances ``last_pushed`` only if it was overdue. If it arrived
        earlier, or if its source has changed, it proves nothing and is dropped. ``is_past_delay``
        says whether ``PUSH_DELAY`` has passed.
        """
        source, target = readings.get(push.source), readings.get(push.target)
        if source is None or target is None or push not in self.expected:
            return
        if source.info is None or source.info.update_seq != self.expected[push]:
            del self.expected[push]  # the source has changed
        elif replicated_seq(source, target) < self.expected[push]:
            if is_past_delay:  # and it has still not arrived
                self.overdue.add(push)
        elif push in self.overdue:  # it has arrived, so all earlier databases have had their turn
            self.last_pushed = push.file.database
            self.forget([old for old in self.expected if old.file.database <= self.last_pushed])
        else:
            del self.expected[push]  # it arrived so early that a write could have triggered it

    def forget(self, pushes: Iterable[Transfer]) -> None:
        """Stops expecting these pushes."""
        for push in pushes:
            del self.expected[push]


class InitialSync:
    """Tracks CouchDB's synchronization of the *targets*, the nodes that are behind.

    The search for outdated copies (``search.py``) uses it as follows:

    1. It reads the files from ``uncovered_files``, and passes those that are behind to ``expect``.
    2. It calls ``poll`` repeatedly, until that returns True. If ``has_stalled``, it stops relying
       on CouchDB and reads all copies, which only costs time.
    3. It calls ``forget_backlogs``, reads a second sample of copies, and polls again to confirm.

    After that, the unread copies are assumed to be complete. If both the estimate and the sample
    are wrong, a pod can therefore become Ready while CouchDB is still completing some copies.

    Times are in seconds, as returned by ``Readers.now``.
    """

    def __init__(self, began_at: float) -> None:
        """The nodes must have been connected at ``began_at``."""
        self.advanced_at = self._began_at = began_at  # `advanced_at` is the time of last progress
        self._has_polled = False
        self._positions = dict[_Route, _Position]()
        self._min_backlogs = dict[str, int]()
        """By source node, the smallest backlog that ``poll`` has read. A new minimum is progress,
        and 0 means that the source is done. Empty while any push is still expected."""

    def expect(self, readers: Readers, behind: Seqs, readings: Readings) -> None:
        """Starts to watch those transfers in ``behind`` whose pushes could become evidence.

        ``behind`` maps each transfer to the update sequence of its source. ``readings`` are the
        counts and checkpoints of the copies.
        """
        is_past_delay = self._is_past_delay(readers)
        # Ask each target whether it lacks the one change after `seq - 1`, the source's last. Ranges
        # differ if only one node has split its shard. We skip such pairs, because the change could
        # belong to a range that the target does not store.
        last_changes = {
            push: range(seq - 1, seq)
            for push, seq in behind.items()
            if push.source.file == push.target.file
        }
        for push, lacks in find_lacking(readers, last_changes).items():
            position = self._position(_Route(push.source.node, push.target.node))
            if lacks and push.file.database > position.last_pushed:
                position.expected[push] = behind[push]
                position.check_arrival(push, readings, is_past_delay=is_past_delay)

    def uncovered_files(
        self, readers: Readers, targets: Collection[str], not_yet_read: FileSet
    ) -> Iterator[ShardFile]:
        """Yields the files in ``not_yet_read`` about which the expected pushes will prove nothing.

        The arrival of ``orders`` vouches for ``accounts``, but not for ``users``. So we go
        backwards from the last name, and the caller reads each file. If it finds ``orders`` behind
        and passes it to ``expect``, that push covers all earlier names on its route.

        The caller must call ``expect`` *while* it iterates, because the loop below re-reads
        ``last_expected`` for each database, and ends early only when every route is covered.

        Files that no reachable source shares come first, because no push will ever cover them.
        """
        shared = {route: route.files(readers.observation) for route in _routes(readers, targets)}
        yield from not_yet_read.difference(*shared.values())
        for database in reversed(not_yet_read.databases):
            # `<=`, because the push of one range does not cover the database's other ranges.
            routes = [route for route in shared if self._position(route).last_expected <= database]
            if not routes:
                return
            for file in not_yet_read.of_database(database):
                if any(file in shared[route] for route in routes):
                    yield file

    def poll(self, readers: Readers, targets: Collection[str]) -> bool:
        """Reads the sources' progress, and returns whether the synchronization seems to be over.

        It is over when each source has made its expected pushes, and its backlog has since been 0.
        A new lowest backlog is progress for ``has_stalled``: of 900, 400, 650 and 0, all but 650.
        """
        # The search can take long before the first poll, which must not count as a stall.
        if not self._has_polled:
            self._has_polled, self.advanced_at = True, readers.now()
        routes = _routes(readers, targets)
        positions = [*map(self._position, routes)]
        self._poll_pushes(readers, positions)
        if any(position.expected for position in positions):
            # A backlog of 0 proves nothing yet, because pushes that have not begun do not count.
            self._min_backlogs.clear()
            return False
        # A source whose backlog was once 0 is done, even if clients' writes raise it again.
        busy = {route.source for route in routes if self._min_backlogs.get(route.source) != 0}
        for name, backlog in readers.ask_nodes(busy, NodeReader.sync_backlog).values.items():
            if name not in self._min_backlogs or backlog < self._min_backlogs[name]:
                self._min_backlogs[name], self.advanced_at = backlog, readers.now()
        return all(self._min_backlogs.get(name) == 0 for name in busy)

    def forget_backlogs(self) -> None:
        """Makes ``poll`` read the backlogs again.

        A backlog can have been 0 too early, because CouchDB does not count a push while its
        first batch is running.
        """
        self._min_backlogs.clear()

    def has_stalled(self, readers: Readers) -> bool:
        """Whether nothing has advanced for a third of ``--timeout``.

        A shorter silence proves nothing, because pushing a copy that is already up to date leaves
        no trace. The other two thirds remain for reading all copies.
        """
        return readers.now() - self.advanced_at >= readers.observation.policy.timeout / 3

    def _poll_pushes(self, readers: Readers, positions: Collection[_Position]) -> None:
        is_past_delay = self._is_past_delay(readers)
        # A push that this run has requested arrives out of order, so it is no evidence.
        requested = readers.observation.memory.pushes_requested
        for position in positions:
            position.forget([push for push in position.expected if push.file.database in requested])
        polled = [(position, push) for position in positions for push in position.choose_polled()]
        copies = [copy for _, push in polled for copy in (push.source, push.target)]
        readings = readers.ask_copies(copies, read_copy).values
        for position, push in polled:
            before = position.last_pushed
            position.check_arrival(push, readings, is_past_delay=is_past_delay)
            if position.last_pushed != before:
                self.advanced_at = readers.now()

    def _is_past_delay(self, readers: Readers) -> bool:
        return readers.now() >= self._began_at + PUSH_DELAY

    def _position(self, route: _Route) -> _Position:
        return self._positions.setdefault(route, _Position())


def _routes(readers: Readers, targets: Collection[str]) -> list[_Route]:
    routes = (_Route(source, target) for target in targets for source in readers.names - {target})
    return sorted(route for route in routes if route.files(readers.observation))
