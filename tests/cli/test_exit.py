"""Guards the detection of whether stdout and stderr reach the same reader.

A reader who sees only the result (stdout) has not seen the log (stderr), so the result must be
complete by itself.
"""

import io
import os
import pty
from contextlib import ExitStack
from typing import TextIO

import pytest

from couchdiscover.cli.exit import Streams, find_streams
from tests.support.cases import cases


@pytest.fixture
def files(tmp_path):
    """Open files of each kind, by name."""
    with ExitStack() as stack:
        opened: dict[str, TextIO] = {"memory": io.StringIO()}
        ends = {"terminal": pty.openpty(), "pipe": os.pipe(), "other pipe": os.pipe()}
        for name, (reading_end, writing_end) in ends.items():
            stack.callback(os.close, reading_end)
            opened[name] = stack.enter_context(os.fdopen(writing_end, "w"))
        for name in ("file", "other file"):
            opened[name] = stack.enter_context((tmp_path / name).open("w"))
        yield opened


@cases(
    ("on a terminal", "terminal", "terminal", Streams.TERMINAL),
    ("| less", "pipe", "terminal", Streams.SEPARATE),
    ("> result", "file", "terminal", Streams.SEPARATE),
    ("2> log", "terminal", "file", Streams.SEPARATE),
    ("> result 2> log", "file", "other file", Streams.SEPARATE),
    ("> result, in a container", "file", "pipe", Streams.SEPARATE),
    ("2> log | grep", "pipe", "file", Streams.SEPARATE),
    ("no file descriptor", "memory", "pipe", Streams.SEPARATE),
    ("> all 2>&1", "file", "file", Streams.MERGED),
    ("2>&1 | less", "pipe", "pipe", Streams.MERGED),
    ("in a container", "pipe", "other pipe", Streams.MERGED),
)
def test_how_the_streams_reach_their_reader(files, result, log, streams):
    assert find_streams(files[result], files[log]) is streams
