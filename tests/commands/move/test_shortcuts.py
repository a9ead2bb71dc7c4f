"""Guards against a move that fails, or starts over, because a mere shortcut has failed.

Some requests only save time, such as those with which couchdiscover copies a tiny file itself. If
one fails, the move must take the ordinary way, unless the failure means that it has to stop.
"""

import re

import pytest

from couchdiscover.commands.move.apply import fills, pushes
from couchdiscover_sandbox.http import Request, Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.move_trouble import (
    ERROR,
    LEASE,
    VIEW,
    answer_with,
    fill_volume,
    with_databases,
)
from tests.support.setups.nodes import create_database_on, has_equal_copies, intercept, put

EXPIRED = Response(401, {"error": "unauthorized", "reason": "You are not a server admin."})
DATABASES = "accounts", "orders"


def with_new_node(make_sandbox):
    """Returns two nodes, of which the second needs a copy of each of the tiny ``DATABASES``."""
    return with_databases(make_sandbox(1), *DATABASES)


def reads_orders(request):
    return "/orders." in request.path and request.query.get("limit") == "501"


def creates_orders(request):
    return request.method == "PUT" and request.path.rpartition("/")[2].startswith("orders.")


def writes_orders(request):
    return "/orders." in request.path and b"new_edits" in request.body


def reads_designs(request):
    return request.path.endswith("/_all_docs") and request.query.get("endkey") == '"_design0"'


def pushed(ended):
    return [name for name in DATABASES if f"POST /{name}/_sync_shards" in ended.err]


def assert_first_try_succeeded(ended):
    ended.expect(0)
    assert "Failed to" not in ended.err


TINY_FAILURES = {
    "the read times out": (reads_orders, Wire((60.0,))),
    "the read fails": (reads_orders, ERROR),
    "the write times out": (writes_orders, Wire((60.0,))),
    "the write fails": (writes_orders, ERROR),
    "a limit refuses the write": (writes_orders, Response(413, {"error": "document_too_large"})),
    "the write's session expires": (writes_orders, EXPIRED),
}


@pytest.mark.parametrize(("matches", "answer"), TINY_FAILURES.values(), ids=TINY_FAILURES)
def test_a_tiny_file_that_we_fail_to_copy_is_left_to_couchdb(make_sandbox, matches, answer):
    sandbox = with_new_node(make_sandbox)
    failed = answer_with(sandbox, answer, matches)
    ended = run(sandbox, "rebalance")
    assert_first_try_succeeded(ended)
    assert len(failed) == 1
    assert pushed(ended) == ["orders"]
    assert all(has_equal_copies(sandbox, database) for database in DATABASES)


def test_a_tiny_file_that_we_fail_to_create_is_created_again_for_a_push(make_sandbox):
    sandbox, failures = with_new_node(make_sandbox), [ERROR]
    intercept(
        sandbox, lambda _, sent: failures.pop() if failures and creates_orders(sent) else None
    )
    ended = run(sandbox, "rebalance")
    assert_first_try_succeeded(ended)
    assert pushed(ended) == ["orders"]


@pytest.mark.parametrize("seconds_of_pushes", [[0], [0, 4]], ids=["a quick fill", "a slow top-up"])
def test_a_copy_has_caught_up_when_it_enters_the_shard_map(
    make_sandbox, monkeypatch, seconds_of_pushes
):
    """From then on, it answers for views. A client writes at the end of each of these pushes."""
    sandbox, push = with_databases(make_sandbox(1), "orders"), fills.push_to_unmapped
    pending, counts = [*seconds_of_pushes], []

    def push_beside_a_client(context, states):
        push(context, states)
        if pending:
            put(sandbox, "couchdb-0", f"/orders/late-{len(pending)}", {})
            sandbox.network.sleep(pending.pop(0))

    def count_before_the_edit(_, request):
        if b'"couchdiscover": {"' in request.body and b"fill" not in request.body:
            files = sandbox.node("couchdb-1").volume.shards
            counts.extend(len(files[path].docs) for path in files if "/orders." in path)
        return ERROR if reads_orders(request) else None  # so that CouchDB pushes the file

    monkeypatch.setattr(fills, "push_to_unmapped", push_beside_a_client)
    intercept(sandbox, count_before_the_edit)
    run(sandbox, "rebalance").expect(0)
    assert counts[0] == 1 + len(seconds_of_pushes)


def test_a_tiny_file_is_not_pushed_to_a_full_volume(make_sandbox):
    sandbox = with_new_node(make_sandbox)
    files = sandbox.node("couchdb-1").volume.shards
    fill_volume(sandbox, "couchdb-1", lambda: any("/orders." in path for path in files))
    ended = run(sandbox, "rebalance").expect(3, "The volume of couchdb-1 is full")
    assert "POST /_node/_local/_dbs/_bulk_docs" not in ended.err, "no placeholder was listed"


def test_a_push_does_not_bypass_the_disk_monitor(make_sandbox):
    sandbox = with_new_node(make_sandbox)
    refusal = Response(507, {"error": "insufficient_storage", "reason": "full"})
    answer_with(sandbox, refusal, writes_orders)
    ended = run(sandbox, "rebalance", "--timeout=5s").expect(4, "insufficient_storage")
    assert pushed(ended) == []


@pytest.mark.parametrize("other_run", [True, False], ids=["taken over", "not renewed"])
def test_a_tiny_file_is_not_copied_in_any_way_without_the_lease(make_sandbox, other_run):
    sandbox, reads = with_new_node(make_sandbox), list[Request]()

    def lose_lease(_, request):
        if reads_orders(request):
            reads.append(request)
            sandbox.network.sleep(3.0)  # so that a renewal is due
            if other_run:
                put(sandbox, "couchdb-0", LEASE, "99999 other")
        return ERROR if reads and not other_run and request.path == LEASE else None

    intercept(sandbox, lose_lease)
    ended = run(sandbox, "rebalance", "--timeout=10s").expect(3 if other_run else 4)
    assert pushed(ended) == []
    assert not any("/orders." in path for path in sandbox.node("couchdb-1").volume.shards)


def test_a_move_does_without_early_checkpoints(make_sandbox, monkeypatch):
    monkeypatch.setattr(pushes, "REVISIONS_PAGE", 0)  # every range is large
    sandbox = with_new_node(make_sandbox)
    failed = answer_with(sandbox, ERROR, lambda request: request.path.endswith("/_sync_shards"))
    assert_first_try_succeeded(run(sandbox, "rebalance"))
    assert failed


def fail_designs_after_fill(sandbox, times):
    """Fails the first listings of design documents that follow the write of a tiny file."""
    writes, failures = list[Request](), [ERROR] * times

    def respond(_, request):
        if "shards" in request.path and request.path.endswith("/_bulk_docs"):
            writes.append(request)
        return failures.pop() if writes and failures and reads_designs(request) else None

    intercept(sandbox, respond)


def test_without_design_documents_a_move_waits_for_the_indexer(make_sandbox):
    sandbox = with_new_node(make_sandbox)
    put(sandbox, "couchdb-0", "/orders/_design/app", VIEW)
    # The attempt to shorten the wait lists the design documents of both databases.
    fail_designs_after_fill(sandbox, times=2)
    ended = run(sandbox, "rebalance")
    assert_first_try_succeeded(ended)
    assert ended.err.count("waiting for indexes: ") > 5


@pytest.mark.slow
def test_a_fill_is_repeated_if_the_design_documents_are_unknown(make_sandbox):
    """A later round is filled first, so the listing before the first round's fill fails."""
    sandbox = form_cluster(make_sandbox(5))
    database = create_database_on(sandbox, {sandbox.nodes[pod].name for pod in sandbox.pods[3:]})
    put(sandbox, "couchdb-0", f"/{database}/_design/app", VIEW)
    fail_designs_after_fill(sandbox, times=1)
    ended = run(sandbox, "drain", "--replicas=3").expect(0)
    assert re.search("Failed to copy .* of the test", ended.err)
