"""A healthy member becomes Ready, whatever is wrong with another pod and whatever clients do.

These tests guard against safety checks that block too much, for example because a peer has a
damaged file, or because clients create and delete databases while the pod reads the cluster.
"""

import itertools

import pytest

from couchdiscover.commands.run import command
from couchdiscover.engine.verdicts import Confirm, Done, Wait
from couchdiscover.observe.copies import comparison
from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import write
from tests.support.setups.nodes import ask, create_database_on, has_equal_copies, intercept, put

POD = "couchdb-2"

BROKEN_OFF = Wire((b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nff\r\n{"results":[',))


# --- damaged files ---


def damage(sandbox, damaged, database):
    """Like a real damaged file, it still tells its counts and its checkpoints."""

    def answer(pod, request):
        is_deep = request.path.endswith(("/_changes", "/_revs_diff"))
        return BROKEN_OFF if pod == damaged and is_deep and f"{database}." in request.path else None

    intercept(sandbox, answer)


@pytest.mark.slow
@pytest.mark.parametrize("damaged", ["couchdb-1", POD])
@pytest.mark.parametrize("missed", [3, 12])
def test_a_damaged_file_is_named(make_sandbox, monkeypatch, damaged, missed):
    """If more than one page of writes is missing, no comparison reads the file."""
    monkeypatch.setattr(comparison, "REVISIONS_PAGE", 10)
    sandbox = form_cluster(make_sandbox(3))
    database = create_database_on(sandbox, {sandbox.nodes[p].name for p in ("couchdb-1", POD)})
    sandbox.network.skip(60)  # otherwise the pod could also miss the design document of `_users`
    sandbox.stop(POD)
    write(sandbox, database, range(missed))
    sandbox.pause_replication(POD)
    sandbox.start(POD)
    damage(sandbox, damaged, database)
    subject = f"{damaged} (file shards/00000000-ffffffff/{database}."

    started = run(sandbox, pod=POD).expect(0)
    assert subject in str(started.json["warnings"]), started.last_line
    checked = run(sandbox, "check").expect(3, reason="copies_unreadable")
    assert subject in checked.last_line
    assert "copies_incomplete" not in checked.problems


# --- databases that come and go ---


@pytest.mark.parametrize(("words", "pod"), [((), POD), ((), None), (("check",), None)])
def test_clients_create_and_delete_databases(make_sandbox, words, pod):
    """They do it between any two questions of an observation that could contradict each other."""
    sandbox, numbers = form_cluster(make_sandbox(3)), itertools.count()
    for number in range(-3, 0):
        put(sandbox, "couchdb-0", f"/temporary{number}")
        write(sandbox, f"temporary{number}", [0])
    sandbox.stop(POD)
    ask(sandbox, "couchdb-0", "/temporary-3", "DELETE")
    sandbox.start(POD)

    def churn(_pod, request):
        if request.path.endswith(("/_all_dbs", "/_cluster_setup")):
            number = next(numbers)
            sandbox.ask("couchdb-0", "PUT", f"/temporary{number}")
            write(sandbox, f"temporary{number}", [0])
            sandbox.ask("couchdb-0", "DELETE", f"/temporary{number - 2}")

    intercept(sandbox, churn)
    ended = run(sandbox, *words, "--timeout=20s", pod=pod).expect(0)
    assert ended.json["warnings"] == [], ended.last_line
    assert "timeout" not in ended.last_line


@pytest.mark.in_ci
@pytest.mark.slow
def test_a_database_that_was_created_while_the_pod_was_away_is_not_new(sandbox):
    sandbox.stop(POD)
    put(sandbox, "couchdb-0", "/orders")
    write(sandbox, "orders", range(8))
    sandbox.pause_replication(POD)
    sandbox.start(POD)
    assert run(sandbox, "--timeout=3s", pod=POD).code == 4
    sandbox.resume_replication(POD)
    run(sandbox, pod=POD).expect(0)
    assert has_equal_copies(sandbox, "orders")


# --- timeouts ---


@pytest.mark.parametrize("timeout", ["0", "5s"])
@pytest.mark.parametrize("kind", [Wait, Confirm])
def test_each_timeout_goes_through_may_start(make_sandbox, monkeypatch, kind, timeout):
    endless = Wait(reason="Never.") if kind is Wait else Confirm(("always new",))
    sandbox = form_cluster(make_sandbox(1))
    monkeypatch.setattr(command, "decide_readiness", lambda _: endless)
    monkeypatch.setattr(command, "decide_at_timeout", lambda *_: Done("It was asked."))
    run(sandbox, f"--timeout={timeout}", pod="couchdb-0").expect(0, last_line="It was asked.")
