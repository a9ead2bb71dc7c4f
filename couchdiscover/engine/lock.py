"""The interface through which the main loop (``loop.py``) keeps two runs from moving data at once.

Several *runs* (couchdiscover processes) can work on one cluster, but only one may move shards.
So that the loop needs no special case for moves, it always calls a ``Lock``. The default lock does
nothing, and commands that move data replace it with the lease in ``commands/move/lease.py``.
"""

import math

from couchdiscover.cluster.observation import Observation

RENEWAL_CHECK_SECONDS = 2.0
"""How often ``Session.sleep`` wakes up to renew the lock, in seconds. The lease of a move is
renewed at the same interval, which must stay well below its lifetime (``LEASE_SECONDS``)."""


class Lock:
    """A lock that excludes nobody, and the base class for real locks.

    In a subclass, the methods can raise the exceptions in ``couchdiscover.errors``, and all but
    ``renew_if_due`` can also raise CouchFailure.
    """

    taken_at = -math.inf
    """From this time on (on the program's clock), no other run has held the lock. Minus infinity
    means that no other holder is known.

    A drain ends by waiting until the shard maps have been unchanged for a while. It counts from no
    earlier than this time, because until then another run could have edited them."""

    def take(self, observation: Observation) -> bool:
        """Acquires the lock unless this run holds it. Returns whether it was newly acquired.

        * True: the caller must read the cluster again, because another run could have changed it
          while ``observation`` was being read.
        * False: nothing was acquired, for example because we hold the lock already, or because the
          node that stores it is unavailable. Call ``confirm`` before relying on the lock.

        Raises NotReadyYet if another run holds the lock, which makes the loop wait.
        """
        return False

    def renew_if_due(self) -> None:
        """Renews the lock. Called during pauses, and by any thread before it queries a node."""

    def confirm_if_due(self) -> None:
        """Like ``confirm``, unless the lock was just renewed. Precedes each write to a node."""

    def confirm(self) -> None:
        """Raises an error unless this run has held the lock without interruption since ``take``."""
