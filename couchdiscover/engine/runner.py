"""Applies a command's *steps* (changes to the cluster), and decides when to retry or give up.

After each *observation* (a reading of all nodes), the command's *planner* returns a *verdict*, such
as "apply these steps". The steps of one verdict form a *stage*, and the command's *applier* sends
their requests. ``StepRunner`` stands between the two.

The planner returns a step for as long as its effect is not visible. That can mean that the request
failed, that the change has not spread to all nodes yet, or that CouchDB accepted the request but
did nothing. So we record every attempt and pause before the next one. If a step of a verdict has
been tried ``TRIES`` times and the last attempt succeeded without an effect, the command ends,
unless the planner can do without the step (``Planner.settings_to_skip``).

Steps come from four sources:

| source | example | when it is applied | after a failure |
|---|---|---|---|
| ``Apply.steps`` | add a node | as a verdict | retried until the deadline |
| ``Planner.protective_steps`` | start maintenance mode | early in an observation | planned again |
| ``Planner.recording_steps`` | write a marker | after each observation | a warning |
| ``Done.closing`` | mark volumes as verified | after the success | a warning |

For a verdict, the loop first calls ``delay_if_just_tried``, which enforces the pauses and
``TRIES``, and then ``apply``, which gives up at once if a retry cannot help. All steps go through
``_run_applier``. After SIGTERM or SIGINT, no further step begins.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Generic

from msgspec import Struct, field
from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.engine.history import Attempts
from couchdiscover.engine.planner import Applier, OwnStep, Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, Step, StepResult
from couchdiscover.engine.verdicts import Apply, Verdict, Wait
from couchdiscover.engine.waiting import STEP_PAGE, Waiting, failed_to
from couchdiscover.errors import Incomplete
from couchdiscover.output.log import LOGGER

EFFECT_SECONDS = 1.5
"""How long we wait for the effect of a successful step before repeating it, in seconds. A shorter
time would repeat steps that have worked, and a longer one would delay those that need repeating."""

TRIES = 3
"""After this many attempts, a step is skipped if the planner can do without it. Otherwise, a step
without effect ends the command, while a failing step is retried until the deadline."""

NO_EFFECT = "Stop any other program that changes the node, and run the command again."
NO_EFFECT_PAGE = "how-to/troubleshooting.md#a-step-has-no-effect"

STEP_LINES = 10
"""How many steps of one kind are logged, so that a long series does not flood the log."""


class StepRunner(Struct, Generic[OwnStep]):
    """Passes steps to the command's applier, and records their outcomes in the history."""

    _session: Session
    _planner: Planner[OwnStep]
    _applier: Applier[OwnStep]
    _waiting: Waiting
    _completed_by_kind: Counter[str] = field(default_factory=Counter)
    """How many steps of each kind have changed something, to limit the log. Never reset."""
    _logged_in_stage: set[str] = field(default_factory=set)
    """The lines that were logged since ``apply`` began the current stage."""
    _tried_recording_steps: set[Step] = field(default_factory=set)

    @property
    def _attempts(self) -> dict[Step, Attempts]:
        """The attempts of each step. A step that equals an earlier one counts as a retry."""
        return self._session.history.attempts

    def delay_if_just_tried(self, verdict: Verdict[OwnStep]) -> Verdict[OwnStep]:
        """Applies the retry policy to a verdict: lets it pass, delays it, or gives up on a step.

        An ``Apply`` becomes a ``Wait`` if it is too early to retry, or no time is left. If the
        first step that is due has already been tried ``TRIES`` times, there can be side effects:

        * If the planner can do without the step, we warn, and replace the session's settings so
          that later plans omit it. The verdict becomes a ``Wait``, because it still has the step.
        * Otherwise, if its last attempt succeeded without an effect, we raise Incomplete.

        A later step gets its turn once the steps before it are no longer planned or not due, so it
        can be tried more often than that.
        """
        if not isinstance(verdict, Apply):
            return verdict
        due = next(filter(self._is_due, verdict.steps), None)
        if due is None:
            return self._wait_after_last_try(verdict.steps)
        attempts = self._attempts.get(due, Attempts())
        settings_of_plan = self._session.settings
        if attempts.count >= TRIES:
            self._skip_or_give_up(due, attempts.failure)
        if self._session.deadline.passed:
            return Wait(reason=f"No time is left to {due.describe().action}.")
        # A step that is planned even with the new settings is needed after all, and is retried.
        if self._session.settings != settings_of_plan:
            return Wait(
                reason=f"Planning again, after failing to {due.describe().action}.", pause=0
            )
        return verdict

    def _is_due(self, step: Step) -> bool:
        """Whether a step is new, or the pause after its last attempt is over.

        After failures, the pause grows with each attempt: 0.4, 1.6, 3.6 and then 5 seconds. So
        a brief glitch costs little time, and a lasting failure causes few requests.
        """
        # A new step counts as last tried infinitely long ago, so it is always due.
        attempts = self._attempts.get(step, Attempts())
        pause = min(5.0, 0.4 * attempts.count**2) if attempts.failure else EFFECT_SECONDS
        return self._session.runtime.clock.now() - attempts.last_at >= pause

    def _wait_after_last_try(self, steps: Sequence[Step]) -> Wait:
        for step in steps:
            if failure := self._attempts[step].failure:
                return Wait(reason=failed_to(step, failure))
        return Wait({step.pod: "to show the effect of the last step" for step in steps})

    def _skip_or_give_up(self, step: Step, failure: str) -> None:
        """Handles a step that is still planned after ``TRIES`` attempts.

        If the planner can do without the step, we warn and switch to settings that omit it.
        Otherwise, we raise Incomplete if the last attempt succeeded, because repeating it evidently
        does not help. A step that failed is left to be retried until the deadline.
        """
        reason = failure or f"{step.pod} accepted it {TRIES} times, but nothing changed"
        if (settings := self._planner.settings_to_skip(step)) is not None:
            self._session.settings = settings
            self._session.warn([failed_to(step, reason)])
        elif not failure:
            raise Incomplete(f"{failed_to(step, reason)} {NO_EFFECT}", page=NO_EFFECT_PAGE)

    def apply(self, verdict: Apply[OwnStep]) -> None:
        """Applies a verdict's steps. Raises Incomplete if one fails and a retry cannot help."""
        if any(step.is_irreversible for step in verdict.steps):
            # Warnings normally come at the end, which is too late for a step that cannot be undone.
            self._session.warn(verdict.warnings)
        for step in self._attempts.keys() - verdict.steps:
            # The step is no longer planned, so its attempts start from zero if it is needed again.
            self._attempts[step] = replace(self._attempts[step], count=0)
        self._logged_in_stage.clear()
        for outcome in self._run_applier(verdict.steps):
            self._record(outcome)

    def apply_protective_steps(self, observation: Observation) -> bool:
        """Applies ``Planner.protective_steps``, and returns whether there were any."""
        steps = [] if self._session.deadline.passed else self._planner.protective_steps(observation)
        for outcome in self._run_applier(steps, observation) if steps else ():
            self._record(outcome)
        return bool(steps)

    def apply_recording_steps(self) -> None:
        """Applies those ``Planner.recording_steps`` that this run has not tried yet."""
        if (observation := self._session.history.observation) is not None:
            wanted = self._planner.recording_steps(observation)
            self.try_once([step for step in wanted if step not in self._tried_recording_steps])
            self._tried_recording_steps.update(wanted)

    def try_once(self, steps: Sequence[OwnStep]) -> None:
        """Applies optional steps, whose failure only causes a warning.

        Does nothing with ``--timeout 0``, which forbids changes.
        """
        if steps and self._session.deadline.allows_waiting:
            failed = [outcome for outcome in self._run_applier(steps) if outcome.failure]
            self._session.warn(
                f"{failed_to(outcome.step, outcome.failure)} The next run tries again."
                for outcome in failed
            )

    def _run_applier(
        self, steps: Sequence[OwnStep], observation: Observation | None = None
    ) -> Iterator[Outcome]:
        """Runs the applier and yields the outcome of each step.

        If the applier stops after a failure, the steps that it has not reached are reported as
        failed, too. Otherwise they would look new, and the whole stage would be retried without a
        pause.
        """
        # Only ``apply_protective_steps`` passes an observation: an unfinished one, not yet in the
        # history.
        observation = observation or self._session.history.observation
        assert observation is not None, "steps are planned from an observation"  # noqa: S101
        reported, failure, status = set[Step](), "", 0
        try:
            self._session.stop_if_interrupted()
            for outcome in self._applier(steps, observation, self._waiting):
                reported.add(outcome.step)
                if outcome.failure:
                    failure, status = outcome.failure, outcome.status
                yield outcome
                self._session.stop_if_interrupted()
        except CouchFailure as error:
            failure, status = str(error), error.status
        if failure:
            yield from (
                Outcome(step, StepResult.FAILED, failure, status)
                for step in steps
                if step not in reported
            )

    def _record(self, outcome: Outcome) -> None:
        """Records an attempt, and updates the timeout, the log and the session's memory.

        Raises Incomplete if the step has failed for good.
        """
        step, failure = outcome.step, outcome.failure
        # Re-inserting moves the step to the end, so the final report lists steps by last attempt.
        previous = self._attempts.pop(step, Attempts())
        changed = previous.changed or outcome.result is StepResult.CHANGED
        now = self._session.runtime.clock.now()
        self._attempts[step] = Attempts(previous.count + 1, now, failure, changed)
        self._session.watchdog.note_step(outcome)  # can restart the timeout
        if step.restarts_node and not failure:
            self._session.restarts.note(step.pod)  # so that the log expects the node's outage
        self._waiting.note_outcome(outcome)  # so that a timeout message can cite a failure
        if outcome.result is StepResult.FAILED_FOR_GOOD:
            raise Incomplete(failed_to(step, failure), page=STEP_PAGE)
        if not failure:
            # The step adds what later plans of this run must know about it.
            self._session.memory = step.remember(self._session.memory)
        if outcome.result is StepResult.CHANGED:
            self._log_completed(step)

    def _log_completed(self, step: Step) -> None:
        """Logs a completed step, up to ``STEP_LINES`` times for each kind of step.

        Steps on different nodes can have the same description, which is logged only once per stage.
        """
        self._completed_by_kind[step.key] += 1
        if self._completed_by_kind[step.key] <= STEP_LINES:
            line = step.describe().completed
            if line not in self._logged_in_stage:
                self._logged_in_stage.add(line)
                LOGGER.info(line)
        elif self._completed_by_kind[step.key] == STEP_LINES + 1:
            LOGGER.info(f"The log leaves out further steps like this: {step.describe().action}.")
