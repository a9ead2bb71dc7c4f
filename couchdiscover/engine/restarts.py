"""Shows a restart that this run has caused as a restart, and not as a failed connection.

Only the log is affected. Verdicts keep the real failure, so that a timeout reports it.
"""

from collections.abc import Callable

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import Failure
from couchdiscover.engine.verdicts import Wait

EXPECTED_SECONDS = 60.0
"""Seconds after which the log shows why a restarted node does not respond. A shorter time would
alarm users on slow machines, and a longer one would hide a node that cannot start."""

TASK = "to finish restarting"


class OwnRestarts:
    """Knows the node that this run has restarted last. ``now`` returns the time in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._pod: str | None = None
        self._restarted_at = 0.0
        self._was_down = False

    @property
    def pod(self) -> str | None:
        """The pod whose node is still expected to be unavailable, if there is one."""
        return self._pod if self._now() - self._restarted_at < EXPECTED_SECONDS else None

    def note(self, pod: str) -> None:
        """Notes that the node of this pod was just told to restart."""
        self._pod, self._restarted_at, self._was_down = pod, self._now(), False

    def note_observation(self, observation: Observation) -> None:
        """Ends the restart once the node is back, because a later outage has another cause. A node
        that was not seen down could still be about to stop."""
        if self._pod in observation.unavailable:
            self._was_down = True
        elif self._was_down:
            self._pod = None

    def reword(self, wait: Wait) -> Wait:
        """Returns the wait as the log shows it, without the failures that the restart explains."""
        if (pod := self.pod) is None:
            return wait
        if (failure := wait.failure) is not None and failure.action == Failure.asking(pod):
            is_only_reason = wait.reason == failure.reason
            wait = Wait({pod: TASK}) if is_only_reason else replace(wait, failure=None)
        if wait.pods.get(pod, "").startswith("to answer"):
            wait = replace(wait, pods={**wait.pods, pod: TASK})
        return wait
