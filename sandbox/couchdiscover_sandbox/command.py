"""Runs the real couchdiscover command in a separate process."""

import subprocess
import sys
from collections.abc import Mapping, Sequence


def start(
    arguments: Sequence[str], environment: Mapping[str, str], output: int | None = None
) -> "subprocess.Popen[str]":
    """Starts couchdiscover with these arguments and exactly this environment.

    Both its result (stdout) and its log (stderr) go to this process's stdout, or to the file
    descriptor ``output``. When the two share a stream, couchdiscover prints each step only once.
    """
    return subprocess.Popen(  # noqa: S603 - our own program
        [sys.executable, "-m", "couchdiscover", *arguments],
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )


def run(arguments: Sequence[str], environment: Mapping[str, str], output: int | None = None) -> int:
    """Runs couchdiscover to its end and returns the exit code, negative for a signal.

    If this process is interrupted, it kills couchdiscover.
    """
    process = start(arguments, environment, output)
    try:
        return process.wait()
    except BaseException:
        process.kill()
        process.wait()
        raise
