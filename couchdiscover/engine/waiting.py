"""Pauses between observations, logs what a command waits for, and says why it gives up.

``watchdog.py`` decides when the time is over.
"""

import math
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from couchdiscover.couch.answers import Failure
from couchdiscover.engine.planner import OwnStep, Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, Step, StepResult
from couchdiscover.engine.verdicts import (
    CORRECT_FIRST,
    TRY_AGAIN,
    Confirm,
    Done,
    ObserveAgain,
    Refuse,
    Verdict,
    Wait,
)
from couchdiscover.errors import ApiUnavailable, Incomplete, NotReadyYet, TimedOut
from couchdiscover.kube.client import DeniedForNow
from couchdiscover.output.listing import LONGEST, clip
from couchdiscover.output.log import LOGGER

Answer = TypeVar("Answer")

OBSERVATION_PAUSE = (0.25, 0.45)
"""The shortest and longest pause between two observations, in seconds: short enough to see a new
node within 0.3 s, long enough to send at most three requests per second to an unavailable one. It
is random, so that pods do not send their requests at the same moments."""

SPREAD_SECONDS = 2.0
"""Seconds in which CouchDB's nodes learn what one of them knows, also on busy machines."""

RETRY_SECONDS = 2.0
"""Seconds to wait after a request to CouchDB has failed."""

CONFIRMATION_SECONDS = 30.0
"""Seconds after which a command without a deadline ends, although its observations still differ."""

SHORTEST_POLL, LONGEST_POLL = 0.1, 5.0
"""Seconds between two requests of an applier. The pause grows to a twentieth of the wait."""

REPEAT_SECONDS = 60.0
"""Seconds after which the log says again what the run waits for."""

NOT_CONFIRMED = "No time is left for a second check that could confirm the result."


class Waiting:
    """Waits, logs what for, and says why a command has timed out."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._watchdog = session.watchdog
        self._last_wait: Wait | None = None
        self._failed: Outcome | None = None
        self._logged_at = -math.inf
        self._rejections = Counter[Failure]()

    def note_progress_of_copies(self) -> None:
        """Every command waits for as long as incomplete shard copies advance."""
        if (observation := self._session.history.observation) is not None:
            for progress in observation.copies.progress:
                self._watchdog.report(progress)

    def note_outcome(self, outcome: Outcome) -> None:
        """Remembers the last failed step until it succeeds, or another step completes work."""
        step, last = outcome.step, self._failed
        if not outcome.failure:
            self._last_wait = None
            if last is not None and (last.step == step or step.completes_work):
                self._failed = None
        elif not self._session.deadline.cuts_short:  # otherwise the step had too little time
            self._session.failures.take()  # the step's own failure says more
            self._count(_failure_of(outcome))
            if last is not None and last.failure == outcome.failure:
                outcome = last  # the rest of a stage repeats the failure of its first step
            self._failed, wait = outcome, Wait(reason=failed_to(outcome.step, outcome.failure))
            if last is None and outcome.result is not StepResult.FAILED_FOR_GOOD:
                self._log(wait)
            self._last_wait = wait

    def _count(self, failure: Failure | None) -> None:
        """One rejection can be an accident, such as a database that a client has just deleted."""
        if failure is not None and failure.is_rejection:
            self._rejections[failure] += 1

    # waiting between two observations

    def end_if_timed_out(
        self, verdict: Verdict[OwnStep], planner: Planner[OwnStep]
    ) -> Verdict[OwnStep]:
        """Returns the verdict, or the end of the command if no time is left for it."""
        if isinstance(verdict, Wait) and self.is_over(verdict):
            return self._give_up(planner, verdict)
        if isinstance(verdict, Confirm) and is_too_late_to_confirm(self._session):
            wait = Wait(reason=NOT_CONFIRMED, failure=self._session.failures.take())
            return planner.at_timeout(wait) or Refuse(not_confirmed(wait))
        return verdict

    def is_over(self, wait: Wait) -> bool:
        """Reports the progress that a wait shows, and returns whether the deadline has passed."""
        if wait.progress is not None:
            self._watchdog.report(wait.progress)
        return self._session.deadline.passed

    def wait(self, wait: Wait) -> None:
        if isinstance(wait, ObserveAgain):
            return
        self._count(wait.failure)
        self._log(wait)
        pause = random.uniform(*OBSERVATION_PAUSE) if wait.pause is None else wait.pause  # noqa: S311
        self._session.sleep(min(pause, self._session.settings.timeout / 2))

    def _give_up(self, planner: Planner[OwnStep], wait: Wait) -> Done[OwnStep] | Refuse:
        # The deadline has cut the last observation short, so the wait before it has the reason.
        session, last = self._session, self._last_wait
        if last is None and isinstance(wait, _WaitForApi) and session.history.attempts:
            last = Wait(reason="No time is left to verify the last step.")
        wait = self._with_failure(last or wait, wait.failure)
        return planner.at_timeout(wait) or Refuse(self._timed_out(wait), wait.warnings)

    def _with_failure(self, wait: Wait, later: Failure | None = None) -> Wait:
        """Adds the last real failure: of a request since the last step, or else of a step."""
        failure = later or wait.failure
        if failure is None and self._failed is not None:
            failure = _failure_of(self._failed)
        return replace(wait, failure=failure)

    def _timed_out(self, wait: Wait) -> TimedOut:
        _warn_of_flaws(self._session)
        starts = "Timed out waiting for", "Timed out:"
        if wait.failure and self._rejections[wait.failure] > 1 and TRY_AGAIN in wait.advice:
            advice = wait.advice.replace(TRY_AGAIN, CORRECT_FIRST)
            room = LONGEST - len(f". {advice}")
            return TimedOut(f"{clip(wait.describe(*starts, room), room)}. {advice}")
        text = wait.describe(*starts)
        is_full = wait.failure is not None and len(f"{text}. {wait.advice}") > LONGEST
        return TimedOut(f"{text}." if is_full else f"{text}. {wait.advice}".rstrip())

    def _log(self, wait: Wait) -> None:
        """Logs a new wait. One that only counts down is repeated once a minute."""
        last, now = self._last_wait, self._session.runtime.clock.now()
        reword = self._session.restarts.reword
        shown, earlier = reword(wait), last and reword(last)
        is_new = not (is_same(shown, earlier) or _counts_down(shown, earlier))
        if is_new or now - self._logged_at >= REPEAT_SECONDS:
            LOGGER.info(shown.describe("Waiting for", "Waiting:"))
            self._logged_at = now
        self._last_wait = wait

    # waiting within a step

    def until_done(self, poll: Callable[[], Wait | None]) -> None:
        """See ``Waiter``."""
        with self._watchdog.waiting_in_step() as report:
            for wait in self._polls(poll):
                if wait.progress is not None:
                    report(wait.progress)

    def _polls(self, poll: Callable[[], Wait | None]) -> Iterator[Wait]:
        """Yields what ``poll`` returns, with pauses, until that is None. Raises TimedOut."""
        clock, deadline = self._session.runtime.clock, self._session.deadline
        started = clock.now()
        failure: Failure | None = None
        while (wait := poll()) is not None:
            yield wait
            earlier = failure if deadline.cuts_short else None  # too little time to see it again
            latest = self._session.failures.take()
            self._count(latest)
            failure = latest or earlier
            wait, waited = replace(wait, failure=failure), clock.now() - started
            if waited >= SPREAD_SECONDS:  # most of these waits are too short to mention
                self._log(wait)
            clock.sleep(min(max(SHORTEST_POLL, waited / 20), LONGEST_POLL, wait.pause or math.inf))
            if deadline.passed:
                raise self._timed_out(self._with_failure(wait))


# --- waiting for Kubernetes only ---


def ask_kubernetes(session: Session, request: Callable[[], Answer]) -> Answer:
    """Repeats a request while it raises NotReadyYet, without asking any node. A dry run asks only
    twice, and then ends like ``inspect``.

    Raises TimedOut, and the other errors of the request.
    """
    if session.settings.dry_run:
        return _ask_twice(session, request)
    session.watchdog.start(session.settings.timeout)
    waiting = Waiting(session)
    reason: NotReadyYet | None = None
    while True:
        session.stop_if_interrupted()
        try:
            return request()
        except NotReadyYet as missing:
            # The last request gets hardly any time, so its failure says nothing about the API.
            is_cut_short = isinstance(missing, ApiUnavailable) and session.deadline.cuts_short
            if reason is None or not is_cut_short:
                reason = missing
        wait = wait_for(reason)
        if not waiting.is_over(wait):
            waiting.wait(wait)
        elif isinstance(reason, DeniedForNow):
            raise reason.denial
        else:
            raise TimedOut(f"Timed out: {reason}")


def _ask_twice(session: Session, request: Callable[[], Answer]) -> Answer:
    with suppress(NotReadyYet):
        return request()
    session.deadline.sleep(SPREAD_SECONDS)
    session.stop_if_interrupted()
    try:
        return request()
    except NotReadyYet as missing:
        raise not_ready(session, wait_for(missing)) from None


class _WaitForApi(Wait, frozen=True):
    """The Kubernetes API has not answered, so nothing is known about the cluster."""


def wait_for(missing: NotReadyYet) -> Wait:
    """Returns the wait for something that cannot be read yet."""
    kind = _WaitForApi if isinstance(missing, ApiUnavailable) else Wait
    return kind(reason=str(missing), pause=missing.retry_after)


# --- giving up ---


def is_too_late_to_confirm(session: Session) -> bool:
    """Whether no time is left for a second observation."""
    deadline = session.deadline
    return deadline.passed if deadline.allows_waiting else has_looked_too_long(session)


def not_confirmed(wait: Wait) -> TimedOut:
    """Returns the error for a result that no second observation has confirmed."""
    return TimedOut(f"{wait.describe('', 'Timed out:')}. Run the command again.")


def has_looked_too_long(session: Session) -> bool:
    """Whether a command without a deadline gives up. Reading many copies takes as long as it
    takes."""
    return session.elapsed - session.copies_verified_at > CONFIRMATION_SECONDS


def is_same(wait: Wait, other: Wait | None) -> bool:
    """Whether two waits are for the same thing."""
    if isinstance(wait, ObserveAgain):
        return False  # it is always for other pods than the last observation
    return other is not None and (wait.pods, wait.reason) == (other.pods, other.reason)


def _counts_down(wait: Wait, earlier: Wait | None) -> bool:
    """Whether two waits differ only in how much is left."""
    if earlier is None or earlier.progress is None or wait.progress is None:
        return False
    return (earlier.progress.work, earlier.pods) == (wait.progress.work, wait.pods)


def _warn_of_flaws(session: Session) -> None:
    """Before a command gives up: warns of flaws in the StatefulSet or its Service that could be why
    nodes are unavailable. The last line still says what was observed."""
    observation = session.history.observation
    if observation is not None and observation.unavailable:
        session.warn(f"{flaw}." for flaw in observation.topology.flaws)


def not_ready(session: Session, wait: Wait) -> Incomplete | TimedOut:
    """Returns the error of a command that would have to wait, but may not."""
    if isinstance(wait, _WaitForApi):
        return TimedOut(f"Nothing is known about the cluster. {wait.reason}")
    starts = "The cluster is not ready. Expected", "The cluster is not ready:"
    _warn_of_flaws(session)
    return Incomplete(f"{wait.describe(*starts)}.")


def _failure_of(outcome: Outcome) -> Failure:
    return Failure(outcome.step.describe().action, outcome.failure, outcome.status)


def failed_to(step: Step, reason: str) -> str:
    """Returns the sentence for a step that has failed."""
    return f"Failed to {step.describe().action}: {reason.rstrip('.')}."
