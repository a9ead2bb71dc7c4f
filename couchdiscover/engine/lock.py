"""Lets a command keep other runs out for as long as it works."""

import math

from couchdiscover.cluster.observation import Observation

KEEP_SECONDS = 2.0
"""The longest pause between two calls of ``Lock.keep`` while the loop waits, in seconds."""


class Lock:
    """What the loop needs of a lock. This one keeps no run out.

    ``commands/move/lease.py`` has one that does.

    Its methods raise the errors in ``errors``. ``take`` and ``confirm`` also raise CouchFailure.
    """

    taken_at = -math.inf
    """Since when no other run has had the lock, on the program's clock."""

    def take(self, observation: Observation) -> bool:
        """Takes the lock, unless this run has it. Returns whether it did so now: then another run
        could have changed the cluster during the observation."""
        return False

    def keep(self) -> None:
        """Is called before each request to a node, by any thread, and during pauses."""

    def confirm(self) -> None:
        """Raises an error unless this run has had the lock since ``take``, and still has it."""
