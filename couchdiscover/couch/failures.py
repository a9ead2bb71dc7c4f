"""The errors of requests to CouchDB. Each means that we do not know the request's result."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec import Struct

SIZE_LIMITS = {
    "too_large": "[chttpd] max_http_request_size",
    "document_too_large": "[couchdb] max_document_size",
    "attachment_too_large": "[couchdb] max_attachment_size",
}
"""For each of these errors, the setting that causes it, so that our message can name that setting
(src/couch/src/couch_httpd.erl, ``error_info``)."""


class CouchFailure(Exception):
    """A request to a node failed. The message says why.

    The subclasses say how far the request got:

    * ``NoAnswer``: nothing usable came back, for example after a timeout or from a proxy.
    * ``BrokenAnswer``, a kind of ``NoAnswer``: a response began, but its body was unusable.
    * ``ErrorAnswer``: CouchDB returned one of its JSON errors, such as 404 ``not_found``.
    """

    def __init__(self, text: str, *, status: int = 0, timed_out: bool = False) -> None:
        super().__init__(text)
        self.status = status
        """The HTTP status of CouchDB's error, or 0 if CouchDB returned no error."""
        self.timed_out = timed_out
        """Whether the node was silent, as opposed to refusing or closing the connection."""


class NoAnswer(CouchFailure):
    """There was no response, or none that is a valid CouchDB response."""


class BrokenAnswer(NoAnswer):
    """The node began to respond, but the body broke off or was invalid.

    CouchDB breaks off, for example, when it reaches a damaged part of a file. This is a kind of
    ``NoAnswer`` because the caller is left without a result in both cases.
    """


class ErrorAnswer(CouchFailure):
    """CouchDB returned an error. ``error`` and ``reason`` are CouchDB's own words."""

    def __init__(self, request: str, status: int, error: str, reason: str) -> None:
        text = f"{request} returned {status} {error}: {reason}"
        if setting := SIZE_LIMITS.get(error):  # as a prefix, because long messages are cut off
            text = f"`{setting}` is too low: {text}"
        super().__init__(text, status=status)
        self.error = error
        self.reason = reason


@contextmanager
def ignoring(*statuses: int) -> Iterator[None]:
    """Ends the block without an error if a node answers with one of these HTTP statuses."""
    try:
        yield
    except ErrorAnswer as failure:
        if failure.status not in statuses:
            raise


class Failure(Struct, frozen=True):
    """A failed action and its cause, to be reported later. Unlike ``CouchFailure``, not raised."""

    action: str
    """What we tried to do, such as "ask couchdb-1"."""
    reason: str
    """Why it failed, in CouchDB's words if the node responded."""
    status: int = 0
    """The HTTP status, as in ``CouchFailure.status``."""

    @classmethod
    def of_request(cls, pod: str, failure: CouchFailure) -> "Failure":
        """Returns the failure of a request to a pod's node."""
        return cls(cls.asking(pod), str(failure), failure.status)

    @staticmethod
    def asking(pod: str) -> str:
        """Returns the ``action`` of any request to a pod's node."""
        return f"ask {pod}"

    @property
    def is_rejection(self) -> bool:
        """Whether CouchDB objects to the request itself, so that waiting is unlikely to help."""
        return self.status in (400, 404, 413)

    def __str__(self) -> str:
        return f"failed to {self.action}: {self.reason.rstrip('.')}"
