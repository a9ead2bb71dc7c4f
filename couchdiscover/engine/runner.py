"""Applies the steps of a planner, and decides when to try one again.

| steps | when they are applied | after a failure |
|---|---|---|
| ``Apply.steps`` | as the verdict of an observation | tried again until the deadline |
| ``Planner.first_steps`` | within each observation, before its slow part | planned again |
| ``Planner.urgent_steps`` | after each observation, whatever the verdict | a warning |
| ``Done.closing`` | after the success | a warning |

A step of a verdict that succeeds ``TRIES`` times without an effect ends the command. After a
signal, no further step begins.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Generic

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.engine.history import Attempts
from couchdiscover.engine.planner import Applier, OwnStep, Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, Step, StepResult
from couchdiscover.engine.verdicts import Apply, Verdict, Wait
from couchdiscover.engine.waiting import Waiting, failed_to
from couchdiscover.errors import Incomplete
from couchdiscover.output.log import LOGGER

EFFECT_SECONDS = 1.5
"""Seconds in which the effect of a step becomes visible."""

TRIES = 3
"""After this many tries without a visible change, the command gives up on a step."""

STEP_LINES = 10
"""Steps of one kind that get a line each in the log."""


class StepRunner(Generic[OwnStep]):
    """Applies steps, and records their outcomes."""

    def __init__(
        self,
        session: Session,
        planner: Planner[OwnStep],
        applier: Applier[OwnStep],
        waiting: Waiting,
    ) -> None:
        self._session = session
        self._planner = planner
        self._applier = applier
        self._waiting = waiting
        self._attempts = session.history.attempts
        self._log_lines = Counter[str]()
        self._stage_lines = set[str]()
        self._tried_urgent = set[Step]()

    def delay_if_just_tried(self, verdict: Verdict[OwnStep]) -> Verdict[OwnStep]:
        """Returns the verdict, or a wait if its steps cannot be applied now."""
        if isinstance(verdict, Apply):
            return self._reason_to_wait(verdict.steps) or verdict
        return verdict

    def _reason_to_wait(self, steps: Sequence[Step]) -> Wait | None:
        """Returns why a stage cannot be applied (again) now, None if one of its steps is due.

        Raises Incomplete if a step was applied often enough without any effect.
        """
        due = next(filter(self._is_due, steps), None)
        if due is None:
            return self._wait_after_last_try(steps)
        attempts = self._attempts.get(due, Attempts())
        if attempts.count >= TRIES:
            self._skip_or_give_up(due, attempts.failure)
        if self._session.deadline.passed:
            return Wait(reason=f"No time is left to {due.describe().action}.")
        return None

    def _is_due(self, step: Step) -> bool:
        """Whether a step is new, or the pause after its last try is over."""
        attempts = self._attempts.get(step, Attempts())
        pause = min(5.0, 0.4 * attempts.count**2) if attempts.failure else EFFECT_SECONDS
        return self._session.runtime.clock.now() - attempts.last_at >= pause

    def _wait_after_last_try(self, steps: Sequence[Step]) -> Wait:
        for step in steps:
            if failure := self._attempts[step].failure:
                return Wait(reason=failed_to(step, failure))
        return Wait({step.pod: "to show the effect of the last step" for step in steps})

    def _skip_or_give_up(self, step: Step, failure: str) -> None:
        """After ``TRIES`` tries: skips the step if the planner allows it, and raises Incomplete if
        it had no effect. Otherwise the step has failed, and is tried until the deadline."""
        reason = failure or f"{step.pod} accepted it {TRIES} times, but nothing changed"
        if (settings := self._planner.settings_without(step)) is not None:
            self._session.settings = settings
            self._session.warn([failed_to(step, reason)])
        elif not failure:
            raise Incomplete(f"{failed_to(step, reason)} Read the log of CouchDB.")

    def apply(self, verdict: Apply[OwnStep]) -> None:
        """Applies steps. Raises Incomplete if one failed and another try cannot help."""
        if any(step.is_irreversible for step in verdict.steps):
            self._session.warn(verdict.warnings)
        for step in self._attempts.keys() - verdict.steps:
            # It had its effect, so it is a new step if it is needed again.
            self._attempts[step] = replace(self._attempts[step], count=0)
        self._stage_lines.clear()
        for outcome in self._outcomes(verdict.steps):
            self._record(outcome)

    def apply_first(self, observation: Observation) -> bool:
        """Applies ``Planner.first_steps``, and returns whether there were any."""
        steps = [] if self._session.deadline.passed else self._planner.first_steps(observation)
        for outcome in self._outcomes(steps, observation) if steps else ():
            self._record(outcome)
        return bool(steps)

    def apply_urgent(self) -> None:
        """Applies the urgent steps that this run has not tried yet."""
        if (observation := self._session.history.observation) is not None:
            wanted = self._planner.urgent_steps(observation)
            self.try_once([step for step in wanted if step not in self._tried_urgent])
            self._tried_urgent.update(wanted)

    def try_once(self, steps: Sequence[OwnStep]) -> None:
        """Applies steps whose failure is only a warning, unless ``--timeout 0`` forbids changes."""
        if steps and self._session.deadline.allows_waiting:
            failed = [outcome for outcome in self._outcomes(steps) if outcome.failure]
            self._session.warn(
                f"{failed_to(outcome.step, outcome.failure)} The next run tries again."
                for outcome in failed
            )

    def _outcomes(
        self, steps: Sequence[OwnStep], observation: Observation | None = None
    ) -> Iterator[Outcome]:
        """Yields what the applier yields. After a failure, the steps that are left have failed,
        too: otherwise the stage would start again at once."""
        observation = observation or self._session.history.observation
        assert observation is not None, "steps are planned from an observation"  # noqa: S101
        ended, failure, status = set[Step](), "", 0
        try:
            self._session.stop_if_interrupted()
            for outcome in self._applier(steps, observation, self._waiting):
                ended.add(outcome.step)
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
                if step not in ended
            )

    def _record(self, outcome: Outcome) -> None:
        step, failure = outcome.step, outcome.failure
        previous = self._attempts.pop(step, Attempts())  # so that the last step is at the end
        changed = previous.changed or outcome.result is StepResult.CHANGED
        now = self._session.runtime.clock.now()
        self._attempts[step] = Attempts(previous.count + 1, now, failure, changed)
        self._session.watchdog.note_step(outcome)
        if step.restarts_node and not failure:
            self._session.restarts.note(step.pod)
        self._waiting.note_outcome(outcome)
        if outcome.result is StepResult.FAILED_FOR_GOOD:
            raise Incomplete(failed_to(step, failure))
        if not failure:
            self._session.memory = step.remember(self._session.memory)
        if outcome.result is StepResult.CHANGED:
            self._log_once(step)

    def _log_once(self, step: Step) -> None:
        """A step on several nodes can have the same words on each."""
        self._log_lines[step.key] += 1
        if self._log_lines[step.key] <= STEP_LINES:
            line = step.describe().completed
            if line not in self._stage_lines:
                self._stage_lines.add(line)
                LOGGER.info(line)
        elif self._log_lines[step.key] == STEP_LINES + 1:
            LOGGER.info(f"The log leaves out further steps like this: {step.describe().action}.")
