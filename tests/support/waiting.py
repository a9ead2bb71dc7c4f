"""Waits for a condition."""

import time
from collections.abc import Callable

from tests.support.processes import MAX_SECONDS


def wait_until(
    holds: Callable[[], bool], seconds: float = MAX_SECONDS, pause: float = 0.05
) -> None:
    """Waits until a function returns True. Raises AssertionError after so many seconds."""
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(pause)
