"""Calls a function for many nodes at the same time, with a time limit."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from itertools import islice
from typing import Protocol, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

LIMIT = 32
"""The highest number of threads."""

SIGNAL_SECONDS = 0.2
"""How often the waiting thread wakes up. Only then does Python handle a signal that has reached
another thread."""


class ForEach(Protocol):
    """The type of ``for_each``. Tests replace it by a function without threads."""

    def __call__(
        self, items: Sequence[Item], work: Callable[[Item], Result], seconds: float, /
    ) -> list[Result | None]:
        """Calls ``work`` for each item."""


def for_each(
    items: Sequence[Item], work: Callable[[Item], Result], seconds: float
) -> list[Result | None]:
    """Calls ``work`` for each item, and returns the results in the order of the items.

    A result is None if its call did not return within ``seconds``. Exceptions of ``work`` are
    raised here. It does not wait for a call that is still running, and neither does the end of the
    process (``__main__.py``).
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
    """Yields the items in parts of this size. They need not all be in memory at once."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch
