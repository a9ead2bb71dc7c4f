"""Calls a function for many nodes at the same time, with a time limit."""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, wait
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
    raised here. Threads are daemons, so that a blocked DNS request does not delay the end of the
    process, as it would in a pool of the standard library.
    """
    futures: list[Future[Result]] = [Future() for _ in items]
    waiting = deque(zip(items, futures, strict=True))

    def worker() -> None:
        while True:
            try:
                item, future = waiting.popleft()
            except IndexError:
                return
            try:
                future.set_result(work(item))
            except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
                future.set_exception(error)

    for _ in range(min(LIMIT, len(items))):
        threading.Thread(target=worker, daemon=True).start()
    try:
        _wait(futures, seconds)
    finally:
        waiting.clear()  # no thread begins with another item
    return [future.result() if future.done() else None for future in futures]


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
