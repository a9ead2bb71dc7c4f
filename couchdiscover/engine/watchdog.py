"""Makes ``--timeout`` limit the time without progress, instead of a command's total time.

Copying shards can take hours, so no fixed limit suits both a large move and a pod that never
starts. But we cannot extend the deadline for any activity either, because a command that keeps
failing and retrying would then never end.

**So the deadline restarts (moves to ``--timeout`` from now) when a kind of work, a ``Work`` value,
gets further than ever.** If copying fails at 60 % and starts over, only progress past 60 % counts.

The same kind of work can legitimately recur, as copying does in each round of a move of shards. So
a *step* (one change to the cluster) can declare with ``completes_work`` that its success finishes a
piece of work, and we then forget how far each kind had come. A step may also wait for something
while it is applied, and each such wait starts from zero as well.

A step that fails again and again must not keep the command alive with the waits that it repeats. So
after a failure, we ignore all waits within steps, until ``begin_new_work`` is called, normally
because a step with ``completes_work`` has succeeded.

Only this module moves the deadline. docs/reference/options.md#timeouts is the users' summary.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager

from couchdiscover.engine.steps import Outcome
from couchdiscover.net.deadline import Deadline
from couchdiscover.output.display import ProgressDisplay
from couchdiscover.output.progress import Progress, ReportProgress, Work


class Watchdog:
    """Receives all progress reports, extends the deadline, and updates the progress display."""

    def __init__(self, deadline: Deadline, display: ProgressDisplay) -> None:
        self.display = display
        self._deadline = deadline
        self._timeout: float | None = None
        self._furthest = dict[Work, float]()
        """For each kind of work, the highest ``Progress.done`` since ``begin_new_work``."""
        self._is_retry = False
        """Whether a step has failed since the last ``begin_new_work``."""
        self._is_in_wait = False
        """Whether a ``waiting_in_step`` block is open, so that a further one would be nested."""

    def start(self, timeout: float) -> None:
        """Allows ``timeout`` seconds without progress from now on.

        Before this call, progress reports do not move the deadline.
        """
        self._timeout = timeout
        self.begin_new_work()

    def begin_new_work(self) -> None:
        """Restarts the deadline and forgets how far work had come, so that it counts again."""
        self._furthest.clear()
        self._is_retry = False
        self._restart()

    def report(self, progress: Progress) -> None:
        """Restarts the deadline if the work is further than ever. Displays work with a total."""
        # Without a total, ``done`` is minus the remaining amount, so the default cannot be 0.
        if progress.done > self._furthest.get(progress.work, -math.inf):
            self._furthest[progress.work] = progress.done
            self._restart()
        if progress.total is not None:
            self.display.show(progress)

    def note_step(self, outcome: Outcome) -> None:
        """Restarts the deadline if a step has completed work, or notes that a retry follows."""
        if outcome.failure and not self._is_retry:
            # OLD_REQUESTS is a fixed countdown: after changing a shard map, a move waits for the
            # client requests that still use the old map. The retry may repeat that countdown, which
            # cannot get further than its end, so the command could time out in a healthy wait. We
            # therefore forget the countdown, but only once, so that repeated failures time out.
            self._furthest.pop(Work.OLD_REQUESTS, None)
            self._is_retry = True
        elif not outcome.failure and outcome.step.completes_work:
            self.begin_new_work()

    @contextmanager
    def waiting_in_step(self) -> Iterator[ReportProgress]:
        """Yields the function to which a wait within a step reports its progress.

        The deadline also restarts when the wait ends normally. Two kinds of wait are ignored:

        * A wait after a failed step, because each retry would extend the deadline again.
        * A wait inside another wait, because each poll of the outer wait could start a new one.

        Their reports are discarded, so they do not appear in the display either.
        """
        if self._is_in_wait or self._is_retry:
            yield lambda _: None
            return
        # All waits share this kind of work, so forget how far the previous one came.
        self._furthest.pop(Work.WAITING_IN_STEP, None)
        self._is_in_wait = True
        try:
            yield self.report
        finally:
            self._is_in_wait = False
        self._restart()  # not reached if the wait has raised an error

    def _restart(self) -> None:
        if self._timeout is not None:
            self._deadline.restart(self._timeout)
