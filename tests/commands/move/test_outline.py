"""What the log of a move says about its phases and its restarts.

A restart that the move has caused must not look like a failure, but it must not hide a real failure
either, such as a node that does not come back.
"""

import re

import pytest

from couchdiscover.couch.failures import Failure
from couchdiscover.engine.restarts import EXPECTED_SECONDS, OwnRestarts
from couchdiscover.engine.verdicts import Wait
from tests.support.running.runs import call_after_requests, run
from tests.support.setups.scaling import with_data

DRAIN = "drain", "--replicas=3"
REFUSED = "connection refused"


def phases_of(ended):
    return re.findall(r"Phase (\d of \d): ", ended.err)


def test_a_drain_numbers_its_two_waits_and_calls_its_restart_a_restart(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    assert phases_of(run(sandbox, *DRAIN, "--dry-run")) == []
    ended = run(sandbox, *DRAIN, "--log-level=INFO").expect(0)
    assert phases_of(ended) == [f"{number} of 5" for number in range(1, 6)]
    assert re.findall(r"phase (\d) of 5, waiting for old requests: 60 s", ended.err) == ["2", "5"]
    assert "round" not in ended.err
    assert "couchdb-3: restarting" in ended.err
    assert "Waiting for couchdb-3 to finish restarting" in ended.err
    assert not re.search("connection (reset|refused)", ended.err)


@pytest.mark.slow
@pytest.mark.parametrize("timeout", ["30s", "80s"])
def test_a_node_that_does_not_come_back_times_out_with_the_cause(make_sandbox, timeout):
    sandbox = with_data(make_sandbox, 4)
    call_after_requests(sandbox, "/_restart", lambda: sandbox.stop("couchdb-3"), 0)
    ended = run(sandbox, *DRAIN, f"--timeout={timeout}", "--log-level=INFO").expect(4)
    assert "Timed out waiting for couchdb-3 to answer: connection re" in ended.last_line
    assert ("Waiting for couchdb-3 to answer: " in ended.err) == (timeout == "80s")


def test_a_restart_explains_only_the_silence_of_its_own_node_and_only_for_a_while():
    seconds = 0.0
    restarts = OwnRestarts(lambda: seconds)
    restarts.note("couchdb-3")
    silent = Wait({"couchdb-3": f"to answer: {REFUSED}"}, failure=Failure("ask couchdb-3", REFUSED))
    interrupted = Wait(reason=REFUSED, failure=silent.failure)
    for wait in (silent, interrupted):
        assert restarts.reword(wait) == Wait({"couchdb-3": "to finish restarting"})
    other = Wait({"couchdb-1": f"to answer: {REFUSED}"}, failure=Failure("ask couchdb-1", REFUSED))
    for wait in (other, Wait({"couchdb-3": "to accept the credentials"})):
        assert restarts.reword(wait) == wait
    seconds = EXPECTED_SECONDS
    assert restarts.reword(silent) == silent
