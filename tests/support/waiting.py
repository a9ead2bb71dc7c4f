"""Waits for a condition."""

import time
from collections.abc import Callable

from couchdiscover.net.deadline import TimeSource
from tests.support.processes import MAX_SECONDS


def wait_until(
    holds: Callable[[], bool],
    seconds: float = MAX_SECONDS,
    pause: float = 0.05,
    clock: TimeSource = time,
) -> None:
    """Waits until a function returns True. Raises AssertionError after so many seconds.

    If you wait for nodes that could be simulated, pass ``sandbox.network`` as the clock.
    """
    deadline = clock.monotonic() + seconds
    while not holds():
        assert clock.monotonic() < deadline, "timed out"
        clock.sleep(pause)
