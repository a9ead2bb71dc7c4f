"""A starting node with many databases is opened only after CouchDB's pass over all of them.

What could go wrong: we mistake a client's write or an older pass for the end, overlook a large push
that is still running, wait for a pass that never comes, trust a pass that could not repair
``_security``, or damage the checkpoints that we mark.
"""

import itertools

import pytest

from couchdiscover.commands.run.repair.apply import passes
from couchdiscover.observe.copies import search
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.documents import ANN_ONLY, write
from tests.support.setups.nodes import fail_requests, intercept, put
from tests.support.setups.orders import FIRST, POD, file_on
from tests.support.setups.situations import configure
from tests.support.setups.starts import is_open, killed_at_each_write, start_like_the_chart

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


NAMES = [f"db{number:02}" for number in range(40)]
LAST = NAMES[-1]
BY_PASS = "that CouchDB has synchronized by itself"


@pytest.fixture(autouse=True)
def _few_are_many(monkeypatch):
    monkeypatch.setattr(search, "SAMPLE", 2)
    monkeypatch.setattr(passes, "BETWEEN_MARKS", 4)


def with_databases(make, nodes=3, names=NAMES):
    """A pass needs 40 s for all ``NAMES``."""
    sandbox = form_cluster(make(nodes, pace=1.0))
    for name in names:
        sandbox.ask(FIRST, "PUT", f"/{name}?q=1")
        write(sandbox, name, [100])
    sandbox.network.skip(60)
    sandbox.network.replication.sync_rate = 1
    return sandbox


def miss(sandbox, writes, permissions=()):
    sandbox.stop(POD)
    for name in writes:
        write(sandbox, name, [0])
    for name in permissions:
        put(sandbox, FIRST, f"/{name}/_security", ANN_ONLY)
    sandbox.network.skip(10)
    return sandbox


def assert_nobody_reads_too_early(sandbox, writes, permissions):
    mode = sandbox.node(POD).maintenance
    for name in writes if mode != "true" else ():
        assert "d0" in file_on(sandbox, POD, name).docs, name
    for name in permissions if mode != "true" else ():
        assert file_on(sandbox, POD, name).settings.get("_security") == ANN_ONLY, name


def come_back(sandbox, writes, permissions=(), *words, pod=POD, meanwhile=lambda _: None):
    """Starts the pod, and checks at each request what peers and clients could read from it."""
    early = list[AssertionError]()

    def look(_, request):
        meanwhile(request)
        try:
            assert_nobody_reads_too_early(sandbox, writes, permissions)
        except AssertionError as error:
            early.append(error)

    start_like_the_chart(sandbox, POD)
    intercept(sandbox, look)
    ended = run(sandbox, *words, pod=pod).expect(0)
    assert not early
    assert is_open(sandbox, POD)
    assert_nobody_reads_too_early(sandbox, writes, permissions)
    return ended


def starts_pass(request):
    return request.is_write and "/_nodes/" in request.path


@pytest.mark.parametrize("pod", [POD, None])
def test_one_database_that_is_behind_keeps_the_node_closed(make_sandbox, pod):
    names = NAMES[:20]
    sandbox = miss(with_databases(make_sandbox, names=names), ["db15"], ["db14"])
    ended = come_back(sandbox, ["db15"], ["db14"], pod=pod).expect(0, BY_PASS)
    modes = [kind for kind in ended.step_kinds if kind.endswith("_node")]
    assert modes == ["sync_node", "open_new_node"]
    assert "sync_shards" not in ended.step_kinds
    assert " checkpoints done, 0 left" in ended.err


@pytest.mark.parametrize(
    "cause", ["write before", "writes to all marks", "another run", "old pass"]
)
def test_a_push_out_of_turn_proves_nothing(make_sandbox, cause):
    sandbox = miss(with_databases(make_sandbox), ["db27"], ["db23"])
    marked = [*NAMES[2::4], *NAMES[-3:]]  # the system databases come first

    def disturb(request):
        if not starts_pass(request):
            return
        for name in {"another run": [LAST], "old pass": NAMES[28:]}.get(cause, ()):
            sandbox.ask(FIRST, "POST", f"/{name}/_sync_shards")
        for name in marked if cause == "writes to all marks" else ():
            write(sandbox, name, [next(numbers)])

    numbers = itertools.count(1000)
    if cause == "write before":
        write(sandbox, LAST, [1])
    come_back(sandbox, ["db27"], ["db23"], meanwhile=disturb)


def test_a_large_push_is_awaited_and_is_progress(make_sandbox):
    sandbox = miss(with_databases(make_sandbox), [])
    write(sandbox, "db21", [*range(101, 200), 0])
    sandbox.network.skip(10)
    sandbox.network.replication.batch, sandbox.network.replication.fill_rate = 1, 1
    come_back(sandbox, ["db21"], [], "--timeout=60s").expect(0, BY_PASS)


@pytest.mark.parametrize("case", ["never comes", "cannot start", "cannot mark", "--all-copies"])
def test_without_a_pass_everything_is_read_and_repaired(make_sandbox, case):
    sandbox = miss(with_databases(make_sandbox), ["db27"], ["db23"])
    sandbox.network.replication.sync_rate = 1e-6
    start_like_the_chart(sandbox, POD)
    if case == "cannot start":
        intercept(sandbox, fail_requests(FIRST, path="/_nodes/couchdb"))
    elif case == "cannot mark":
        intercept(sandbox, fail_requests(POD, path="/_local/shard-sync-"))
    ended = run(sandbox, *([case] if case.startswith("-") else []), pod=POD).expect(0)
    assert ended.json["not_checked"] == []
    assert_nobody_reads_too_early(sandbox, ["db27"], ["db23"])


@pytest.mark.parametrize("event", ["the node restarts", "a peer restarts", "a peer stops"])
def test_a_node_goes_away_during_a_pass(make_sandbox, event):
    sandbox = miss(with_databases(make_sandbox), ["db27"])

    def happen():
        sandbox.node(POD if event == "the node restarts" else "couchdb-1").stop()
        if event == "the node restarts":
            sandbox.ask(FIRST, "PUT", "/db05/d0", {})
        if event != "a peer stops":
            sandbox.node(POD if event == "the node restarts" else "couchdb-1").start()

    events, due_at = [happen], sandbox.network.now() + 20

    def act(_):
        if events and sandbox.network.now() >= due_at:
            events.pop()()

    writes = ["db27", "db05"] if event == "the node restarts" else ["db27"]
    come_back(sandbox, writes, meanwhile=act)


@pytest.mark.parametrize("state", ["down", "in the user's mode"])
def test_no_revocation_is_missed_while_a_peer_cannot_vote(make_sandbox, state):
    sandbox = miss(with_databases(make_sandbox), [], NAMES[::3])
    if state == "down":
        sandbox.stop("couchdb-1")
    else:
        configure(sandbox, ["couchdb-1"], "couchdb/maintenance_mode", "true")
    come_back(sandbox, [], NAMES[::3]).expect(0, BY_PASS)


def test_all_pods_start_at_once(make_sandbox):
    sandbox = miss(with_databases(make_sandbox), ["db27"], ["db23"])
    for pod in sandbox.pods:
        sandbox.stop(pod)
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod)
    early = list[bool]()

    def look(*_):
        is_outdated = file_on(sandbox, POD, "db23").settings.get("_security") != ANN_ONLY
        is_outdated |= "d0" not in file_on(sandbox, POD, "db27").docs
        early.append(is_outdated and sandbox.node(POD).maintenance == "false")

    intercept(sandbox, look)
    results = [ended.expect(0) for ended in run_together(sandbox, sandbox.pods)]
    # While all are closed, a push can fail unnoticed, so the first node has to read its copies.
    assert not all(BY_PASS in ended.last_line for ended in results)
    assert not any(early)
    assert all(is_open(sandbox, pod) for pod in sandbox.pods)


def test_a_peer_that_keeps_crashing_does_not_keep_the_node_closed(make_sandbox):
    sandbox = miss(with_databases(make_sandbox), ["db27"])
    peer, began = sandbox.node("couchdb-1"), sandbox.network.now()

    def crash_loop(_):
        seconds = sandbox.network.now() - began
        should_run = seconds % 20 < 15 or seconds > 1000
        if should_run != peer.running:
            peer.start() if should_run else peer.stop()

    come_back(sandbox, ["db27"], meanwhile=crash_loop)
    assert sandbox.network.now() - began < 1000, "it was opened only after the last crash"


def test_a_node_whose_peers_are_down_needs_no_pass(make_sandbox):
    sandbox = with_databases(make_sandbox)
    for pod in sandbox.pods:
        sandbox.stop(pod)
    start_like_the_chart(sandbox, POD)
    ended = run(sandbox, "--start-alone", pod=POD).expect(0)
    assert "sync_node" not in ended.step_kinds


def test_a_run_is_killed_after_each_write(make_sandbox):
    def prepare():
        sandbox = miss(with_databases(make_sandbox, names=NAMES[:8]), ["db03"], ["db01"])
        start_like_the_chart(sandbox, POD)
        return sandbox

    for writes, sandbox in killed_at_each_write(prepare, POD):
        assert_nobody_reads_too_early(sandbox, ["db03"], ["db01"])
        run(sandbox, pod=POD).expect(0)
        assert is_open(sandbox, POD), writes
        assert_nobody_reads_too_early(sandbox, ["db03"], ["db01"])
