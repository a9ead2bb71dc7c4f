"""The log on stderr: text or JSON, one line for each change."""

import json
import logging
import sys
import time
from collections.abc import Callable

from couchdiscover.output.redaction import Redactor

LOGGER = logging.getLogger("couchdiscover")


class Output(logging.Handler):
    """Writes log lines without secrets."""

    def __init__(self, redactor: Redactor, *, as_json: bool) -> None:
        super().__init__()
        self.write: Callable[[str], None] = _to_stderr
        self._redactor = redactor
        self.as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        """Returns the line for a record."""
        time_ = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(record.created))
        text = record.getMessage()
        if record.exc_info:
            text += "\n" + logging.Formatter().formatException(record.exc_info)
        text = self._redactor.clean(text)
        if not self.as_json:
            return f"{time_} {record.levelname:<7} {text}"
        line = {"time": time_, "level": record.levelname.lower(), "message": text}
        return json.dumps(line, ensure_ascii=False)

    def emit(self, record: logging.LogRecord) -> None:
        """Writes one record."""
        self.write(self.format(record))


def _to_stderr(line: str) -> None:
    sys.stderr.write(line + "\n")
    sys.stderr.flush()


def terminal_output() -> Output | None:
    """Returns the log's output if a person reads it on a terminal, with the usual details."""
    for output in LOGGER.handlers:
        if isinstance(output, Output) and not output.as_json and LOGGER.isEnabledFor(logging.INFO):
            return output if sys.stderr.isatty() else None
    return None


def conclude(level: int, text: str) -> None:
    """Writes the last line of the log, which says why the run ended. Drops all later lines: a
    thread that is still running could write some."""
    for output in LOGGER.handlers:
        if not isinstance(output, Output):
            continue
        output.acquire()  # or another thread's line could follow
        try:
            LOGGER.log(level, text)
            output.write = lambda _: None
        finally:
            output.release()


def set_up(level: str, redactor: Redactor, *, as_json: bool) -> Output:
    """Configures this program's logger, not the root logger."""
    output = Output(redactor, as_json=as_json)
    LOGGER.handlers = [output]
    LOGGER.setLevel(level)
    LOGGER.propagate = False
    return output
