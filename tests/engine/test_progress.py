"""Only progress extends the deadline, and a person can see it."""

import io
import sys

import pytest

from couchdiscover.output import log
from couchdiscover.output.progress import Bytes, Progress, ProgressDisplay
from couchdiscover.output.redaction import Redactor
from couchdiscover_sandbox.http import Request, Response
from tests.support.nodes import Make, create_documents, intercept, put
from tests.support.runs import form_cluster, run


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("stream", [Terminal, io.StringIO])
def test_a_bar_on_a_terminal_and_lines_in_a_log(
    monkeypatch: pytest.MonkeyPatch, stream: type[io.StringIO]
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "120")
    monkeypatch.setattr(sys, "stderr", output := stream())
    log.set_up("INFO", Redactor(), as_json=False)
    seconds = 0.0
    display = ProgressDisplay(lambda: seconds)
    for seconds in range(61):
        size = Bytes(int(seconds * 1e6), 80_000_000)
        display.show(Progress("Copying", int(seconds), 80, "databases", size))
    log.LOGGER.info("A line [with] brackets")
    display.close()
    text = output.getvalue()
    assert "Copying: 60 of 80 databases (60.0 MB of 80.0 MB) done, 20 (20.0 MB) left" in text
    assert "A line [with] brackets" in text
    if stream is Terminal:
        assert "━" in text
    else:
        assert text.count("Copying") == 5  # every 15 s


@pytest.mark.proof
def test_a_drain_whose_last_edit_keeps_failing_ends(make_sandbox: Make) -> None:
    """The shard maps stay the same, so the node is restarted once, also by a second run."""
    sandbox = form_cluster(make_sandbox(4))
    create_documents(sandbox, "couchdb-0", "orders")

    put(sandbox, "couchdb-0", "/more?q=4")
    edits = 0

    def refuse_last_edit(_: str, request: Request) -> Response | None:
        nonlocal edits
        is_last = request.path.endswith("/_dbs/_bulk_docs") and b'"moves"' not in request.body
        edits += is_last
        is_last &= edits > 1  # some shard maps are finished
        return Response(500, {"error": "error", "reason": "of the test"}) if is_last else None

    intercept(sandbox, refuse_last_edit)
    for restarts in (1, 0):
        ended = run(sandbox, "drain", "--pod=couchdb-2", "--timeout=30s")
        assert (ended.code, "of the test" in ended.last_line) == (4, True), ended.last_line
        assert sum(request.path.endswith("/_restart") for request in ended.requests) == restarts
    sandbox.intercept = None
    ended = run(sandbox, "drain", "--pod=couchdb-2")
    assert (ended.code, ended.step_kinds) == (0, ["finish_move"]), ended.last_line
