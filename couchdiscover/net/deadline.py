"""The clock, the deadline of a run, and the pauses between observations."""

import random
import time
from typing import Any

clock: Any = time
"""The program's clock, with ``monotonic()`` and ``sleep()``. Tests replace it by simulated time."""

OBSERVATION_PAUSE = (0.25, 0.45)
"""The shortest and longest pause between two observations, in seconds: short enough to see a new
node within 0.3 s, long enough to send at most three requests per second to an unavailable one."""

SETTLING = (0.05,) * 8
"""The pauses in seconds after a step: CouchDB's nodes learn of a new member within 0.1 s to 0.4 s.
Used only if all nodes answer, so that an unavailable node does not get more requests."""

SHORTEST_SLEEP = 0.001
"""The shortest sleep in seconds. The rest of a wait can be a rounding error, which is too small to
change the time. A loop that waits for this rest would never end."""


def now() -> float:
    """Returns the time of the program's clock in seconds. It never goes back."""
    return float(clock.monotonic())


def sleep(seconds: float) -> None:
    """Waits on the program's clock, which advances by at least ``SHORTEST_SLEEP``."""
    clock.sleep(max(seconds, SHORTEST_SLEEP))


class Deadline:
    """The end of a run, ``seconds`` after this object was created.

    With 0 seconds there is only one observation: ``passed`` is true from the start, and requests
    have only their own timeout.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.started = now()
        self.restart()

    @property
    def elapsed(self) -> float:
        """Seconds since the start of the run."""
        return now() - self.started

    def restart(self) -> None:
        """Starts the countdown again. Has no effect if ``seconds`` is 0."""
        self.end = now() + self.seconds

    @property
    def seconds_left(self) -> float:
        """Seconds until the deadline, 0 or less after it."""
        return self.end - now()

    @property
    def passed(self) -> bool:
        """Whether the deadline has passed."""
        return self.seconds_left <= 0

    def cap(self, seconds: float) -> float:
        """Returns a timeout that does not exceed the time left, in seconds. It is never 0, which
        means "no timeout" to a socket."""
        if self.seconds == 0:
            return seconds
        return max(0.01, min(seconds, self.seconds_left))

    def sleep(self, seconds: float) -> None:
        """Sleeps for a number of seconds, but not beyond the deadline."""
        if not self.passed:
            sleep(min(seconds, self.seconds_left))

    def rest(self, seconds: float) -> None:
        """Like ``sleep``, but also sleeps if ``seconds`` of this deadline is 0."""
        if self.seconds == 0:
            sleep(seconds)
        else:
            self.sleep(seconds)


def observation_pause() -> float:
    """Returns the seconds until the next observation: random, so that pods do not send their
    requests at the same moments."""
    return random.uniform(*OBSERVATION_PAUSE)  # noqa: S311 - not a secret
