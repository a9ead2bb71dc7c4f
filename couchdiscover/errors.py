"""The errors that end a run. Each class has its exit code and its ``result`` for JSON."""

from typing import ClassVar


class CouchdiscoverError(Exception):
    """Base class of all errors that this program raises on purpose.

    The text says what happened, why, and what to do next. ``reason`` is the key of the problem that
    caused the error (``diagnose/problems.py``), None if none of these did.
    """

    exit_code: ClassVar[int] = 1
    result: ClassVar[str] = "internal_error"

    def __init__(self, text: str, reason: str | None = None) -> None:
        super().__init__(text)
        self.reason = reason


class InvalidConfig(CouchdiscoverError):
    """An option, a variable or a Kubernetes object is invalid. A retry does not help."""

    exit_code = 2
    result = "invalid_config"


class Incomplete(CouchdiscoverError):
    """Something is left to do that this command does not do. For example, a person must do it."""

    exit_code = 3
    result = "incomplete"


class TimedOut(CouchdiscoverError):
    """The deadline has passed. The text names the pods, and what each of them should have done."""

    exit_code = 4
    result = "timed_out"


class Denied(CouchdiscoverError):
    """CouchDB refused the credentials, or Kubernetes the access."""

    exit_code = 5
    result = "denied"


class Unsafe(CouchdiscoverError):
    """The next step could lose or hide data."""

    exit_code = 6
    result = "unsafe"


class Interrupted(BaseException):
    """A signal has ended the run. The exit code is 128 + the signal's number.

    This is a ``BaseException``, so that no ``except Exception`` catches it as a failure of the
    interrupted code.
    """

    result: ClassVar[str] = "interrupted"
    reason: ClassVar[None] = None

    def __init__(self, number: int, name: str) -> None:
        super().__init__(f"Interrupted by {name}. Run the command again to continue.")
        self.exit_code = 128 + number


class NotReadyYet(CouchdiscoverError):
    """Something is missing that could still appear. The loop waits for it until the deadline.

    ``retry_after`` is the number of seconds until the next try, None if it does not matter.
    """

    exit_code = 4
    result = "timed_out"
    retry_after: float | None = None


class ApiUnavailable(NotReadyYet):
    """The Kubernetes API gives no valid answer, so nothing is known about the cluster."""
