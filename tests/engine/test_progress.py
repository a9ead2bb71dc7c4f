"""Guards against a command that waits forever, or that works without showing it.

Only real progress may extend the deadline, and that progress must be visible: as a bar on a
terminal, and as lines in a log.
"""

import io
import re
import sys

import pytest

from couchdiscover.engine.watchdog import Watchdog
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.output import log
from couchdiscover.output.display import ProgressDisplay
from couchdiscover.output.progress import BYTES, SECONDS, Progress, Work
from couchdiscover.output.redaction import Redactor
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import create_documents, intercept, put
from tests.support.stubs.scripted import SkippedTime


class Terminal(io.StringIO):
    def isatty(self):
        return True


class Screen:
    """A display on a stream, with a clock that shows ``seconds``."""

    def __init__(self, monkeypatch, stream=io.StringIO, columns=120):
        monkeypatch.setenv("TERM", "xterm")
        monkeypatch.setenv("COLUMNS", str(columns))
        monkeypatch.setattr(sys, "stderr", output := stream())
        log.set_up("INFO", Redactor(), as_json=False)
        self.seconds, self.read = 0.0, output.getvalue
        self.display = ProgressDisplay(lambda: self.seconds)


@pytest.mark.parametrize("stream", [Terminal, io.StringIO])
def test_a_bar_on_a_terminal_and_lines_in_a_log(monkeypatch, stream):
    screen = Screen(monkeypatch, stream)
    for screen.seconds in range(61):
        screen.display.show(Progress(Work.COPYING, 80 - screen.seconds, 80))
    log.LOGGER.info("A line [with] brackets")
    screen.display.close()
    text = screen.read()
    assert f"Copying: {60 if stream is Terminal else 52} of 80 databases done" in text
    assert "A line [with] brackets" in text
    if stream is Terminal:
        assert "━" in text
    else:
        assert text.count("Copying") == 6  # after 2 s, then every 10 s


def test_a_wait_shows_the_seconds_that_are_left_and_counts_on_in_repeated_lines(monkeypatch):
    screen = Screen(monkeypatch)
    for screen.seconds in range(13):
        screen.display.show(Progress(Work.INDEXING, 65 - screen.seconds, 65, SECONDS))
    assert screen.read().endswith("Waiting for indexes: 53 s left\n")
    screen.seconds = 24
    screen.display.repeat()
    assert screen.read().endswith("Waiting for indexes: 41 s left\n")


def test_the_bar_of_a_large_move_fits_80_columns(monkeypatch):
    screen, total = Screen(monkeypatch, Terminal, columns=80), 400 * 10**9
    heading = "Moving 12,000 shard copies (400.0 GB), round 2, phase 1 of 5"
    screen.display.set_heading(heading)
    for screen.seconds in (0, 600):
        screen.display.show(Progress(Work.COPYING, total - screen.seconds * 10**7, total, BYTES))
    screen.display.close()
    text = re.sub(r"\x1b\[[\d;?]*[a-zA-Z]", "", screen.read())
    *_, first, second = filter(None, map(str.strip, text.splitlines()))
    assert first == heading
    assert re.fullmatch(r"Copying: .* left, .*/s, about \d+ min +[━╸╺ ]{8,} \d:\d\d:\d\d", second)
    assert len(second) <= 80


def test_a_long_observation_is_not_silent(monkeypatch):
    screen = Screen(monkeypatch)
    with screen.display.reading():
        for screen.seconds in range(35):
            screen.display.repeat()
    screen.seconds = 100
    screen.display.repeat()
    assert screen.read().count("Still reading") == 3


def test_only_work_that_gets_further_than_ever_moves_the_deadline():
    clock = Clock(SkippedTime())
    deadline, display = Deadline(0, clock), ProgressDisplay(clock.now)
    watchdog = Watchdog(deadline, display)

    def seconds_left_after(work, left):
        clock.sleep(1)
        watchdog.report(Progress(work, left))
        return deadline.seconds_left

    assert seconds_left_after(Work.COPYING, 9) == -1  # a command without a deadline gets none
    watchdog.start(10)
    assert [seconds_left_after(Work.COPYING, left) for left in (5, 4, 4, 6, 5, 3)] == [
        *(10, 10, 9, 8, 7, 10)
    ]
    assert [seconds_left_after(Work.FINISHING, left) for left in (8, 8)] == [10, 9]
    for left, total in (0, 1), (1500, 2000):  # a small job does not hide a large one
        clock.sleep(1)
        watchdog.report(Progress(Work.COMPARING, left, total))
        assert deadline.seconds_left == 10
    clock.sleep(1)
    display.show(Progress(Work.COPYING, 1, 5))
    display.set_heading("Moving")
    display.show(Progress(Work.COPYING, 1, 10))
    assert deadline.seconds_left == 9  # drawing is not progress
    watchdog.begin_new_work()
    assert [seconds_left_after(Work.COPYING, left) for left in (5, 5)] == [10, 9]


@pytest.mark.slow
def test_a_refill_is_not_done_because_its_node_is_down(sandbox):
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.pause_replication("couchdb-2")
    sandbox.lose_volume("couchdb-2")
    stop_at = sandbox.network.now() + 4

    def stop(_pod, _request):
        if sandbox.network.now() > stop_at and sandbox.node("couchdb-2").running:
            sandbox.stop("couchdb-2")

    intercept(sandbox, stop)
    ended = run(sandbox, "--timeout=6s").expect(4)
    assert "Refilling: " in ended.err
    assert ", 0 left" not in ended.err


@pytest.mark.slow
def test_a_drain_whose_last_edit_keeps_failing_ends(make_sandbox):
    """The shard maps stay the same, so the node is restarted once, also by a second run."""
    sandbox = form_cluster(make_sandbox(4))
    create_documents(sandbox, "couchdb-0", "orders")

    put(sandbox, "couchdb-0", "/more?q=4")
    edits = 0

    def refuse_last_edit(_, request):
        nonlocal edits
        is_last = request.path.endswith("/_dbs/_bulk_docs") and b'"moves"' not in request.body
        edits += is_last
        is_last &= edits > 1  # some shard maps are finished
        return Response(500, {"error": "error", "reason": "of the test"}) if is_last else None

    intercept(sandbox, refuse_last_edit)
    for restarts in (1, 0):
        ended = run(sandbox, "drain", "--pod=couchdb-2", "--timeout=30s")
        ended.expect(4, "of the test. Databases left: ", "orders")
        assert sum(request.path.endswith("/_restart") for request in ended.requests) == restarts
    sandbox.intercept = None
    run(sandbox, "drain", "--pod=couchdb-2").expect(0, step_kinds=["finish_move"])
