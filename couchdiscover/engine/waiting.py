"""Pauses while a command waits, logs what it is waiting for, and explains timeouts.

A command reads the cluster several times a second (each reading is an *observation*), so logging
every wait would flood the log. We log a wait when its reason changes, and otherwise once a minute.

A timeout is harder to explain than it seems, because requests get almost no time near the deadline.
The last observation can therefore fail for reasons that have nothing to do with the real obstacle.
For example, after five minutes of waiting for couchdb-2, the last request to the Kubernetes API
times out, although the API is healthy. So we remember the previous wait and the last real failure,
and report those. A timeout between observations chooses its parts in this order (``_give_up``):

* What we waited for: the previous wait or failed step, or else the final observation's wait.
* The failure: that of the final observation, or else of the previous wait, or else the failed step.
* The advice: the wait's own, except that "try again" becomes ``CORRECT_FIRST`` if CouchDB has
  repeatedly *rejected* the failed request (status 400, 404 or 413).

A command's *planner* turns each observation into a *verdict*, such as ``Wait`` or ``Refuse``.
``session.failures.take()`` returns the last failed CouchDB request, or None, and forgets it. The
loop moves that failure into ``Wait.failure`` if the verdict is a ``Wait``.

There are three ways to wait:

* Between two observations, ``loop.py`` calls ``Waiting.end_if_timed_out`` and then
  ``Waiting.wait``.
* Within a *step* (one change to the cluster, such as copying a shard), the code that applies the
  step calls ``Waiting.until_done``.
* Work outside the loop that needs only Kubernetes is retried by ``ask_kubernetes``.

``watchdog.py`` owns the deadline, and extends it for the progress that we report to it. A dry run
or ``--timeout 0`` makes a *single attempt*: it may re-read the cluster, but not wait for a change.

    session.deadline    allows_waiting    passed    has_run_out (requests get almost no time)
    time is left        True              False     False
    time is up          True              True      True
    single attempt      False             True      False
"""

import math
import random
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from couchdiscover.couch.failures import Failure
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
from couchdiscover.output.listing import LONGEST, clip, first_names, first_of
from couchdiscover.output.log import LOGGER

Answer = TypeVar("Answer")

OBSERVATION_PAUSE = (0.25, 0.45)
"""The shortest and longest pause between two observations, in seconds: short enough to see a new
node within 0.3 s, long enough to send at most three requests per second to an unavailable one. It
is random, so that pods do not send their requests at the same moments."""

SPREAD_SECONDS = 2.0
"""How long we allow for a change on one node to reach the others, even on busy machines.

It also serves as the general length of a transient state: shorter waits within a step are not
logged, and a dry run pauses this long before its second try.
"""

RETRY_SECONDS = 2.0
"""Seconds that other modules pause after a request to CouchDB has failed. A shorter pause would add
load to a struggling node, and a longer one would delay the recovery."""

CONFIRMATION_SECONDS = 30.0
"""How long a single attempt keeps observing if consecutive observations disagree. A
longer time would give a busy cluster more chances to settle, but delay the result."""

SHORTEST_POLL, LONGEST_POLL = 0.1, 5.0
"""The bounds of the pause between two polls within a step, in seconds. Between them, the pause is a
twentieth of the time waited so far, so that short waits end promptly and long ones are cheap."""

REPEAT_SECONDS = 60.0
"""Seconds after which an unchanged wait is logged again."""

DATABASES_SHOWN, DATABASES_LENGTH = 3, 60
"""How many of the databases that are left a timeout names, and in how many characters. More would
leave too little room for the last failure."""

NOT_CONFIRMED = "No time is left for a second check that could confirm the result."

STEP_PAGE = "how-to/troubleshooting.md#a-step-fails"


class Waiting:
    """Carries out the waits of one loop, and remembers enough about them to explain a timeout.

        event                              _last_wait              _failed_outcome
        a wait is logged or repeated       that wait               kept
        a step fails before time is up     "Failed to ACTION: …"   the first step with that failure
        the remembered step succeeds       None                    None
        a completes_work step succeeds     None                    None
        any other step succeeds            None                    kept

    A ``completes_work`` step is one that finishes a piece of work, such as a round of shard moves.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._watchdog = session.watchdog
        self._last_wait: Wait | None = None
        """What a timeout says that we waited for, and what the log does not repeat."""
        self._failed_outcome: Outcome | None = None
        """The failure that a timeout cites if no wait has one."""
        self._logged_at = -math.inf
        self._rejections = Counter[Failure]()
        """How often CouchDB has rejected each request. Never reset."""

    def note_progress_of_copies(self) -> None:
        """Keeps any command from timing out while incomplete shard copies are catching up."""
        if (observation := self._session.history.observation) is not None:
            for progress in observation.copies.progress:
                self._watchdog.report(progress)

    def note_outcome(self, outcome: Outcome) -> None:
        """Remembers a failed step for a timeout message, or forgets one after a success."""
        if outcome.failure:
            self._note_failure(outcome)
            return
        self._last_wait = None
        failed = self._failed_outcome
        if failed is not None and (failed.step == outcome.step or outcome.step.completes_work):
            self._failed_outcome = None

    def _note_failure(self, outcome: Outcome) -> None:
        """Makes "Failed to ACTION: REASON." the latest wait, which a timeout would report."""
        if self._session.deadline.has_run_out:
            return  # the step had almost no time, so its failure means nothing
        # Discard the last failed request, because the step's own failure is more specific.
        self._session.failures.take()
        self._count_rejection(_failure_of(outcome))
        # When a step fails, the steps that were to follow it are reported with the same failure.
        # Keep the first of them, which is the real cause.
        earlier_step = self._failed_outcome
        if earlier_step is not None and earlier_step.failure == outcome.failure:
            outcome = earlier_step
        self._failed_outcome = outcome
        wait = Wait(reason=failed_to(outcome.step, outcome.failure))
        # Log only the first failure of a series. A final one becomes the command's error.
        if earlier_step is None and outcome.result is not StepResult.FAILED_FOR_GOOD:
            self._log_and_remember(wait)
        self._last_wait = wait

    def _count_rejection(self, failure: Failure | None) -> None:
        """Counts a rejection. A single one can be an accident, such as a just deleted database."""
        if failure is not None and failure.is_rejection:
            self._rejections[failure] += 1

    # --- waiting between two observations ---

    def end_if_timed_out(
        self, verdict: Verdict[OwnStep], planner: Planner[OwnStep]
    ) -> Verdict[OwnStep]:
        """Replaces a ``Wait`` or ``Confirm`` with a final verdict if no time is left for it.

        ``Confirm`` asks for a second observation before a suspected problem is believed.
        """
        if isinstance(verdict, Wait) and self.has_timed_out(verdict):
            return self._give_up(planner, verdict)
        if isinstance(verdict, Confirm) and is_too_late_to_confirm(self._session):
            wait = Wait(reason=NOT_CONFIRMED, failure=self._session.failures.take())
            return planner.at_timeout(wait) or Refuse(not_confirmed(wait))
        return verdict

    def has_timed_out(self, wait: Wait) -> bool:
        """Returns whether the deadline has passed, after letting the wait's progress extend it."""
        if wait.progress is not None:
            self._watchdog.report(wait.progress)
        return self._session.deadline.passed

    def wait(self, wait: Wait) -> None:
        """Logs and pauses, except for ``ObserveAgain``, which only selects other pods to read."""
        if isinstance(wait, ObserveAgain):
            return
        self._count_rejection(wait.failure)
        self._log_and_remember(wait)
        pause = random.uniform(*OBSERVATION_PAUSE) if wait.pause is None else wait.pause  # noqa: S311
        # With a short ``--timeout``, leave time for another observation after the pause.
        self._session.sleep(min(pause, self._session.settings.timeout / 2))

    def _give_up(self, planner: Planner[OwnStep], wait: Wait) -> Done[OwnStep] | Refuse:
        """Returns the final verdict for a timeout, which is usually the timeout error."""
        # The deadline may have cut the last observation short, so prefer the previous wait.
        session, previous = self._session, self._last_wait
        # We have applied steps and not waited since, so do not blame the Kubernetes API.
        if previous is None and isinstance(wait, _WaitForApi) and session.history.attempts:
            previous = Wait(reason="No time is left to verify the last step.")
        wait = self._with_failure(previous or wait, preferred=wait.failure)
        # The command may replace the timeout error, for example with a success and a warning.
        return planner.at_timeout(wait) or Refuse(self._timed_out(wait), wait.warnings)

    def _with_failure(self, wait: Wait, preferred: Failure | None = None) -> Wait:
        """Attaches a failure: ``preferred``, or else the wait's own, or else the failed step."""
        failure = preferred or wait.failure
        if failure is None and self._failed_outcome is not None:
            failure = _failure_of(self._failed_outcome)
        return replace(wait, failure=failure)

    def _timed_out(self, wait: Wait) -> TimedOut:
        """Builds the timeout error: the wait, the last failure, the databases left, and the advice.

        A message may have ``LONGEST`` characters. If that is too short for both a failure and the
        usual advice, the advice is dropped, unless a step has failed. The databases never displace
        the advice.
        """
        _warn_of_statefulset_flaws(self._session)
        # ``describe`` yields "Timed out waiting for couchdb-2 to answer" if the wait lists pods, or
        # else "Timed out: REASON". It places the failure within the first ``room`` characters.
        openings = "Timed out waiting for", "Timed out:"
        advice, page = wait.advice, STEP_PAGE if self._failed_outcome and wait.failure else ""
        # After repeated rejections, running the command again will not help. This advice must
        # survive, so we shorten the description instead.
        if wait.failure and self._rejections[wait.failure] > 1 and TRY_AGAIN in advice:
            advice = advice.replace(TRY_AGAIN, CORRECT_FIRST)
        elif wait.failure and not page and len(f"{wait.describe(*openings)}. {advice}") > LONGEST:
            advice = ""
        databases = self._describe_databases_left(wait)
        ending = f".{databases} {advice}".rstrip()
        if wait.failure is None:  # the text can be a problem's message, whose middle is needed
            text = wait.describe(*openings)
            if databases and len(text + ending) > LONGEST:
                LOGGER.info(databases.lstrip())
                ending = f". {advice}".rstrip()
            return TimedOut(text + ending)
        room = LONGEST - len(ending)
        return TimedOut(clip(wait.describe(*openings, room), room) + ending, page=page)

    def _describe_databases_left(self, wait: Wait) -> str:
        """Returns for example " Databases left: photos, orders, users and 7 more.", or ""."""
        others = self._session.history.databases_left.difference(wait.databases)
        names = first_names(wait.databases, DATABASES_SHOWN) + first_names(others, DATABASES_SHOWN)
        listed = first_of(
            names, ", ", shown=DATABASES_SHOWN, total=len(wait.databases) + len(others)
        )
        return f" Databases left: {clip(listed, DATABASES_LENGTH)}." if names else ""

    def _log_and_remember(self, wait: Wait) -> None:
        """Logs a wait if it is new. An unchanged wait or a countdown is repeated once a minute."""
        last, now = self._last_wait, self._session.runtime.clock.now()
        # Compare the waits as they are logged: without failures caused by our own node restart.
        hide_own_restart = self._session.restarts.reword
        shown = hide_own_restart(wait)
        earlier = hide_own_restart(last) if last else None
        is_new = not (is_same(shown, earlier) or _counts_down(shown, earlier))
        if is_new or now - self._logged_at >= REPEAT_SECONDS:
            LOGGER.info(shown.describe("Waiting for", "Waiting:"))
            self._logged_at = now
        self._last_wait = wait

    # --- waiting within a step ---

    def until_done(self, poll: Callable[[], Wait | None]) -> None:
        """Calls ``poll`` until it returns None. Raises TimedOut (see ``planner.Waiter``)."""
        clock, deadline = self._session.runtime.clock, self._session.deadline
        started = clock.now()
        failure: Failure | None = None
        with self._watchdog.waiting_in_step() as report:
            while (wait := poll()) is not None:
                if wait.progress is not None:
                    report(wait.progress)  # can extend the deadline
                # After the deadline, a poll has too little time to repeat the failure, so keep it.
                earlier = failure if deadline.has_run_out else None
                latest = self._session.failures.take()
                self._count_rejection(latest)
                failure = latest or earlier
                wait, waited = replace(wait, failure=failure), clock.now() - started
                if waited >= SPREAD_SECONDS:  # most of these waits are too short to mention
                    self._log_and_remember(wait)
                # Poll less often as the wait gets longer, but as often as ``poll`` asks for.
                backoff = min(max(SHORTEST_POLL, waited / 20), LONGEST_POLL)
                clock.sleep(min(backoff, wait.pause or math.inf))
                if deadline.passed:
                    raise self._timed_out(self._with_failure(wait))


# --- waiting for Kubernetes only ---


def ask_kubernetes(session: Session, request: Callable[[], Answer]) -> Answer:
    """Calls ``request`` until it stops raising NotReadyYet, and returns its result.

    This is for work outside the main loop that needs only Kubernetes, so no CouchDB node is
    queried. A dry run must not wait, so it tries only twice and then fails as ``loop.inspect``
    would.

    Raises TimedOut, Forbidden if access is still denied at the deadline, and any other error of
    ``request``. Except in a dry run, the call starts a fresh ``--timeout``.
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
            is_cut_short = isinstance(missing, ApiUnavailable) and session.deadline.has_run_out
            if reason is None or not is_cut_short:
                reason = missing
        wait = wait_for(reason)
        if not waiting.has_timed_out(wait):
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
    """A wait for the Kubernetes API to respond, during which nothing is known about the cluster."""


def wait_for(missing: NotReadyYet) -> Wait:
    """Converts the exception into a ``Wait`` verdict."""
    kind = _WaitForApi if isinstance(missing, ApiUnavailable) else Wait
    return kind(reason=str(missing), pause=missing.retry_after)


# --- giving up ---


def is_too_late_to_confirm(session: Session) -> bool:
    """Whether no time is left for a second observation."""
    deadline = session.deadline
    # Without waiting (a dry run or ``--timeout 0``), the deadline has passed from the start.
    return deadline.passed if deadline.allows_waiting else has_observed_too_long(session)


def not_confirmed(wait: Wait) -> TimedOut:
    """Returns the error for a result that no second observation has confirmed."""
    # This wait lists no pods, so the opening for a list of pods stays empty.
    return TimedOut(f"{wait.describe('', before_reason='Timed out:')}. Run the command again.")


def has_observed_too_long(session: Session) -> bool:
    """Whether a single attempt should stop observing and give up.

    The time starts again whenever more shard copies have been verified, because reading the copies
    of a large cluster can legitimately take much longer than ``CONFIRMATION_SECONDS``.
    """
    return session.elapsed - session.copies_verified_at > CONFIRMATION_SECONDS


def is_same(wait: Wait, other: Wait | None) -> bool:
    """Whether two waits are for the same thing."""
    if isinstance(wait, ObserveAgain):
        # This verdict selects other pods to observe, so the next round can show something new.
        return False
    return other is not None and (wait.pods, wait.reason) == (other.pods, other.reason)


def _counts_down(wait: Wait, earlier: Wait | None) -> bool:
    """Whether two waits differ only in how much is left."""
    if earlier is None or earlier.progress is None or wait.progress is None:
        return False
    return (earlier.progress.work, earlier.pods) == (wait.progress.work, wait.pods)


def _warn_of_statefulset_flaws(session: Session) -> None:
    """Warns about misconfigurations of the StatefulSet or Service that could hide nodes from us.

    Called just before a command gives up. The flaws are only possible causes, so the error message
    itself still says what was observed.
    """
    observation = session.history.observation
    if observation is not None and observation.unavailable:
        session.warn(f"{flaw}." for flaw in observation.topology.flaws)


def not_ready(session: Session, wait: Wait) -> Incomplete | TimedOut:
    """Returns the error for a command that would have to wait but may not, such as a dry run."""
    if isinstance(wait, _WaitForApi):
        return TimedOut(f"Nothing is known about the cluster. {wait.reason}")
    openings = "The cluster is not ready. Expected", "The cluster is not ready:"
    _warn_of_statefulset_flaws(session)
    return Incomplete(f"{wait.describe(*openings)}.")


def _failure_of(outcome: Outcome) -> Failure:
    return Failure(outcome.step.describe().action, outcome.failure, outcome.status)


def failed_to(step: Step, reason: str) -> str:
    """Returns the sentence "Failed to ACTION: REASON." for a step."""
    return f"Failed to {step.describe().action}: {reason.rstrip('.')}."
