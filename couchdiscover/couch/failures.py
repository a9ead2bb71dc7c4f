"""Remembers the last failed request, so that a timeout message can name a likely cause.

Callers often continue after a failed request and try again later. If the run then times out, the
error that held it up would otherwise be lost.
"""

from msgspec import Struct

from couchdiscover.couch.answers import CouchFailure, ErrorAnswer, Failure
from couchdiscover.net.deadline import Deadline


class FailureLog(Struct):
    """The last failed request to any node, even if its caller continued without the response.

    Any thread may write to it.
    """

    deadline: Deadline
    _last: Failure | None = None

    def note(self, pod: str, failure: CouchFailure) -> None:
        """Remembers a failure, unless it is a 404, or a missing response after the run's deadline.

        Callers expect 404s, and a request that had no time left says nothing about the node.
        """
        if isinstance(failure, ErrorAnswer):
            is_informative = failure.status != 404
        else:
            # `has_run_out`: the deadline has passed, so the request got almost no time.
            is_informative = not self.deadline.has_run_out
        if is_informative:
            self.note_unavailable(Failure.of_request(pod, failure))

    def note_unavailable(self, failure: Failure) -> None:
        """Remembers a failure that has made a node unavailable, even a 404."""
        self._last = failure

    def take(self) -> Failure | None:
        """Returns and forgets the last failure. Returns None if none occurred since the last
        call."""
        last, self._last = self._last, None
        return last
