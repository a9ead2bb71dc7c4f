"""Waits for a condition."""

import time
from collections.abc import Callable

from couchdiscover.net.deadline import TimeSource
from tests.support.running.processes import MAX_SECONDS


def wait_until(
    holds: Callable[[], bool],
    seconds: float = MAX_SECONDS,
    pause: float = 0.05,
    clock: TimeSource = time,
) -> None:
    """Polls until ``holds`` returns True. Raises AssertionError after ``seconds``.

    If you wait for nodes that could be simulated, pass ``sandbox.network`` as the clock, because
    simulated time does not pass during a real sleep.
    """
    deadline = clock.monotonic() + seconds
    while not holds():
        assert clock.monotonic() < deadline, "timed out"
        clock.sleep(pause)
