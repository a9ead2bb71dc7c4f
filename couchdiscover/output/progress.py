"""Shows how far long work has come: a bar on a terminal, or lines with the same numbers."""

import math
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.output.listing import describe_size
from couchdiscover.output.log import LOGGER, Output, terminal_output

if TYPE_CHECKING:
    import rich.progress

LINE_SECONDS = 15.0
"""Seconds after which the log repeats a line about the same work. That happens between requests and
pauses, so the lines are at most 30 s apart."""


PER_MILLE = "per mille"


class Bytes(Struct, frozen=True):
    """How many bytes of some work are done."""

    done: int
    total: int


class Progress(Struct, frozen=True):
    """How much of some work is done. ``unit`` is a noun in the plural. ``size`` is the same in
    bytes, None if they are not known."""

    title: str
    done: int
    total: int
    unit: str
    size: Bytes | None = None

    @classmethod
    def of_share(cls, title: str, share: float) -> "Progress":
        """Returns a progress that is shown as a percentage. ``share`` is from 0 to 1."""
        return cls(title, int(1000 * share), 1000, PER_MILLE)

    @property
    def amount(self) -> "Bytes | Progress":
        """What measures the work best: its bytes, or else its units."""
        return self.size or self

    def advanced(self, count: int, size: int = 0) -> "Progress":
        """Returns the progress after so many more units, with so many bytes."""
        bytes_ = self.size and Bytes(self.size.done + size, self.size.total)
        return replace(self, done=self.done + count, size=bytes_)

    def __str__(self) -> str:
        if self.unit == PER_MILLE:
            return f"{self.title}: {self.done / 10:g} % done"
        done, left = f"{self.done:,} of {self.total:,} {self.unit}", f"{self.total - self.done:,}"
        if (size := self.size) is not None:
            done += f" ({describe_size(size.done)} of {describe_size(size.total)})"
            left += f" ({describe_size(size.total - size.done)})"
        return f"{self.title}: {done} done, {left} left"


class ProgressDisplay:
    """Shows the progress of one work at a time. ``now`` returns the time in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.listener: Callable[[Progress], None] | None = None
        """Is told all progress that is shown."""
        self.frame: Callable[[Progress], Progress] | None = None
        """If the work is a part of a whole, this returns the progress that people see."""
        self._repeated: Progress | None = None
        self._logged_at = dict[str, float]()
        self._mutex = threading.Lock()
        self._bar: rich.progress.Progress | None = None

    def show(self, progress: Progress, *, repeats: bool = True) -> None:
        """Updates the bar, or logs a line if the work is new or a line is due. With ``repeats``,
        the log says it again until other work is shown, or until ``close``."""
        if self.listener is not None:
            self.listener(progress)
        progress = self.frame(progress) if self.frame else progress
        output = terminal_output()
        if output is not None:
            bar = self._bar = self._bar or _start_bar(output)
            (task,) = bar.task_ids
            amount = progress.amount
            bar.update(task, description=str(progress), completed=amount.done, total=amount.total)
            return
        if repeats:
            self._repeated = progress
        self._log_if_due(progress)

    def repeat(self) -> None:
        """Logs the last progress again if a line is due. Any thread may call it."""
        if (progress := self._repeated) is not None:
            self._log_if_due(progress)

    def _log_if_due(self, progress: Progress) -> None:
        with self._mutex:
            if self._now() - self._logged_at.get(progress.title, -math.inf) >= LINE_SECONDS:
                self._logged_at[progress.title] = self._now()
                LOGGER.info(str(progress))

    def finish(self, progress: Progress) -> None:
        """Removes the bar, and logs the final numbers. But a whole goes on after its part."""
        if self.frame and self.frame(progress) is not progress:
            self.show(progress)
            return
        self.close()
        LOGGER.info(str(progress))

    def close(self) -> None:
        """Removes the bar. The next ``show`` begins again."""
        self._repeated, self._logged_at = None, {}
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
    output.stop_holding()
    bar.start()
    output.write = partial(console.print, markup=False, highlight=False, emoji=False)
    return bar
