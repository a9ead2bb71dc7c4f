"""The exceptions that end a command, each with its exit code and its ``result`` in the JSON output.

Scripts decide what to do next from the exit code, so the classes are divided by what the user has
to do, and not by where the error occurred.
"""

from typing import ClassVar


class CouchdiscoverError(Exception):
    """The base class of the errors that couchdiscover raises on purpose. Used directly for a bug.

    The message is shown to the user, and says what happened, why, and what to do next.
    """

    exit_code: ClassVar[int] = 1
    result: ClassVar[str] = "internal_error"

    def __init__(self, text: str, reason: str | None = None, *, page: str = "") -> None:
        super().__init__(text)
        self.page = page
        """The section of the manual for an error without a ``reason``, such as
        "how-to/volumes.md#a-disk-is-full". If empty, that of the exit code applies."""
        self.reason = reason
        """The key of the problem that caused the error (``diagnose/problems.py``), if there is
        one."""


class InvalidConfig(CouchdiscoverError):
    """An option, a variable or a Kubernetes object is invalid. A retry does not help."""

    exit_code = 2
    result = "invalid_config"


class Incomplete(CouchdiscoverError):
    """Work remains that this command will not do, for example a fix that needs a person."""

    exit_code = 3
    result = "incomplete"


class TimedOut(CouchdiscoverError):
    """The deadline has passed. The message says what the command was waiting for."""

    exit_code = 4
    result = "timed_out"


class Denied(CouchdiscoverError):
    """CouchDB rejected the credentials, or Kubernetes denied access."""

    exit_code = 5
    result = "denied"


class Unsafe(CouchdiscoverError):
    """The next step could lose or hide data."""

    exit_code = 6
    result = "unsafe"


class Interrupted(BaseException):
    """SIGTERM or SIGINT has ended the command. The exit code is 128 plus the signal's number.

    This derives from ``BaseException``, so that no ``except Exception`` mistakes it for a failure
    of the code that happened to be running.
    """

    result: ClassVar[str] = "interrupted"
    reason: ClassVar[None] = None
    page: ClassVar[str] = ""

    def __init__(self, number: int, name: str) -> None:
        super().__init__(f"Interrupted by {name}. Run the command again to continue.")
        self.exit_code = 128 + number


class NotReadyYet(CouchdiscoverError):
    """Something is missing that could still appear, so the loop retries until the deadline."""

    exit_code = 4
    result = "timed_out"
    retry_after: float | None = None
    """Seconds until the next attempt, or None for the loop's usual short pause."""


class ApiUnavailable(NotReadyYet):
    """The Kubernetes API gives no valid response, so nothing is known about the cluster."""
