"""The clock, and the deadline of a run."""

import time
from typing import Protocol

SHORTEST_SLEEP = 0.001
"""The shortest sleep in seconds. The rest of a wait can be a rounding error, which is too small to
change the time. A loop that waits for this rest would never end."""


class TimeSource(Protocol):
    """The module ``time``, or simulated time in tests."""

    def monotonic(self) -> float:
        """Returns the time in seconds."""

    def sleep(self, seconds: float, /) -> None:
        """Waits."""


class Clock:
    """The program's clock. Only differences between its times have a meaning."""

    def __init__(self, source: TimeSource = time) -> None:
        self._source = source

    def now(self) -> float:
        """Returns the time in seconds. It never goes back."""
        return self._source.monotonic()

    def sleep(self, seconds: float) -> None:
        """Waits, and advances the time by at least ``SHORTEST_SLEEP``."""
        self._source.sleep(max(seconds, SHORTEST_SLEEP))


class Deadline:
    """The time at which a run gives up. Only ``engine/watchdog.py`` changes it.

    A deadline of 0 ``seconds`` allows no waiting: it has passed from the start, and requests have
    only their own timeout.
    """

    def __init__(self, seconds: float, clock: Clock) -> None:
        self._clock = clock
        self.restart(seconds)

    def restart(self, seconds: float) -> None:
        """Sets the deadline to so many seconds from now."""
        self.allows_waiting = seconds != 0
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
    def cuts_short(self) -> bool:
        """Whether requests get no time any more. Then a missing answer says nothing."""
        return self.allows_waiting and self.passed

    def cap(self, seconds: float) -> float:
        """Returns a timeout that does not exceed the time left, in seconds. It is never 0, which
        means "no timeout" to a socket."""
        if not self.allows_waiting:
            return seconds
        return max(0.01, min(seconds, self.seconds_left))

    def sleep(self, seconds: float) -> None:
        """Sleeps for a number of seconds, but not beyond a deadline that allows waiting."""
        if not self.allows_waiting:
            self._clock.sleep(seconds)
        elif not self.passed:
            self._clock.sleep(min(seconds, self.seconds_left))
