"""Keeps the log from reporting a restart that we requested as a connection failure.

A drain can restart CouchDB on a pod, after which requests to that node fail for a while. Logging
"connection refused" would alarm the user, so we log "Waiting for couchdb-2 to finish restarting"
instead. We reword only the logged copy of a ``Wait``, so that a timeout reports the real failure.
"""

from collections.abc import Callable

from msgspec.structs import replace

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.failures import Failure
from couchdiscover.engine.verdicts import Wait

EXPECTED_SECONDS = 60.0
"""Seconds after which the log shows why a restarted node does not respond. A shorter time would
alarm users on slow machines, and a longer one would hide a node that cannot start."""

RESTART_PHRASE = "to finish restarting"
"""Completes the sentence "Waiting for couchdb-2 …"."""


class OwnRestarts:
    """Tracks the node that this run has restarted last. ``now`` returns the time in seconds.

    One node is enough, because a drain restarts its nodes one at a time.
    """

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
        """Considers the restart over once the node has been seen down and then up again.

        Any later outage has another cause. A node that has not been seen down could still be about
        to stop, so a response from it does not end the restart.
        """
        if self._pod in observation.unavailable:
            self._was_down = True
        elif self._was_down:
            self._pod = None

    def reword(self, wait: Wait) -> Wait:
        """Returns the wait as the log shows it, without the failures that the restart explains.

        A wait has either a phrase for each awaited pod (``pods``) or one sentence (``reason``), and
        can also carry the last failed request (``failure``). The outage can show in any of them.
        """
        if (pod := self.pod) is None:
            return wait
        # Hide a failed request to the restarting pod. If it was the whole reason, name the restart.
        if (failure := wait.failure) is not None and failure.action == Failure.asking(pod):
            is_only_reason = wait.reason == failure.reason
            wait = Wait({pod: RESTART_PHRASE}) if is_only_reason else replace(wait, failure=None)
        # ``observe/survey.py`` describes a silent node with phrases such as "to answer in time"
        # or "to answer: connection refused". A wait for anything else keeps its phrase.
        if wait.pods.get(pod, "").startswith("to answer"):
            wait = replace(wait, pods={**wait.pods, pod: RESTART_PHRASE})
        return wait
