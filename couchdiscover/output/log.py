"""Writes the log to stderr, as text or JSON, with secrets masked.

The log has different readers. A container's log should record everything, whereas a person at a
terminal wants only the result if there was nothing to do, and Helm squeezes the log of a failed
hook into one line. But when we log an introduction such as "Checking StatefulSet …", we do not know
yet whether any work will follow.

So in the two shorter styles (see ``Style``), we hold introductions back, and write them only once
an ordinary info line or a progress bar shows that the command is working or waiting. If
that never happens, they are dropped. A warning or an error does not release them.

``set_up`` installs the only handler, an ``Output``. Code then logs through ``LOGGER``, or through
``introduce``, ``detail`` and ``log_result_warning``, and ends the log with ``conclude``.
"""

import json
import logging
import sys
import time
from collections.abc import Callable
from enum import Enum, auto
from threading import RLock

from couchdiscover.output.redaction import Redactor
from couchdiscover.output.terminal import wrap

LOGGER = logging.getLogger("couchdiscover")


class Style(Enum):
    """The kind of reader for whom we write the log and the result."""

    FULL = auto()
    """Every line, with its time."""
    TERMINAL = auto()
    """A person sees the log and the result together, so a quick run shows only the result."""
    HOOK = auto()
    """Helm prints the log of a failed hook as one line, in which the reason must stand out."""


class Output(logging.Handler):
    """The log handler, which masks secrets and, except in the full style, holds back
    introductions."""

    lock: RLock

    def __init__(self, redactor: Redactor, style: Style, *, as_json: bool) -> None:
        super().__init__()
        self.write: Callable[[str], None] = _to_stderr
        """Writes one finished line. The progress bar and ``conclude`` replace this function."""
        self._redactor = redactor
        self.as_json = as_json
        self.style = style
        self._is_holding = style is not Style.FULL
        """Whether introductions go into ``_held``. ``stop_holding`` ends this for good."""
        self._held = list[logging.LogRecord]()
        self.written_warnings = set[str]()

    def format(self, record: logging.LogRecord) -> str:
        """Returns the line for a record."""
        time_ = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(record.created))
        text = record.getMessage()
        if record.exc_info:
            text += "\n" + logging.Formatter().formatException(record.exc_info)
        text = self._redactor.clean(text)
        if self.style is Style.TERMINAL:
            is_plain = record.levelno == logging.INFO
            return wrap(text if is_plain else f"{record.levelname.capitalize()}: {text}")
        if not self.as_json:
            return f"{time_} {record.levelname:<7} {text}"
        line = {"time": time_, "level": record.levelname.lower(), "message": text}
        return json.dumps(line, ensure_ascii=False)

    def emit(self, record: logging.LogRecord) -> None:
        """Writes one record, or holds it back."""
        # `introduce` and `log_result_warning` set this attribute through logging's `extra`.
        if self._is_holding and getattr(record, "may_be_held", False):
            self._held.append(record)
            return
        if record.levelno == logging.INFO and not getattr(record, "is_heading", False):
            self.stop_holding()  # an ordinary line shows that there is work to introduce
        self._write_record(record)

    def _write_record(self, record: logging.LogRecord) -> None:
        if record.levelno == logging.WARNING:
            self.written_warnings.add(record.getMessage())
        self.write(self.format(record))

    def stop_holding(self) -> None:
        """Writes the lines that were held back. Any thread may call it."""
        with self.lock:
            held, self._held, self._is_holding = self._held, [], False
            for record in held:
                self._write_record(record)


def introduce(text: str) -> None:
    """Logs an introduction, which a terminal or hook shows only if work or a wait follows."""
    LOGGER.info(text, extra={"may_be_held": True})


def heading(text: str) -> None:
    """Logs a line that is always shown, but is no sign of work, and so releases no introduction."""
    LOGGER.info(text, extra={"is_heading": True})


def log_result_warning(text: str) -> None:
    """Logs a warning that is also part of the result.

    On a terminal, it is held back like an introduction, so that a quick run does not show it twice.
    """
    LOGGER.warning(text, extra={"may_be_held": True} if current_style() is Style.TERMINAL else {})


def stop_holding() -> None:
    """Writes the lines that were held back, so that a question comes after all warnings."""
    for output in _outputs():
        output.stop_holding()


def written_warnings() -> set[str]:
    """Returns the warnings that were actually written, as they were before secrets were masked.

    On a terminal, the result omits these warnings, because they are already on the screen.
    """
    return {text for output in _outputs() for text in output.written_warnings}


def detail(text: str) -> None:
    """Logs a line that appears only in the full style."""
    if current_style() is Style.FULL:
        LOGGER.info(text)


def current_style() -> Style:
    """Returns the style with which the log was set up."""
    return next((output.style for output in _outputs()), Style.FULL)


def _outputs() -> list[Output]:
    """Returns our one handler in a list, which is empty before ``set_up`` has been called."""
    return [handler for handler in LOGGER.handlers if isinstance(handler, Output)]


def _to_stderr(line: str) -> None:
    sys.stderr.write(line + "\n")
    sys.stderr.flush()


def terminal_output() -> Output | None:
    """Returns the log handler if it writes text to a terminal and shows info lines, else None."""
    for output in _outputs():
        if not output.as_json and LOGGER.isEnabledFor(logging.INFO):
            return output if sys.stderr.isatty() else None
    return None


def conclude(level: int, text: str) -> None:
    """Writes the last line of the log, which says why the run ended.

    All later lines are dropped, because a thread that is still running could otherwise add some.
    """
    for output in _outputs():
        with output.lock:  # otherwise another thread could log between these two statements
            LOGGER.log(level, text)
            output.write = lambda _: None


def set_up(level: str, redactor: Redactor, style: Style = Style.FULL, *, as_json: bool) -> Output:
    """Configures this program's logger, not the root logger."""
    output = Output(redactor, style, as_json=as_json)
    LOGGER.handlers = [output]
    LOGGER.setLevel(level)
    LOGGER.propagate = False
    return output
