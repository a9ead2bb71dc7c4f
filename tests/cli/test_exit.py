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


@pytest.mark.parametrize(
    ("result", "log", "streams"),
    [
        pytest.param("terminal", "terminal", Streams.TERMINAL, id="on a terminal"),
        pytest.param("pipe", "terminal", Streams.SEPARATE, id="| less"),
        pytest.param("file", "terminal", Streams.SEPARATE, id="> result"),
        pytest.param("terminal", "file", Streams.SEPARATE, id="2> log"),
        pytest.param("file", "other file", Streams.SEPARATE, id="> result 2> log"),
        pytest.param("file", "pipe", Streams.SEPARATE, id="> result, in a container"),
        pytest.param("pipe", "file", Streams.SEPARATE, id="2> log | grep"),
        pytest.param("memory", "pipe", Streams.SEPARATE, id="no file descriptor"),
        pytest.param("file", "file", Streams.MERGED, id="> all 2>&1"),
        pytest.param("pipe", "pipe", Streams.MERGED, id="2>&1 | less"),
        pytest.param("pipe", "other pipe", Streams.MERGED, id="in a container"),
    ],
)
def test_how_the_streams_reach_their_reader(files, result, log, streams):
    assert find_streams(files[result], files[log]) is streams
