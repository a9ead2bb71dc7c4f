"""Measures how incomplete shard copies advance from one observation to the next."""

import math

from msgspec import Struct

from couchdiscover.cluster.copy_states import Equalizing
from couchdiscover.progress import Progress, Work

STALL_SECONDS = 15.0
"""Seconds without progress after which a push counts as lost. CouchDB does not repeat it: a
restarted node once got nothing for 170 s (src/mem3/src/mem3_sync_event.erl, ``wait_for_rexi``)."""


class Refills(Struct):
    """``stalls`` counts how often the incomplete copies have stopped to advance."""

    stalls: int = 0
    _received: int = 0
    _advances: int = 0
    _left: int = 0
    _most_left: int = 0
    _has_work: bool = False
    """Whether copies are incomplete, or were in the observation before."""
    _changed_at: float = math.inf

    def note(self, received: int, left: int, now: float) -> bool:
        """Notes how many copies are incomplete. ``received`` is any number that grows when one of
        them advances. Returns whether this is a stall."""
        self._has_work = bool(left or self._left)
        if (received, left) != (self._received, self._left) or self._changed_at == math.inf:
            self._advances += received > self._received
            self._received, self._left, self._changed_at = received, left, now
            self._most_left = max(self._most_left, left)
        elif now - self._changed_at >= STALL_SECONDS:
            self.stalls, self._changed_at = self.stalls + 1, now
            return True
        return False

    def progress(self, equalizing: Equalizing | None, *, is_partial: bool) -> list[Progress]:
        """Returns what is left. In an adoption, the user sees databases instead of copies. The
        count ``is_partial`` if an unavailable node could have more incomplete copies."""
        progress = [Progress(Work.RECEIVING, -self._advances)] if self._left else []
        if is_partial or not self._has_work:
            return progress
        if equalizing is not None:
            return [*progress, Progress(Work.VERIFYING, equalizing.left, equalizing.databases)]
        return [*progress, Progress(Work.REFILLING, self._left, self._most_left, "shard copies")]
