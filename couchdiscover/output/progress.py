"""Shows how far long work has come: a bar on a terminal, or lines with the same numbers."""

import math
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Struct

from couchdiscover.output.listing import describe_size
from couchdiscover.output.log import LOGGER, Output, terminal_output

if TYPE_CHECKING:
    import rich.progress

LINE_SECONDS = 30.0
"""Seconds between two lines about the same work."""

BYTES = "bytes"


class Progress(Struct, frozen=True):
    """How much of some work is done. ``unit`` is ``BYTES``, or a noun in the plural."""

    title: str
    done: int
    total: int
    unit: str

    def __str__(self) -> str:
        numbers = self.done, self.total, self.total - self.done
        if self.unit == BYTES:
            done, total, left = map(describe_size, numbers)
        else:
            done, total, left = (f"{number:,}" for number in numbers)
            total = f"{total} {self.unit}"
        return f"{self.title}: {done} of {total} done, {left} left"


class ProgressDisplay:
    """Shows the progress of one work at a time. ``now`` returns the time in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._logged_title = ""
        self._logged_at = -math.inf
        self._bar: rich.progress.Progress | None = None

    def show(self, progress: Progress) -> None:
        """Updates the bar, or logs a line if the work is new or a line is due."""
        output = terminal_output()
        if output is not None:
            bar = self._bar = self._bar or _start_bar(output)
            (task,) = bar.task_ids
            bar.update(
                task, description=str(progress), completed=progress.done, total=progress.total
            )
        elif progress.title != self._logged_title or self._now() - self._logged_at >= LINE_SECONDS:
            self._logged_title, self._logged_at = progress.title, self._now()
            LOGGER.info(str(progress))

    def finish(self, progress: Progress) -> None:
        """Removes the bar, and logs the final numbers."""
        self.close()
        LOGGER.info(str(progress))

    def close(self) -> None:
        """Removes the bar. The next ``show`` begins again."""
        self._logged_title = ""
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


def _start_bar(output: Output) -> "rich.progress.Progress":
    """Starts a bar, above which the log appears. Importing rich takes 50 ms."""
    from rich import progress
    from rich.console import Console

    columns = progress.TextColumn("{task.description}", markup=False), progress.BarColumn()
    console = Console(stderr=True, soft_wrap=True)
    bar = progress.Progress(
        *columns,
        progress.TimeElapsedColumn(),
        console=console,
        transient=True,
        redirect_stdout=False,
        redirect_stderr=False,
    )
    bar.add_task("")
    bar.start()
    output.write = partial(console.print, markup=False, highlight=False, emoji=False)
    return bar
