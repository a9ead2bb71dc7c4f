"""Gives up on a command that makes no progress. Only this module moves the deadline.

**The rule.** The deadline starts again whenever some work gets further than ever before.

The same kind of work can come again, as copying does in each round of a move. So that it counts
again, ``loop.py`` says when it is new work: after a step that ``completes_work``, and for each wait
within a step. Work after a failed step is not new, so endless retries time out. Only the first
retry may wait for old requests again.
"""

import math
from collections.abc import Callable

from couchdiscover.net.deadline import Deadline
from couchdiscover.output.display import ProgressDisplay
from couchdiscover.progress import Overall, Progress, Work

Summarize = Callable[[Progress], Overall | None]
"""Returns how far a whole command is, given the progress of a part. None if it has no parts."""


class Watchdog:
    """Takes the reports of all work, moves the deadline, and feeds the display."""

    def __init__(self, deadline: Deadline, display: ProgressDisplay) -> None:
        self._deadline = deadline
        self._display = display
        self._timeout: float | None = None
        self._summarize: Summarize = lambda _: None
        self._furthest = dict[Work, float]()

    def start(self, timeout: float, summarize: Summarize = lambda _: None) -> None:
        """Allows ``timeout`` seconds without progress from now on. Before, no report moves the
        deadline."""
        self._timeout, self._summarize = timeout, summarize
        self.complete_all()

    def begin_part(self) -> None:
        """Begins the next part of a command. All of its work is new."""
        self._summarize = lambda _: None
        self._display.close()
        self.complete_all()

    def report(self, progress: Progress) -> None:
        """Applies the rule, and shows the progress if it has a total."""
        if progress.done > self._furthest.get(progress.work, -math.inf):
            self._furthest[progress.work] = progress.done
            self._restart()
        if progress.total is not None:
            self._display.show(self._summarize(progress) or progress)

    def forget(self, work: Work) -> None:
        """Counts the next report of this kind as new work."""
        self._furthest.pop(work, None)

    def complete(self, work: Work) -> None:
        """Notes that nothing is left of this work. What follows of its kind is new work."""
        self.forget(work)
        self._restart()

    def complete_all(self) -> None:
        """Does the same for all kinds of work."""
        self._furthest.clear()
        self._restart()

    def _restart(self) -> None:
        if self._timeout is not None:
            self._deadline.restart(self._timeout)
