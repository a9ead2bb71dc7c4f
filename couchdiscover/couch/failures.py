"""Remembers the last failed request, so that a timeout can name it."""

from msgspec import Struct

from couchdiscover.couch.answers import CouchFailure, ErrorAnswer, Failure
from couchdiscover.net.deadline import Deadline


class FailureLog(Struct):
    """The last failed request to any node, also if its caller went on without the answer. Any
    thread may write to it."""

    deadline: Deadline
    _last: Failure | None = None

    def note(self, pod: str, failure: CouchFailure) -> None:
        """Remembers a failure. A 404 is none, and neither is an answer for which no time was
        left."""
        if isinstance(failure, ErrorAnswer):
            is_real = failure.status != 404
        else:
            is_real = not self.deadline.cuts_short
        if is_real:
            self.keep(Failure.to_ask(pod, failure))

    def keep(self, failure: Failure) -> None:
        """Remembers a failure that has made a node unavailable, even a 404."""
        self._last = failure

    def take(self) -> Failure | None:
        """Returns the last failure since the previous call."""
        last, self._last = self._last, None
        return last
