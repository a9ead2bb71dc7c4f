"""The signals and the standard streams of this process."""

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
    """Makes the first SIGTERM or SIGINT raise Interrupted. A second one ends the process at once.

    Without a handler, a process with PID 1 ignores both signals.
    """
    for number in _SIGNALS:
        signal.signal(number, _interrupt)


def _interrupt(number: int, _frame: FrameType | None) -> None:
    interrupted = Interrupted(number, signal.Signals(number).name)
    if _caught:
        os._exit(interrupted.exit_code)  # the clean-up could wait for a node that does not answer
    _caught.append(interrupted)
    raise interrupted


def interruption() -> Interrupted | None:
    """Returns the exception of a signal that has arrived, or None.

    The exception may have been lost. A failure in a ``finally`` block replaces it. And during the
    import of a C extension, Python converts it to an ImportError, which a library may catch.
    """
    return _caught[0] if _caught else None


def stop_if_interrupted() -> None:
    """Raises Interrupted if a signal has arrived."""
    if interrupted := interruption():
        raise interrupted


def protect() -> None:
    """Discards output that cannot be written, so that it does not change the exit code.

    Printing to a closed pipe or a full disk raises OSError, also when Python exits, which then sets
    the exit code to 120. Closed streams are opened on /dev/null, which gets the lowest file
    descriptor: otherwise the next socket would get it.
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
        """Writes data. If that fails, it returns as if the data was written."""
        try:
            return super().write(data) or 0
        except OSError:
            return memoryview(data).nbytes
