"""Remembers the last failed request, so that a timeout message can name a likely cause.

Callers often continue after a failed request and try again later. If the run then times out, the
error that held it up would otherwise be lost.
"""

from msgspec import Struct

from couchdiscover.couch.failures import CouchFailure, ErrorAnswer, Failure
from couchdiscover.net.deadline import Deadline


class FailureLog(Struct):
    """The last failed request to any node, even if its caller continued without the response.

    Any thread may write to it. There is no lock, because losing a failure in a race only makes a
    timeout message less specific.
    """

    deadline: Deadline
    _last: Failure | None = None

    def note(self, pod: str, failure: CouchFailure) -> None:
        """Remembers a failed request if it could explain a timeout.

        A 404 cannot, because callers expect those. Neither can a missing response after the run's
        deadline, because that request had almost no time.
        """
        if isinstance(failure, ErrorAnswer):
            is_informative = failure.status != 404
        else:
            is_informative = not self.deadline.has_run_out
        if is_informative:
            self._last = Failure.of_request(pod, failure)

    def note_unavailable(self, failure: Failure) -> None:
        """Remembers why a node is treated as unavailable. Unlike ``note``, this accepts a 404."""
        self._last = failure

    def take(self) -> Failure | None:
        """Returns and forgets the last failure. Returns None if none occurred since the last
        call."""
        last, self._last = self._last, None
        return last
