"""Lets only one run move data at a time.

The lease is a setting in the memory of the node that edits the shard maps. It ends at a certain
uptime of that node, so no clocks are compared. A paused process cannot know that its lease has
ended: ``couch/writer.py`` has CouchDB refuse its dangerous requests.
"""

import math
import secrets

from msgspec import Struct

from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.net.deadline import Clock

LEASE_SECONDS = 10
"""Seconds after which another run can begin if this one has not renewed its lease."""

RENEW_SECONDS = 2.0

SECTION, KEY = "couchdiscover", "moving"


class _Stored(Struct, frozen=True):
    """The value of the setting: the node's uptime at which the lease ends, and its owner."""

    ends_at: float
    owner: str

    @classmethod
    def read(cls, editor: NodeReader) -> "_Stored | None":
        text = editor.config().get(SECTION, {}).get(KEY, "")
        ends_at, _, owner = text.partition(" ")
        if not text:
            return None
        return cls(int(ends_at) if ends_at.isdecimal() else math.inf, owner)  # unknown is not free


class Lease:
    """The lease of this run. Its methods raise CouchFailure."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._owner = secrets.token_hex(8)
        self._was_taken = False
        self._renew_at = -math.inf

    @property
    def is_due(self) -> bool:
        """Whether the lease must be taken or renewed."""
        return self._clock.now() >= self._renew_at

    def renew(self, editor: NodeReader) -> bool:
        """Takes or renews the lease. Returns whether this run had it before: if not, its
        observation could be outdated. Raises CouchFailure if another run has it.

        Of two runs that begin at once, one finds the other's lease when it renews its own for the
        first time. That is before it changes anything.
        """
        stored, uptime = _Stored.read(editor), editor.uptime()
        is_own = stored is not None and stored.owner == self._owner
        is_free = stored is None or stored.ends_at < uptime
        was_taken = self._was_taken
        self.forget()
        if not is_own and (was_taken or not is_free):
            raise CouchFailure("another rebalance or drain is running, or has just ended")
        value = f"{uptime + LEASE_SECONDS:.0f} {self._owner}"
        NodeWriter(editor).set_config(SECTION, KEY, value, persist=False)
        self._was_taken = True
        if is_own:
            self._renew_at = self._clock.now() + RENEW_SECONDS
        return is_own

    def forget(self) -> None:
        """Begins again as if this run had no lease. A restarted node has forgotten it, too."""
        self._was_taken, self._renew_at = False, -math.inf

    def release(self, editor: NodeReader) -> None:
        """Lets another run begin at once, unless one has the lease by now."""
        if self._was_taken and (stored := _Stored.read(editor)) and stored.owner == self._owner:
            NodeWriter(editor).set_config(SECTION, KEY, "", persist=False)
