"""Lets only one run move data at a time, from its first observation to its verdict.

The lease is a setting in the memory of the first pod's node, the *lease node*. It ends at a certain
uptime of that node, so no clocks are compared. It names its last owner also after it has ended. So
a run that reads its own name knows that no other run has had the lease, and a run that reads no
name knows that the lease node has restarted.

A paused process cannot know that its lease has ended: ``couch/writer.py`` has CouchDB refuse its
dangerous requests.

``drain --cancel`` never takes the lease from a drain. It asks the drain to stop, in a second
setting, and waits.
"""

import contextlib
import math
import secrets
import threading
from collections.abc import Iterator, Mapping
from enum import Enum, auto

from msgspec import Struct

from couchdiscover.cluster.nodes import Unavailability
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.goals import CancelDrain, Drain, Goal, chosen_pods
from couchdiscover.couch.answers import CouchFailure, ErrorAnswer
from couchdiscover.couch.reader import ReaderPool
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.lock import KEEP_SECONDS, Lock
from couchdiscover.engine.session import Session
from couchdiscover.errors import Incomplete, NotReadyYet
from couchdiscover.net.deadline import Deadline
from couchdiscover.observe.readers import Readers

LEASE_SECONDS = 20
"""Seconds after which another run can begin if this one has not renewed its lease. That happens
between requests, and one request can take 10 s."""

LEASE_SECTION, LEASE_KEY, CANCEL_KEY = "couchdiscover", "moving", "cancel"

RUNNING = "Another `rebalance` or `drain` is running."
STILL_RUNNING = f"{RUNNING} A cancel stops only a drain of the same pods."
TAKEN = (
    "Stopped, because another `rebalance` or `drain` has taken over. Do not scale down on this "
    "result. Wait for the other run, then repeat this command if it is still needed."
)
CANCELLED = "Stopped by `couchdiscover drain --cancel`. Do not scale down: the pods can have data."


class _Stored(Struct, frozen=True):
    """What the lease node has in its memory."""

    uptime: float
    ends_at: float
    """The uptime at which the lease ends."""
    owner: str | None
    """None if no run has had the lease since the lease node started."""
    cancel: str
    """The last request to stop: a random word, and the pods whose drain is cancelled."""

    @classmethod
    def of(cls, uptime: float, settings: Mapping[str, str]) -> "_Stored":
        text, cancel = settings.get(LEASE_KEY, ""), settings.get(CANCEL_KEY, "")
        if not text:
            return cls(uptime, -math.inf, None, cancel)
        ends_at, _, owner = text.partition(" ")
        # Unknown is not free.
        return cls(uptime, int(ends_at) if ends_at.isdecimal() else math.inf, owner, cancel)


class _State(Enum):
    """What this run knows of its lease."""

    NOT_TAKEN = auto()
    WAITING = auto()
    """Another run had the lease at the last try."""
    TAKEN = auto()
    """Another run could have taken it at the same moment. This run has changed nothing yet."""
    CONFIRMED = auto()
    FORGOTTEN = auto()
    """It was confirmed, and then the lease node has restarted."""

    @property
    def is_held(self) -> bool:
        return self in (_State.TAKEN, _State.CONFIRMED)

    @property
    def was_confirmed(self) -> bool:
        return self in (_State.CONFIRMED, _State.FORGOTTEN)


class _Busy(NotReadyYet):
    retry_after = KEEP_SECONDS


@contextlib.contextmanager
def holding_lease(session: Session, goal: Goal) -> Iterator["Lease"]:
    """Has ``converge`` take the lease at its first observation. The run keeps it to the end of this
    block, and releases it however the block ends."""
    lease = session.lock = Lease(session, goal)
    try:
        yield lease
    finally:
        session.lock = Lock()
        lease.release()


class Lease(Lock):
    """The lease of this run. Its methods raise Incomplete if another run has taken it, or has
    cancelled this drain."""

    def __init__(self, session: Session, goal: Goal) -> None:
        self._session = session
        self._goal = goal
        self._clock = session.runtime.clock
        self._owner = secrets.token_hex(8)
        self._mutex = threading.Lock()  # the lease node's connection is for one thread at a time
        self._pool: ReaderPool | None = None
        self._lease_node: NodeWriter | None = None
        self._pods: frozenset[str] = frozenset()
        self._state = _State.NOT_TAKEN
        self._renewed_at = self._tried_at = -math.inf
        self._known_cancel: str | None = None
        self._ending: str | None = None

    def take(self, observation: Observation) -> bool:
        """Raises NotReadyYet if another run has the lease. Does nothing without the lease node."""
        pod = observation.topology.first
        if pod is None:
            return False
        if unavailable := observation.unavailable.get(pod):
            if unavailable.kind is not Unavailability.NO_ANSWER:
                # It refuses the credentials, or another node has its address.
                self._lease_node = None
            return False
        with self._mutex:
            self._pods = chosen_pods(observation.topology, self._goal)
            lease_node = self._lease_node = self._connect(observation, pod)
            if self._state.is_held:
                return False
            self._ask_drains_to_stop(lease_node)
            self._acquire(lease_node)
        return True

    def keep(self) -> None:
        """Renews the lease if it is time. If that fails, the next ``confirm`` finds out why."""
        if self._ending is not None:
            raise Incomplete(self._ending)
        is_due = self._state.is_held and self._clock.now() - self._tried_at >= KEEP_SECONDS
        if is_due and self._mutex.acquire(blocking=False):
            try:
                with contextlib.suppress(CouchFailure):
                    self._renew()
            finally:
                self._mutex.release()

    def confirm(self) -> None:
        """Of two runs that take the lease at once, one finds out here, before it has changed
        anything. It waits like any run that comes second."""
        with self._mutex:
            self._renew()
            self._state = _State.CONFIRMED

    def confirm_if_due(self) -> None:
        """Confirms the lease between the requests of a step, unless it was just renewed."""
        if not self._state.is_held or self._clock.now() - self._renewed_at >= KEEP_SECONDS:
            self.confirm()

    def release(self) -> None:
        """Lets another run begin at once, unless one has the lease by now. If this fails, the lease
        ends by itself."""
        lease_node, self._lease_node = self._lease_node, None
        if lease_node is None or not self._mutex.acquire(timeout=KEEP_SECONDS):
            return
        try:
            with contextlib.suppress(CouchFailure):
                if self._stored(lease_node).owner == self._owner:
                    self._write(lease_node, 0)
        finally:
            self._mutex.release()

    def _connect(self, observation: Observation, pod: str) -> NodeWriter:
        """Returns a connection that no other request uses, and that works after the deadline."""
        readers = self._session.readers(observation)
        if self._pool is None or self._pool.access.credentials != readers.pool.access.credentials:
            self._pool = readers.pool.with_deadline(Deadline(0, self._clock))
        reader = Readers(observation, self._pool).of_pod(pod)
        reader.join_session(readers.of_pod(pod))
        return NodeWriter(reader)

    def _ask_drains_to_stop(self, lease_node: NodeWriter) -> None:
        """A cancel does this also if the lease is free: a drain could be waiting for it."""
        if isinstance(self._goal, CancelDrain) and self._session.deadline.allows_waiting:
            request = " ".join([secrets.token_hex(8), *sorted(self._pods)])
            lease_node.set_in_memory(LEASE_SECTION, CANCEL_KEY, request)

    def _acquire(self, lease_node: NodeWriter) -> None:
        stored = self._read(lease_node)
        if self._is_busy(stored):
            self._state = _State.WAITING
            raise _Busy(STILL_RUNNING if isinstance(self._goal, CancelDrain) else RUNNING)
        if self._state is _State.WAITING:
            self._state = _State.NOT_TAKEN  # the wait is over, also if the write fails
        self._write(lease_node, stored.uptime + LEASE_SECONDS)
        self._renewed_at = self._tried_at = self._clock.now()
        if self._state is _State.FORGOTTEN:
            self._state = _State.CONFIRMED
        else:
            self._state, self.taken_at = _State.TAKEN, self._renewed_at

    def _is_busy(self, stored: _Stored) -> bool:
        """After a restart of the lease node, the run for which this one has waited comes first."""
        if stored.owner is None:
            return self._state is _State.WAITING and stored.uptime < LEASE_SECONDS
        return stored.owner != self._owner and stored.uptime < stored.ends_at

    def _renew(self) -> None:
        """Raises CouchFailure unless the lease is renewed."""
        lease_node = self._lease_node
        if lease_node is None or not self._state.is_held:
            raise CouchFailure("this run does not have the lease for moving data")
        try:
            stored = self._read(lease_node)
            if stored.owner != self._owner:
                self._state = _State.FORGOTTEN if self._state.was_confirmed else _State.NOT_TAKEN
                raise CouchFailure("this run must take the lease for moving data again")
            self._write(lease_node, stored.uptime + LEASE_SECONDS)
            self._renewed_at = self._clock.now()
        except ErrorAnswer as failure:
            if failure.status in (401, 403):  # five of these would lock the account
                self._lease_node = None
            raise
        finally:
            self._tried_at = self._clock.now()

    def _read(self, lease_node: NodeWriter) -> _Stored:
        """Reads the lease. Raises Incomplete if this run must end."""
        stored = self._stored(lease_node)
        is_new = self._known_cancel is not None and stored.cancel != self._known_cancel
        self._known_cancel = stored.cancel
        if is_new and self._is_cancelled_by(stored.cancel):
            self._ending = CANCELLED
        elif self._state.was_confirmed and stored.owner not in (None, self._owner):
            self._ending = TAKEN
        if self._ending is not None:
            raise Incomplete(self._ending)
        return stored

    def _is_cancelled_by(self, request: str) -> bool:
        """A request without pods is for all pods."""
        if not request or not isinstance(self._goal, Drain):
            return False
        _, *pods = request.split(" ")
        return not pods or not self._pods.isdisjoint(pods)

    @staticmethod
    def _stored(lease_node: NodeWriter) -> _Stored:
        return _Stored.of(lease_node.uptime(), lease_node.config().get(LEASE_SECTION, {}))

    def _write(self, lease_node: NodeWriter, ends_at: float) -> None:
        lease = f"{ends_at:.0f} {self._owner}"
        lease_node.set_in_memory(LEASE_SECTION, LEASE_KEY, lease)
