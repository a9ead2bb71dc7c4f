"""Shows how far long work has come: a bar on a terminal, or lines with the same numbers."""

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Struct

from couchdiscover.output.listing import describe_size
from couchdiscover.output.log import LOGGER, Output, terminal_output
from couchdiscover.output.progress import BYTES, SECONDS, Progress, Work

if TYPE_CHECKING:
    import rich.progress

LINE_SECONDS = 10.0
"""Seconds after which the log repeats a line about the same work. That happens between requests and
pauses, which take up to 5 s, so the lines are at most 15 s apart."""

STILL_READING = "Still reading the nodes."

QUIET_SECONDS = 2.0
"""Work that ends within so many seconds is not shown, unless it is a phase under a heading."""

RATE_SECONDS = 5.0
"""Seconds of copying after which the rate is shown."""


class _Line(Struct, frozen=True):
    """A progress in words."""

    title: str
    numbers: str

    def __str__(self) -> str:
        return f"{self.title}: {self.numbers}"


class _Schedule(Struct):
    """When the line with some title is due next, and whether the user has seen it."""

    due_at: float
    was_shown: bool = False


class ProgressDisplay:
    """Shows the progress of one work at a time. ``now`` returns the time in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._heading = ""
        self._copying_since: float | None = None
        self._line: _Line | None = None
        self._schedules = dict[str, _Schedule]()
        """By title. During an observation, ``STILL_READING`` has one, too."""
        self._mutex = threading.Lock()
        self._bar: rich.progress.Progress | None = None

    def set_heading(self, heading: str) -> None:
        """Shows all work from now on as a phase of something larger, such as a round of a move."""
        self._heading, self._copying_since = heading, None

    def show(self, progress: Progress) -> None:
        """Updates the bar, or logs a line if one is due."""
        line, now = self._line_of(progress), self._now()
        if progress.left <= 0 and not self._heading:
            self._finish(line)
            return
        quiet = 0.0 if self._heading else QUIET_SECONDS
        schedule = self._schedules.setdefault(line.title, _Schedule(now + quiet))
        self._line = line
        if (output := terminal_output()) is None:
            self.repeat()
        elif now >= schedule.due_at:
            schedule.was_shown = True
            bar = self._bar = self._bar or _start_bar(output)
            (task,) = bar.task_ids
            bar.update(task, description=str(line), completed=progress.share, total=1)

    def _line_of(self, progress: Progress) -> _Line:
        left, total, unit = math.ceil(progress.left), progress.total or 0, progress.unit
        if not self._heading and unit == SECONDS:
            return _Line(progress.work.value, f"{left:,} s left")
        if not self._heading:
            numbers = f"{total - left:,} of {total:,} {unit} done, {left:,} left"
            return _Line(progress.work.value, numbers)
        amount = describe_size(left) if unit == BYTES else f"{left:,} {unit}"
        title = f"{self._heading}, {progress.work.value.lower()}"
        return _Line(title, f"{amount} left{self._describe_rate(progress)}")

    def _describe_rate(self, progress: Progress) -> str:
        """Returns for example ", 1.8 MB/s, about 3 min", from the average under this heading."""
        if progress.work is not Work.COPYING or progress.unit != BYTES:
            return ""
        if self._copying_since is None:
            self._copying_since = self._now()
        seconds = self._now() - self._copying_since
        if seconds < RATE_SECONDS or progress.done <= 0 or progress.left <= 0:
            return ""
        rate = progress.done / seconds
        return f", {describe_size(rate)}/s, about {math.ceil(progress.left / rate / 60):,} min"

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Keeps the log from being silent during an observation that has no progress to show."""
        self._schedules[STILL_READING] = _Schedule(self._now() + LINE_SECONDS)
        try:
            yield
        finally:
            self._schedules.pop(STILL_READING, None)

    def repeat(self) -> None:
        """Logs the last progress if it is due, except on a terminal. Any thread may call it."""
        with self._mutex:
            line, now = self._line, self._now()
            schedule = self._schedules.get(line.title if line else STILL_READING)
            # The time comes first: each request calls this, and asking for a terminal is slow.
            if schedule is None or now < schedule.due_at or terminal_output() is not None:
                return
            schedule.due_at, schedule.was_shown = now + LINE_SECONDS, True
            LOGGER.info(str(line or STILL_READING))

    def _finish(self, line: _Line) -> None:
        """Logs the final numbers of work that was shown."""
        if self._line is not None and self._line.title == line.title:
            self._stop()
        schedule = self._schedules.pop(line.title, None)
        if schedule is not None and schedule.was_shown:
            LOGGER.info(str(line))

    def close(self) -> None:
        """Removes the bar. The next ``show`` begins again."""
        self._stop()
        self._schedules, self._heading = {}, ""

    def _stop(self) -> None:
        self._line = None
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
