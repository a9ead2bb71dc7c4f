"""Calls a function for many nodes in parallel, without letting one slow node hold up the rest.

Python cannot cancel a running thread. So when the time limit is reached, we return the results that
have arrived, and leave the unfinished calls running in the background.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from itertools import islice
from typing import Protocol, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

LIMIT = 32
"""The maximum number of threads for one ``for_each``. More threads would query a large cluster
faster, but use more memory and connections at once."""

SIGNAL_SECONDS = 0.2
"""How often the waiting thread wakes up, in seconds. Python runs signal handlers only in the main
thread, so a signal that was delivered to a worker is not handled until the main thread wakes up."""


class ForEach(Protocol):
    """The type of ``for_each``. Tests replace it by a function without threads."""

    def __call__(
        self, items: Sequence[Item], work: Callable[[Item], Result], seconds: float, /
    ) -> list[Result | None]:
        """Calls ``work`` for each item."""


def for_each(
    items: Sequence[Item], work: Callable[[Item], Result], seconds: float
) -> list[Result | None]:
    """Calls ``work`` for the items in parallel, and returns the results in the order of the items.

    A result is None if its call has not returned within ``seconds``, which is the limit for all
    calls together. An exception from ``work`` ends the wait and is re-raised here. Calls that are
    still running are not awaited, not even when the process exits (``__main__.py``).
    """
    pool = ThreadPoolExecutor(LIMIT)
    try:
        futures = [pool.submit(work, item) for item in items]
        _wait(futures, seconds)
        return [future.result() if future.done() else None for future in futures]
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _wait(futures: Sequence[Future[Result]], seconds: float) -> None:
    """Waits until all futures are done, one has failed, or the time is over."""
    end, pending = time.monotonic() + seconds, set(futures)
    while pending and (left := end - time.monotonic()) > 0:
        done, pending = wait(pending, min(left, SIGNAL_SECONDS), FIRST_EXCEPTION)
        if any(future.exception() is not None for future in done):
            return


def batches(items: Iterable[Item], size: int) -> Iterator[list[Item]]:
    """Yields the items in lists of up to ``size``, without holding all items in memory at once."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch
