"""The creation lock keeps two runs from creating a database at the same time.

Simultaneous creations can leave conflicting shard maps. These tests also guard against a lock that
ends too early, and against one that a dead run holds forever.
"""

import pytest

from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import form_cluster, run, start
from tests.support.running.scheduler import Scheduler
from tests.support.setups.nodes import ask, assert_ready, finish_setup

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


ENTRIES = "/_node/_local/_config/couchdiscover"
BUSY = "another request could still be setting up the cluster"


def creates_database(request):
    paths = ("/_cluster_setup", "/_users", "/_replicator", "/orders")
    return request.is_write and request.path in paths


def lose_releases(sandbox):
    def intercept(_pod, request, proceed):
        return Wire(reset=True) if request.method == "DELETE" else proceed()

    sandbox.intercept = intercept


@pytest.mark.parametrize("missing", ["all", "_replicator", "orders"])
def test_two_jobs_take_turns(make_sandbox, missing):
    """Both find the lock free, and write their entries at the same moment."""
    sandbox = make_sandbox(3)
    if missing != "all":
        form_cluster(sandbox)
    if missing == "_replicator":
        ask(sandbox, "couchdb-0", "/_replicator", "DELETE")
    scheduler = Scheduler(sandbox)
    entries, creating, overlaps = list[str](), list[str](), list[str]()

    def intercept(_pod, request, proceed):
        if request.method == "PUT" and request.path.startswith(ENTRIES):
            entries.append(request.path)
            scheduler.wait_until(lambda: len(entries) > 1)
        if not creates_database(request):
            return proceed()
        overlaps.extend(creating)
        creating.append(request.path)
        scheduler.sleep(0.3)
        try:
            return proceed()
        finally:
            creating.pop()

    sandbox.intercept = intercept
    with scheduler:
        for job in [scheduler.start("run", "--ensure-db=orders") for _ in range(2)]:
            scheduler.wait(job).expect(0)
    assert overlaps == []
    assert {"_users", "_replicator", "orders"} <= {*ask(sandbox, "couchdb-2", "/_all_dbs")}
    assert_ready(sandbox)


def test_a_cluster_is_not_finished_again(make_sandbox):
    """Another run finishes it after the observation. CouchDB would copy the settings again."""
    sandbox = make_sandbox(3)

    def intercept(_pod, request, proceed):
        if request.method == "PUT" and request.path.startswith(ENTRIES):
            finish_setup(sandbox, "couchdb-0")
        return proceed()

    sandbox.intercept = intercept
    ended = run(sandbox).expect(0, step_kinds=["add_node", "add_node"])
    assert sum(creates_database(each.request) for each in ended.requests) == 1


def test_a_lock_that_is_not_released_expires(make_sandbox):
    sandbox = make_sandbox(3)
    lose_releases(sandbox)
    form_cluster(sandbox)
    sandbox.intercept = None
    early = run(sandbox, "--ensure-db=orders", "--timeout=3s")
    assert (early.code, early.written) == (4, set())
    assert BUSY in early.last_line
    ended = run(sandbox, "--ensure-db=orders").expect(0, step_kinds=["create_database"])
    assert ended.err.count(BUSY) == 1


def test_the_lock_stays_after_a_request_without_an_answer(sandbox):
    sandbox.intercept = lambda _, request, proceed: (
        Wire(reset=True) if creates_database(request) else proceed()
    )
    ended = run(sandbox, "--ensure-db=orders", "--timeout=10s").expect(4)
    assert sum(creates_database(each.request) for each in ended.requests) == 1


def test_the_lock_lasts_for_many_slow_requests(make_sandbox):
    sandbox, is_locked = form_cluster(make_sandbox(3)), list[bool]()

    def intercept(pod, request, proceed):
        if request.method == "PUT" and request.path.startswith("/db-"):
            sandbox.network.skip(3)
            uptime = ask(sandbox, pod, "/_node/_local/_system")["uptime"]
            is_locked.append(any(uptime < int(end) for end in ask(sandbox, pod, ENTRIES).values()))
        return proceed()

    sandbox.intercept = intercept
    run(sandbox, *(f"--ensure-db=db-{number}" for number in range(8))).expect(0)
    assert is_locked == [True] * 8


def test_simultaneous_jobs_leave_no_conflicts(real_sandbox):
    """With more nodes than copies, CouchDB chooses other nodes for each request."""
    sandbox = real_sandbox(4)
    for turn in range(3):
        options = [f"--ensure-db=db-{turn}-{number}" for number in range(8)]
        for job in [start(sandbox, "run", *options) for _ in range(4)]:
            job.wait().expect(0)
    assert ask(sandbox, "couchdb-0", ENTRIES) == {}
    run(sandbox, "check").expect(0)
