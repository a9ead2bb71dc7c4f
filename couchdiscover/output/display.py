"""Shows the progress of long work: as a bar on a terminal, and otherwise as log lines.

Refilling a volume or moving shards can take hours, during which a silent command looks as if it
hangs. But work reports its progress far too often to log every report, and most work ends within
moments. So we normally hide short work, and log longer work at intervals, for example::

    Moving 24 shard copies (400.0 MB), phase 1 of 5, copying: 350.0 MB left, 1.3 MB/s, about 5 min

Start at ``ProgressDisplay``. ``show`` receives each *report*, a ``Progress`` with the kind of work
and how much is left. Between reports, our requests to CouchDB trigger ``repeat`` as a heartbeat.
"""

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.output.listing import describe_size
from couchdiscover.output.log import LOGGER, Output, terminal_output
from couchdiscover.output.progress import BYTES, SECONDS, Progress, Work

if TYPE_CHECKING:
    import rich.progress

LINE_SECONDS = 10.0
"""Seconds after which we log another line about the same work. We can only do so between requests
and pauses, which take up to 5 s, so the lines are at most 15 s apart."""

STILL_READING = "Still reading the nodes."
"""The line that we log if reading the cluster takes long, and no other work is being shown."""

QUIET_SECONDS = 2.0
"""Work that ends within this many seconds is not shown, unless it appears under a heading."""

RATE_SECONDS = 5.0
"""Seconds of copying before we show a rate. Fewer would show it sooner, but less reliably."""


class _Line(Struct, frozen=True):
    """A ``Progress`` put into words."""

    progress: Progress
    reported_at: float
    """When this was true, so that a wait can count down from there."""
    numbers: str
    """The part that changes, such as "12 s left"."""
    heading: str

    @property
    def title(self) -> str:
        """The part that stays the same while the numbers change, and so identifies the work."""
        work = self.progress.work.value
        return f"{self.heading}, {work.lower()}" if self.heading else work

    @property
    def beside_bar(self) -> str:
        """The text with the heading on a line of its own, so that a bar fits into 80 columns."""
        return f"{self.heading}\n{self.progress.work.value}: {self.numbers}".lstrip()

    def __str__(self) -> str:
        return f"{self.title}: {self.numbers}"


class _Schedule(Struct):
    """When the next line about some work is due, and whether the user has seen one yet."""

    due_at: float
    was_shown: bool = False


class ProgressDisplay:
    """Shows the progress of one piece of work at a time. ``now`` returns the time in seconds.

    Three things determine what is shown, and when:

    * The *heading*, such as "Moving 24 shard copies (400.0 MB), phase 1 of 5". Work without one
      appears after ``QUIET_SECONDS``, and ends when nothing is left. Under a heading, it appears at
      once, stays when it reaches 0, and shows only what is left, with a rate while copying.
    * The *schedules*, which say when a line is due. Each title has its own, so that two kinds of
      work that report in turns do not reset each other's timer.
    * The *countdown* of a wait. If "30 s left" was reported 10 s ago, ``repeat`` shows "20 s left".

    Only ``repeat`` takes the mutex, which keeps two threads from logging the same line. The other
    methods can change the fields meanwhile, so ``repeat`` reads the line and the bar into local
    variables before it uses them.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._heading = ""
        self._copying_since: float | None = None
        """Set by the first report of copied bytes under a heading. ``set_heading`` resets it."""
        self._line: _Line | None = None
        """The latest report. ``show`` sets it, and ``_clear`` resets it."""
        self._schedules = dict[str, _Schedule]()
        """By the line's title, from the work's first report until ``_finish`` or ``close``. Within
        ``reading``, there is also an entry whose title is ``STILL_READING``."""
        self._mutex = threading.Lock()
        self._bar: rich.progress.Progress | None = None
        """``show`` starts it on a terminal once a line is due, and ``_clear`` removes it."""

    def set_heading(self, heading: str) -> None:
        """Labels all further progress as part of something larger, such as a phase of a move."""
        if heading != self._heading:
            self._clear()
        self._heading, self._copying_since = heading, None

    def show(self, progress: Progress) -> None:
        """Updates the bar, or logs a line if one is due."""
        line, now = self._line_of(progress), self._now()
        # Work under a heading is part of something larger, so reaching 0 does not end the display.
        if progress.left <= 0 and not self._heading:
            self._finish(line)
            return
        quiet = 0.0 if self._heading else QUIET_SECONDS
        schedule = self._schedules.setdefault(line.title, _Schedule(now + quiet))
        self._line = line
        if (output := terminal_output()) is None:
            self.repeat()  # without a terminal, log a line instead of drawing a bar
        elif now >= schedule.due_at:
            schedule.was_shown = True
            self._bar = self._bar or _start_bar(output)
            _update_bar(self._bar, line)

    def _line_of(self, progress: Progress) -> _Line:
        """Puts a report into words.

        For example, "12 s left", "3 of 8 nodes done, 5 left" or, under a heading, "5 nodes left".
        """
        left, total, unit = math.ceil(progress.left), progress.total or 0, progress.unit
        if self._heading or unit == SECONDS:
            amount = describe_size(left) if unit == BYTES else _count(left, unit)
            numbers = f"{amount} left{self._describe_rate(progress)}"
        else:
            numbers = f"{total - left:,} of {total:,} {unit} done, {left:,} left"
            if progress.partial_bytes:
                numbers += f" ({describe_size(progress.partial_bytes)} so far)"
        return _Line(progress, self._now(), numbers, self._heading)

    def _describe_rate(self, progress: Progress) -> str:
        """Returns for example ", 1.8 MB/s, about 3 min", from the average under this heading."""
        if progress.work is not Work.COPYING or progress.unit != BYTES:
            return ""
        if self._copying_since is None:
            self._copying_since = self._now()  # the first report starts the clock
        seconds = self._now() - self._copying_since
        if seconds < RATE_SECONDS or progress.done <= 0 or progress.left <= 0:
            return ""
        rate = progress.done / seconds
        return f", {describe_size(rate)}/s, about {math.ceil(progress.left / rate / 60):,} min"

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Wraps a reading of the whole cluster, which can take long without reporting progress.

        Inside this block, ``repeat`` logs ``STILL_READING`` if it has no other line to show.
        """
        self._schedules[STILL_READING] = _Schedule(self._now() + LINE_SECONDS)
        try:
            yield
        finally:
            self._schedules.pop(STILL_READING, None)

    def repeat(self) -> None:
        """Keeps the display alive between two reports. Any thread may call this.

        It counts down a wait and, unless we show a bar on a terminal, logs the latest progress if a
        line is due.
        """
        with self._mutex:
            line, now = self._line, self._now()
            # A wait shrinks even without a new report.
            if line is not None and line.progress.unit == SECONDS:
                left = max(0.0, line.progress.left - (now - line.reported_at))
                line = self._line_of(replace(line.progress, left=left))
                if (bar := self._bar) is not None:
                    _update_bar(bar, line)
            schedule = self._schedules.get(line.title if line else STILL_READING)
            # Check the time first: every request calls this, and detecting a terminal is slow.
            if schedule is None or now < schedule.due_at or terminal_output() is not None:
                return
            schedule.due_at, schedule.was_shown = now + LINE_SECONDS, True
            LOGGER.info(str(line or STILL_READING))

    def _finish(self, line: _Line) -> None:
        """Logs the final numbers of finished work, but only if the user has seen its progress."""
        if self._line is not None and self._line.title == line.title:
            self._clear()
        schedule = self._schedules.pop(line.title, None)
        if schedule is not None and schedule.was_shown:
            LOGGER.info(str(line))

    def close(self) -> None:
        """Clears the display and forgets all work, so that the next ``show`` begins afresh."""
        self._clear()
        self._schedules, self._heading = {}, ""

    def _clear(self) -> None:
        """Forgets the current line and removes the bar, but keeps the schedules and heading."""
        self._line = None
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


def _count(number: int, unit: str) -> str:
    """Returns for example "2 nodes", "1 node", "1 shard copy" or "1 s"."""
    if number == 1 and unit != SECONDS:
        unit = unit.replace("copies", "copy").removesuffix("s")
    return f"{number:,} {unit}"


def _update_bar(bar: "rich.progress.Progress", line: _Line) -> None:
    (task,) = bar.task_ids
    bar.update(task, description=line.beside_bar, completed=line.progress.fraction_done, total=1)


def _start_bar(output: Output) -> "rich.progress.Progress":
    """Starts a progress bar, and redirects the log so that its lines appear above the bar.

    We import rich only here, because the import takes 50 ms.
    """
    from rich import progress as bars
    from rich.console import Console
    from rich.table import Column

    console = Console(stderr=True, soft_wrap=True)
    bar = bars.Progress(
        bars.TextColumn("{task.description}", markup=False),
        bars.BarColumn(table_column=Column(vertical="bottom")),  # only the bar may shrink
        bars.TimeElapsedColumn(table_column=Column(vertical="bottom", no_wrap=True)),
        console=console,
        transient=True,
        redirect_stdout=False,
        redirect_stderr=False,
    )
    bar.add_task("")
    # `output` is the log's handler. It holds back the lines that introduce a command until there is
    # real work, so that a quick run stays quiet. A bar is such work, so we let it write them now.
    output.stop_holding()
    bar.start()
    # The handler normally writes straight to stderr, which would garble the bar. We never undo this
    # replacement, because the console prints ordinary lines once the bar has stopped.
    output.write = partial(console.print, markup=False, highlight=False, emoji=False)
    return bar
