"""Gives up on a command that makes no progress. Only this module moves the deadline.

**The rule.** The deadline starts again whenever some work gets further than ever before.

The same kind of work can come again, as copying does in each round of a move. It counts as new work
after a step that ``completes_work``, and so does each wait within a step. Work after a failed step
is not new, so endless retries time out. Only the first retry may wait for old requests again.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager

from couchdiscover.engine.steps import Outcome
from couchdiscover.net.deadline import Deadline
from couchdiscover.output.display import ProgressDisplay
from couchdiscover.output.progress import Progress, ReportProgress, Work


class Watchdog:
    """Takes the reports of all work, moves the deadline, and feeds the ``display``."""

    def __init__(self, deadline: Deadline, display: ProgressDisplay) -> None:
        self.display = display
        self._deadline = deadline
        self._timeout: float | None = None
        self._furthest = dict[Work, float]()
        self._is_retry = False
        """Whether a step has failed since the last one that has completed work."""
        self._is_waiting = False

    def start(self, timeout: float) -> None:
        """Allows ``timeout`` seconds without progress from now on. Before, no report moves the
        deadline."""
        self._timeout = timeout
        self.begin_new_work()

    def begin_new_work(self) -> None:
        """Counts the next report of each kind as progress."""
        self._furthest.clear()
        self._is_retry = False
        self._restart()

    def report(self, progress: Progress) -> None:
        """Applies the rule, and shows the progress if it has a total."""
        if progress.done > self._furthest.get(progress.work, -math.inf):
            self._furthest[progress.work] = progress.done
            self._restart()
        if progress.total is not None:
            self.display.show(progress)

    def note_step(self, outcome: Outcome) -> None:
        """Notes whether the work after a step is new."""
        if outcome.failure and not self._is_retry:
            self._furthest.pop(Work.OLD_REQUESTS, None)
            self._is_retry = True
        elif not outcome.failure and outcome.step.completes_work:
            self.begin_new_work()

    @contextmanager
    def waiting_in_step(self) -> Iterator[ReportProgress]:
        """Yields where a wait reports. It is not new work within another wait, or in a retry."""
        if self._is_waiting or self._is_retry:
            yield lambda _: None
            return
        self._furthest.pop(Work.WAITING_IN_STEP, None)
        self._is_waiting = True
        try:
            yield self.report
        finally:
            self._is_waiting = False
        self._restart()

    def _restart(self) -> None:
        if self._timeout is not None:
            self._deadline.restart(self._timeout)
