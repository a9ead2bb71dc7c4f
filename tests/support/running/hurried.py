"""Runs the command for a measurement, optionally without its waits: ``python hurried.py WORD...``.

This script imports little, because its imports would add to the measured memory.

If ``HURRIED_WAITS`` is the path of a file, the main thread's sleeps are shortened, and the clocks
jump ahead instead. The file holds the total of the skipped seconds as a double, so that
``many_databases.py`` can advance the clock of the simulated nodes by the same amount.
"""

import gc
import mmap
import os
import threading
import time

PAUSES = 0.01
"""The part of each wait that really passes."""


def hurry(skipped: "memoryview[float]") -> None:
    """Shortens the waits of the main thread, and advances this process's clocks by the rest."""
    sleep, monotonic, wall = time.sleep, time.monotonic, time.time

    def pause(seconds: float) -> None:
        if threading.current_thread() is threading.main_thread():
            skipped[0] += seconds * (1 - PAUSES)
            seconds *= PAUSES
        sleep(seconds)

    time.sleep = pause
    time.monotonic = lambda: monotonic() + skipped[0]
    time.time = lambda: wall() + skipped[0]


def main() -> None:
    """Runs the command, and ends the process."""
    gc.disable()  # as the command does before its imports
    if path := os.environ.get("HURRIED_WAITS"):
        hurry(memoryview(mmap.mmap(os.open(path, os.O_RDWR), 0)).cast("d"))
    from couchdiscover.__main__ import main as command

    command()


if __name__ == "__main__":
    main()
