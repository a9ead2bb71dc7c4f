"""Ensures that only one run moves data at a time, from its first read of the cluster to its end.

Moves are only safe while at most one copy of each range is moving (``phases.py``), which two
independent runs could not ensure. So we keep a *lease* as an in-memory setting of the first pod's
node, the *lease node*. For example, ``[couchdiscover] moving = 5020 9f3c…`` means that the run with
the random name 9f3c… holds the lease until that node has been up for 5020 seconds. Using the node's
uptime avoids comparing the clocks of different machines. Unlike a document, a setting in memory can
still be written when the node's volume is full. In return, it has no ``_rev`` that would reject a
simultaneous write, so a run must read its name back before it acts (``Lease.confirm``).

The setting keeps the name of its last owner after it has expired. So a run that reads its own name
knows that no other run has held the lease in between, and a run that reads no name knows that the
lease node has restarted.

A paused process cannot notice that its lease has expired. So the session sends a write only if the
lease was just renewed (``Lease.confirm_if_due``). A pause can still begin right after that check,
which is why dangerous requests also carry a short-lived cookie (``couch/sessions.py``).

``drain --cancel`` never takes the lease away from a drain. It asks the drain to stop, through a
second setting, and waits.
"""

import contextlib
import math
import secrets
import threading
from collections.abc import Iterator
from enum import Enum, auto
from typing import NoReturn

from msgspec import Struct

from couchdiscover.cluster.nodes import Unavailability
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.move.goals import CancelDrain, Drain, Goal, chosen_pods
from couchdiscover.couch.failures import CouchFailure, ErrorAnswer
from couchdiscover.couch.reader import ReaderPool
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.lock import RENEWAL_CHECK_SECONDS, Lock
from couchdiscover.engine.session import Session
from couchdiscover.errors import Incomplete, NotReadyYet
from couchdiscover.observe.readers import Readers

LEASE_SECONDS = 20
"""How long a lease lasts without renewal, and thus how long a killed run can block the next one.

The lease is only renewed between requests, so it must outlast a request, which can take 10 s.
"""

LEASE_SECTION, LEASE_KEY, CANCEL_KEY = "couchdiscover", "moving", "cancel"

RUNNING = "Another `rebalance` or `drain` is running."
STILL_RUNNING = f"{RUNNING} A cancel stops only a drain of the same pods."
TAKEN_OVER = (
    "Stopped, because another `rebalance` or `drain` has taken over. Do not scale down on this "
    "result. Wait for the other run, then repeat this command if it is still needed."
)
CANCELLED = "Stopped by `couchdiscover drain --cancel`. Do not scale down: the pods can have data."


class _Stored(Struct, frozen=True):
    """The lease and the cancel request, as read from the lease node."""

    uptime: float
    """The lease node's current uptime, in seconds."""
    ends_at: float
    """The uptime at which the lease expires."""
    owner: str | None
    """The name of the last run that held the lease. None if none has since the lease node
    started."""
    cancel: str
    """The last cancel request: a random word that makes it unique, followed by the pods
    concerned."""

    @classmethod
    def read(cls, lease_node: NodeWriter) -> "_Stored":
        uptime, settings = lease_node.uptime(), lease_node.config().get(LEASE_SECTION, {})
        text, cancel = settings.get(LEASE_KEY, ""), settings.get(CANCEL_KEY, "")
        if not text:
            return cls(uptime, -math.inf, None, cancel)
        ends_at, _, owner = text.partition(" ")
        # A lease that we cannot parse is treated as held, not as free.
        return cls(uptime, int(ends_at) if ends_at.isdecimal() else math.inf, owner, cancel)


class _State(Enum):
    """What this run knows of its lease.

      from                 to          when
      NOT_TAKEN            WAITING     ``take`` finds the lease busy
      NOT_TAKEN, WAITING   TAKEN       ``take`` writes our name
      TAKEN                CONFIRMED   ``confirm`` reads our name back
      TAKEN                NOT_TAKEN   a renewal finds another name, or none
      CONFIRMED            FORGOTTEN   a renewal finds no name, or is interrupted by a pause
      FORGOTTEN            CONFIRMED   ``take`` writes our name again

    If a run finds another name after its lease was confirmed, it stops for good.
    """

    NOT_TAKEN = auto()
    WAITING = auto()
    """Another run held the lease at the last attempt."""
    TAKEN = auto()
    """This run has written its name, but another run could have overwritten it at the same moment.
    This run has not changed the cluster yet."""
    CONFIRMED = auto()
    """This run has read its own name back, and may change the cluster."""
    FORGOTTEN = auto()
    """The lease was confirmed, but the lease node has since restarted and lost it, or a renewal
    could have overwritten the name of another run."""

    @property
    def is_held(self) -> bool:
        return self in (_State.TAKEN, _State.CONFIRMED)

    @property
    def was_confirmed(self) -> bool:
        return self in (_State.CONFIRMED, _State.FORGOTTEN)


class _Busy(NotReadyYet):
    """Another run holds the lease, so the loop should try again shortly."""

    retry_after = RENEWAL_CHECK_SECONDS


@contextlib.contextmanager
def holding_lease(session: Session, goal: Goal) -> Iterator[None]:
    """Installs a lease as the session's lock, and releases it however the block ends.

    The lease is not taken here: the engine's loop takes it at its first observation.
    """
    lease = session.lock = Lease(session, goal)
    try:
        yield
    finally:
        session.lock = Lock()  # the engine's default, which locks nothing
        lease.release()


class Lease(Lock):
    """This run's side of the lease.

    * The engine's loop calls ``take`` after observing, and ``confirm`` before it acts.
    * Writes and the waits within steps call ``confirm_if_due``, and so fail if the lease is gone.
    * Pauses and reads call ``renew_if_due``, which ignores a renewal whose request fails.
    * ``holding_lease`` calls ``release`` at the end.

    ``RENEWAL_CHECK_SECONDS`` (2 s) is the interval of the renewals. It is also the pause before
    we try a busy lease again, and how long ``release`` waits for another thread's request to end.

    The methods raise Incomplete if another run has taken over the lease, or has cancelled this
    drain.
    """

    def __init__(self, session: Session, goal: Goal) -> None:
        self._session = session
        self._goal = goal
        self._clock = session.runtime.clock
        self._owner = secrets.token_hex(8)
        self._mutex = threading.Lock()  # the lease node's connection is for one thread at a time
        self._pool: ReaderPool | None = None
        self._lease_node: NodeWriter | None = None
        """The connection that ``take`` has made, or None while we must not use one."""
        self._chosen_pods: frozenset[str] = frozenset()
        """The pods that this run drains, or whose drain it cancels. ``take`` sets them."""
        self._state = _State.NOT_TAKEN
        self._renewed_at = self._tried_at = -math.inf
        """When a renewal last succeeded, and when one was last attempted."""
        self._known_cancel: str | None = None
        """The cancel request at our last read, or None before the first read."""
        self._stop_message: str | None = None
        """Why this run must stop, once it was cancelled or has lost the lease to another run."""

    def take(self, observation: Observation) -> bool:
        """Takes the lease unless this run already holds it. Raises NotReadyYet if another run does.

        True tells the loop to observe again, because another run could have changed the cluster
        until now. False does not imply that we hold the lease, because the lease node can be
        unavailable. Only ``confirm`` guarantees that.
        """
        pod = observation.topology.first
        if pod is None:
            return False
        if unavailable := observation.unavailable.get(pod):
            if unavailable.kind is not Unavailability.NO_ANSWER:
                # Stop using the connection: the node rejects our credentials, or its address now
                # belongs to another node.
                self._lease_node = None
            return False
        with self._mutex:
            self._chosen_pods = chosen_pods(observation.topology, self._goal)
            lease_node = self._lease_node = self._connect(observation, pod)
            if self._state.is_held:
                return False
            self._ask_drains_to_stop(lease_node)
            self._acquire(lease_node)
        return True

    def renew_if_due(self) -> None:
        """Renews the lease if that is due. A failed request is left for the next ``confirm`` to
        detect.

        Each request of the run is preceded by this. If another thread is already renewing, we go on
        without waiting, unless the lease could have expired, as after a pause of the process. Our
        request could then overtake the news that another run has taken over.
        """
        could_have_expired = self._clock.now() - self._renewed_at >= LEASE_SECONDS
        if self._is_due() and self._mutex.acquire(blocking=could_have_expired):
            try:
                with contextlib.suppress(CouchFailure):
                    if self._is_due():  # unless the other thread has just tried
                        self._renew()
            finally:
                self._mutex.release()
        if self._stop_message is not None:
            raise Incomplete(self._stop_message)

    def _is_due(self) -> bool:
        is_active = self._state.is_held and self._stop_message is None
        return is_active and self._clock.now() - self._tried_at >= RENEWAL_CHECK_SECONDS

    def confirm(self) -> None:
        """Checks that this run still holds the lease, and renews it. Raises CouchFailure if that
        fails.

        Reading and writing the setting is not atomic, so two runs can both find the lease free and
        write their names. The later write wins. A whole observation of the cluster lies between
        ``take`` and this check, so normally both writes have arrived, and the loser finds out here,
        before it has changed anything. It then waits like any run that comes second. If the other
        write arrives even later, the next renewal that reads the other name stops this run.
        """
        with self._mutex:
            self._renew()
            self._state = _State.CONFIRMED

    def confirm_if_due(self) -> None:
        """Confirms the lease unless it was just renewed. Raises a plain CouchFailure otherwise.

        The lease node's own failure must not pass for the response to the write that we prevent.
        For example, a restart treats ``NoAnswer`` as a success.
        """
        with self._mutex:
            is_fresh = self._clock.now() - self._renewed_at < RENEWAL_CHECK_SECONDS
            if is_fresh and self._state.is_held:
                return
            try:
                self._renew()
            except CouchFailure as failure:
                raise CouchFailure(f"failed to confirm the lease: {failure}") from failure

    def release(self) -> None:
        """Ends the lease, if it is still ours, so that another run can begin at once.

        Failures are ignored, because the lease then expires by itself.
        """
        lease_node, self._lease_node = self._lease_node, None
        if lease_node is None or not self._mutex.acquire(timeout=RENEWAL_CHECK_SECONDS):
            return
        try:
            with contextlib.suppress(CouchFailure):
                if _Stored.read(lease_node).owner == self._owner:
                    self._write(lease_node, 0)  # expired, but still with our name
        finally:
            self._mutex.release()

    def _connect(self, observation: Observation, pod: str) -> NodeWriter:
        """Returns a dedicated connection to the lease node.

        It ignores the run's deadline, so that the lease can still be released after a timeout.
        """
        readers = self._session.readers(observation)
        if self._pool is None or self._pool.access.credentials != readers.pool.access.credentials:
            # A deadline of 0 is special: it never shortens a request.
            self._pool = readers.pool.with_deadline(0)
        reader = Readers(observation, self._pool).of_pod(pod)
        reader.join_session(readers.of_pod(pod))  # CouchDB's login cookie, not our `Session`
        return NodeWriter(reader)

    def _ask_drains_to_stop(self, lease_node: NodeWriter) -> None:
        """Writes the request to stop, if this run is a ``drain --cancel`` with a timeout above 0.

        This happens even if the lease is free, because a drain could be waiting to take it.
        """
        if isinstance(self._goal, CancelDrain) and self._session.deadline.allows_waiting:
            request = " ".join([secrets.token_hex(8), *sorted(self._chosen_pods)])
            lease_node.set_in_memory(LEASE_SECTION, CANCEL_KEY, request)

    def _acquire(self, lease_node: NodeWriter) -> None:
        stored = self._read_or_stop(lease_node)
        if self._is_busy(stored):
            self._state = _State.WAITING
            raise _Busy(STILL_RUNNING if isinstance(self._goal, CancelDrain) else RUNNING)
        # Leave WAITING before the write, which can fail, so that `_is_busy` stops holding us back.
        if self._state is _State.WAITING:
            self._state = _State.NOT_TAKEN
        self._write(lease_node, stored.uptime + LEASE_SECONDS)
        self._renewed_at = self._tried_at = self._clock.now()
        # `taken_at`, inherited from `Lock`, is the time since which no other run has held the
        # lease. A drain counts its last wait from no earlier than this (`command.py`), because
        # until then another run could have edited the shard maps. The time stays the same after a
        # restart of the lease node, because we have found no other owner.
        if self._state is _State.FORGOTTEN:
            self._state = _State.CONFIRMED
        else:
            self._state, self.taken_at = _State.TAKEN, self._renewed_at

    def _is_busy(self, stored: _Stored) -> bool:
        """Whether this run has to leave the lease to another run.

        A restart of the lease node erases the lease. A run that was already waiting then holds back
        until the node has been up for ``LEASE_SECONDS``, so that the previous owner can take the
        lease again.
        """
        if stored.owner is None:
            return self._state is _State.WAITING and stored.uptime < LEASE_SECONDS
        return stored.owner != self._owner and stored.uptime < stored.ends_at

    def _renew(self) -> None:
        """Extends the lease. Raises CouchFailure if this run does not hold it, or if a request
        fails."""
        lease_node = self._lease_node
        if lease_node is None or not self._state.is_held:
            raise CouchFailure("this run does not have the lease for moving data")
        try:
            began_at = self._clock.now()
            stored = self._read_or_stop(lease_node)
            if stored.owner != self._owner:
                self._give_up()
            try:
                self._write(lease_node, stored.uptime + LEASE_SECONDS)
            finally:  # even a write that seemed to fail can have arrived
                now = self._clock.now()
                if now - began_at >= LEASE_SECONDS - RENEWAL_CHECK_SECONDS:
                    # The process was paused, so another run could have taken over after our read.
                    # If we have overwritten its name, finding our own would prove nothing.
                    self.taken_at = now
                    self._give_up()
            self._renewed_at = now
        except ErrorAnswer as failure:
            # Stop renewing with rejected credentials: five failed logins would lock the account.
            if failure.status in (401, 403):
                self._lease_node = None
            raise
        finally:
            self._tried_at = self._clock.now()

    def _give_up(self) -> NoReturn:
        """Fails the current work, so that the loop takes the lease and reads the cluster again."""
        self._state = _State.FORGOTTEN if self._state.was_confirmed else _State.NOT_TAKEN
        raise CouchFailure("this run must take the lease for moving data again")

    def _read_or_stop(self, lease_node: NodeWriter) -> _Stored:
        """Reads the lease. Raises Incomplete if this drain was cancelled, or another run has taken
        over.

        A cancel request that was already there at our first read is ignored, because it predates
        this run.
        """
        stored = _Stored.read(lease_node)
        is_new = self._known_cancel is not None and stored.cancel != self._known_cancel
        self._known_cancel = stored.cancel
        if is_new and self._is_cancelled_by(stored.cancel):
            self._stop_message = CANCELLED
        elif self._state.was_confirmed and stored.owner not in (None, self._owner):
            self._stop_message = TAKEN_OVER
        if self._stop_message is not None:
            raise Incomplete(self._stop_message)
        return stored

    def _is_cancelled_by(self, request: str) -> bool:
        """Whether this run is a drain that the request cancels. A request without pods cancels
        any."""
        if not request or not isinstance(self._goal, Drain):
            return False
        _, *pods = request.split(" ")
        return not pods or not self._chosen_pods.isdisjoint(pods)

    def _write(self, lease_node: NodeWriter, ends_at: float) -> None:
        lease = f"{ends_at:.0f} {self._owner}"
        lease_node.set_in_memory(LEASE_SECTION, LEASE_KEY, lease)
