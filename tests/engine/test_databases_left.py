"""Guards against a timeout of a move or a refill that does not say which databases are left.

The list must stay short, because the last line also has to quote the last failure.
"""

import re

import pytest

from couchdiscover.commands.move import phases
from couchdiscover.engine.verdicts import CORRECT_FIRST, TRY_AGAIN, Stage, Wait
from couchdiscover.output.listing import LONGEST
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import run
from tests.support.setups.move_trouble import with_databases
from tests.support.setups.nodes import intercept, put

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


TIMEOUT = "--timeout=5s"


def test_a_move_names_the_stuck_database_first(make_sandbox):
    sandbox = with_databases(make_sandbox(1), "a", "b", "c", "d", "photos")
    sandbox.pause_replication("couchdb-1")

    def forbid_shortcut(_, request):
        is_direct_write = "/photos." in request.path and b"new_edits" in request.body
        return Response(413, {"error": "too_large", "reason": ""}) if is_direct_write else None

    intercept(sandbox, forbid_shortcut)
    left = "by internal replication. Databases left: photos, a, b and 2 more. CouchDB"
    run(sandbox, "rebalance", TIMEOUT).expect(4, left, "does not begin to replicate photos")


def test_a_refill_names_only_its_incomplete_databases(make_sandbox):
    sandbox = with_databases(make_sandbox(2), "orders")
    put(sandbox, "couchdb-0", "/empty")
    sandbox.pause_replication("couchdb-1")
    sandbox.lose_volume("couchdb-1")
    ended = run(sandbox, TIMEOUT, pod="couchdb-1")
    ended.expect(4, "Databases left: _users, orders. The node stays in maintenance mode.")


@pytest.mark.parametrize(("excess", "is_in_last_line"), [(0, True), (1, False)])
def test_a_list_that_would_cut_off_the_advice_is_logged_instead(
    make_sandbox, monkeypatch, excess, is_in_last_line
):
    left = "Databases left: _users, orders, _replicator."
    reason = "x" * (LONGEST - len(f"Timed out: . {left} {TRY_AGAIN}") + excess)
    wait = Wait(reason=reason, databases=["orders", "_users", "_replicator"])
    monkeypatch.setattr(phases, "continue_moves", lambda *_: [Stage(wait=wait)])
    ended = run(with_databases(make_sandbox(1), "orders"), "rebalance", TIMEOUT).expect(4, reason)
    assert ended.last_line.endswith(TRY_AGAIN)
    assert ended.json["message"].endswith(TRY_AGAIN)
    assert left in ended.err
    assert (left in ended.last_line) == is_in_last_line


@pytest.mark.parametrize("status", [400, 500])
def test_long_names_leave_room_for_the_failure(make_sandbox, status):
    sandbox = with_databases(make_sandbox(1), *(letter * 100 for letter in "abcd"))

    def refuse(pod, request):
        is_meant = pod == "couchdb-1" and re.search(r"\w{100}\.\d+/_security$", request.path)
        return Response(status, {"error": "error", "reason": "of the test"}) if is_meant else None

    intercept(sandbox, refuse)
    message = run(sandbox, "rebalance", TIMEOUT).expect(4).json["message"]
    assert len(message) <= LONGEST
    assert message.startswith("Timed out")
    assert "of the test. Databases left: aaa" in message
    assert message.endswith(f"and 1 more. {CORRECT_FIRST if status == 400 else TRY_AGAIN}")
