"""Waits for a condition, or repeats actions in the background."""

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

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


@contextmanager
def repeating(pauses: Mapping[Callable[[], object], float]) -> Iterator[None]:
    """Repeats each action in a thread until the block ends, with its pause in seconds between.

    After a slow action, the pause is up to five times as long. On a busy machine, clients would
    otherwise starve the command beside which they run.
    """
    over = threading.Event()

    def repeat(action: Callable[[], object], pause: float) -> None:
        while True:
            began = time.monotonic()
            action()
            if over.wait(max(pause, min(3 * (time.monotonic() - began), 5 * pause))):
                return

    threads = [threading.Thread(target=repeat, args=each) for each in pauses.items()]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()
