"""Sets up signal handling and the standard streams, so that the exit code is always meaningful.

In a container we may be PID 1, which ignores SIGTERM and SIGINT unless it has a handler. Our
handler raises ``Interrupted``, so that the command can clean up and report what it has done. That
exception can get lost on its way up, so the signal is also recorded, and the loop checks for it
with ``stop_if_interrupted``.

Output can fail too, as in ``couchdiscover check | head -1``. ``protect`` keeps such a failure from
replacing the command's exit code.
"""

import io
import os
import signal
import sys
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, TextIO

from couchdiscover.errors import Interrupted

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_caught: list[Interrupted] = []


def catch_signals() -> None:
    """Makes the first SIGTERM or SIGINT raise Interrupted, and a second one exit at once."""
    for number in _SIGNALS:
        signal.signal(number, _interrupt)


def _interrupt(number: int, _frame: FrameType | None) -> None:
    interrupted = Interrupted(number, signal.Signals(number).name)
    if _caught:
        os._exit(interrupted.exit_code)  # the clean-up could be stuck on an unresponsive node
    _caught.append(interrupted)
    raise interrupted


def interruption() -> Interrupted | None:
    """Returns the exception for a signal that has arrived, or None if none has.

    This still works if the exception that the handler raised was lost. A failure in a ``finally``
    block replaces that exception, for example, and during the import of a C extension Python
    converts it to an ImportError, which a library may catch.
    """
    return _caught[0] if _caught else None


def stop_if_interrupted() -> None:
    """Raises Interrupted if a signal has arrived."""
    if interrupted := interruption():
        raise interrupted


def protect() -> None:
    """Makes stdout and stderr discard what cannot be written, so that the exit code is unaffected.

    Writing to a closed pipe or a full disk raises OSError, and if that happens while Python exits,
    the exit code becomes 120.

    A standard stream that was closed from the start is opened on /dev/null, which takes the lowest
    free file descriptor. Otherwise, the next socket would get the stream's descriptor.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, Path(os.devnull).open(mode))  # noqa: SIM115
    sys.stdout = _protected(sys.stdout)
    sys.stderr = _protected(sys.stderr)


def _protected(stream: TextIO) -> TextIO:
    if not isinstance(stream, io.TextIOWrapper):
        return stream  # a test has replaced it
    stream.flush()
    return io.TextIOWrapper(
        io.BufferedWriter(_Discarding(stream.fileno(), "w", closefd=False)),
        encoding=stream.encoding,
        errors="backslashreplace",  # the terminal's encoding may lack a character
        line_buffering=stream.line_buffering,
        write_through=stream.write_through,
    )


class _Discarding(io.FileIO):
    """A file that discards data that it cannot write."""

    def write(self, data: "ReadableBuffer") -> int:
        """Writes the data, and pretends to have succeeded if that fails."""
        try:
            return super().write(data) or 0
        except OSError:
            return memoryview(data).nbytes
