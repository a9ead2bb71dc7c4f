"""The program's clock, and the deadline at which a command gives up.

One ``Deadline`` is shared by a whole command, and shortens its pauses and request timeouts so that
the command ends on time. The clock is an object so that tests can simulate long waits instantly.
"""

import time
from typing import Protocol

SHORTEST_SLEEP = 0.001
"""The minimum duration of a sleep, in seconds. The remainder of a wait can be a rounding error that
is too small to advance the clock, and a loop that slept for only that remainder would never end."""


class TimeSource(Protocol):
    """The module ``time``, or simulated time in tests."""

    def monotonic(self) -> float:
        """Returns the time in seconds."""

    def sleep(self, seconds: float, /) -> None:
        """Waits."""


class Clock:
    """A monotonic clock. Only the differences between its times are meaningful."""

    def __init__(self, source: TimeSource = time) -> None:
        self._source = source

    def now(self) -> float:
        """Returns the time in seconds. It never goes back."""
        return self._source.monotonic()

    def sleep(self, seconds: float) -> None:
        """Waits, and advances the time by at least ``SHORTEST_SLEEP``."""
        self._source.sleep(max(seconds, SHORTEST_SLEEP))


class Deadline:
    """The time at which a command gives up. Only ``engine/watchdog.py`` moves it.

    It works in one of two modes:

    * Normally, ``cap`` and ``sleep`` shorten requests and pauses so that they end by the deadline.
    * With 0 ``seconds``, the command makes a *single attempt*: it does not wait for the cluster to
      change, although it can still re-read the cluster to confirm a finding. The deadline has
      ``passed`` from the start, but ``cap`` and ``sleep`` shorten nothing, because the attempt
      would otherwise have no time. Commands that never start the watchdog, such as ``plan``, stay
      in this mode.
    """

    def __init__(self, seconds: float, clock: Clock) -> None:
        self._clock = clock
        self.restart(seconds)

    def restart(self, seconds: float) -> None:
        """Moves the deadline to ``seconds`` from now."""
        self.allows_waiting = seconds != 0
        """Whether the command may wait for the cluster to change. False for a single attempt."""
        self._end = self._clock.now() + seconds

    @property
    def seconds_left(self) -> float:
        """Seconds until the deadline, 0 or less after it."""
        return self._end - self._clock.now()

    @property
    def passed(self) -> bool:
        """Whether the deadline has passed."""
        return self.seconds_left <= 0

    @property
    def has_run_out(self) -> bool:
        """Whether requests now get almost no time, so that their failures mean nothing.

        Unlike ``passed``, this is never true for a single attempt.
        """
        return self.allows_waiting and self.passed

    def cap(self, seconds: float) -> float:
        """Shortens a timeout in seconds to the time that is left, except in a single attempt.

        The shortened timeout is at least 10 ms, because 0 is not a usable timeout for a socket.
        """
        if not self.allows_waiting:
            return seconds
        return max(0.01, min(seconds, self.seconds_left))

    def sleep(self, seconds: float) -> None:
        """Sleeps for ``seconds``, but not beyond the deadline. A single attempt sleeps in full."""
        if not self.allows_waiting:
            self._clock.sleep(seconds)
        elif not self.passed:
            self._clock.sleep(min(seconds, self.seconds_left))
