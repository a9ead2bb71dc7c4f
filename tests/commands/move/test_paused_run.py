"""Whether a paused run stops writing, in all its threads, once another run could have its lease.

Its documents are old by then, so a write could undo a purge. The short-lived cookie of the write
does not prevent that if a thread first sends a harmless request, and so learns the node's new time.
"""

import math
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from types import SimpleNamespace

import pytest

from couchdiscover.commands.move.goals import CancelDrain
from couchdiscover.commands.move.lease import LEASE_KEY, LEASE_SECONDS, LEASE_SECTION, Lease
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.wire import Connection
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.lock import RENEWAL_CHECK_SECONDS
from couchdiscover.errors import Incomplete
from couchdiscover.net.deadline import Deadline
from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.move_trouble import LEASE, with_databases
from tests.support.setups.nodes import intercept
from tests.support.setups.scaling import with_data
from tests.support.setups.situations import configure
from tests.support.stubs.observations import node, observation

FIRST, SECOND = "couchdb-0", "couchdb-1"

PATIENCE = 0.3
"""The real seconds for which the second thread gets the chance to overtake the first."""


class LeaseNode:
    """Stores the lease, and can hold back its responses. It also serves as the run's clock."""

    def __init__(self):
        self.time = 100.0
        self.settings = dict[str, str]()
        self.is_asked, self.may_respond = threading.Event(), threading.Event()

    def now(self):
        return self.time

    def uptime(self):
        self.is_asked.set()
        assert self.may_respond.wait(60)
        return self.time

    def config(self):
        return {LEASE_SECTION: self.settings}

    def set_in_memory(self, _section, key, value):
        self.settings[key] = value


def confirmed_lease(lease_node, monkeypatch):
    runtime = SimpleNamespace(clock=lease_node)
    session = SimpleNamespace(runtime=runtime, deadline=Deadline(0, lease_node))
    monkeypatch.setattr(Lease, "_connect", lambda *_: lease_node)
    lease = Lease(session, CancelDrain((), None))
    lease_node.may_respond.set()
    lease.take(observation(node(0), size=1))
    lease.confirm()
    return lease


@pytest.mark.parametrize(
    ("pause", "second_thread_stops"),
    [
        pytest.param(LEASE_SECONDS, True, id="the lease could have expired"),
        pytest.param(RENEWAL_CHECK_SECONDS, False, id="the lease is still valid"),
    ],
)
def test_a_thread_waits_for_the_renewal_only_if_the_lease_could_have_expired(
    monkeypatch, pause, second_thread_stops
):
    lease_node = LeaseNode()
    lease = confirmed_lease(lease_node, monkeypatch)
    lease_node.time += pause
    lease_node.settings[LEASE_KEY] = "999 another-run"
    lease_node.is_asked.clear()
    lease_node.may_respond.clear()
    with ThreadPoolExecutor() as threads:
        first = threads.submit(lease.renew_if_due)
        assert lease_node.is_asked.wait(60)
        second = threads.submit(lease.renew_if_due)
        wait([second], timeout=PATIENCE if second_thread_stops else 60)
        lease_node.may_respond.set()
    assert isinstance(first.exception(), Incomplete)
    assert isinstance(second.exception(), Incomplete) is second_thread_stops


def test_a_run_does_not_trust_a_renewal_during_which_it_was_paused(monkeypatch):
    """It reads its own name before the pause, and overwrites the other run's name after it."""
    lease_node = LeaseNode()
    lease = confirmed_lease(lease_node, monkeypatch)

    def write_late(_section, key, value):
        lease_node.time += 3 * LEASE_SECONDS
        lease_node.settings[key] = value

    lease_node.time += RENEWAL_CHECK_SECONDS
    with monkeypatch.context() as patch:
        patch.setattr(lease_node, "set_in_memory", write_late)
        lease.renew_if_due()
    with pytest.raises(CouchFailure, match="failed to confirm the lease"):
        lease.confirm_if_due()
    assert lease.take(observation(node(0), size=1)), "the loop has to read the cluster again"
    lease.confirm_if_due()


@pytest.mark.parametrize("renewal", ["succeeds", "fails"])
def test_a_paused_run_writes_no_old_documents(make_sandbox, monkeypatch, renewal):
    """The run pauses between creating a tiny file and filling it, and another run takes over."""
    sandbox = with_databases(make_sandbox(1), "tiny")
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    create_file, now, resumed_at = NodeWriter.create_file, sandbox.network.now, math.inf

    def create_and_pause(writer, file):
        nonlocal resumed_at
        create_file(writer, file)
        sandbox.network.skip(3 * LEASE_SECONDS)
        sandbox.ask(FIRST, "PUT", LEASE, "99999 another-run")
        resumed_at = now()

    def fail_for_a_moment(pod, _request):
        is_failing = pod == FIRST and renewal == "fails" and 0 <= now() - resumed_at < 1
        return Wire(reset=True) if is_failing else None

    monkeypatch.setattr(NodeWriter, "create_file", create_and_pause)
    intercept(sandbox, fail_for_a_moment)
    run(sandbox, "rebalance").expect(3, "has taken over")
    ((_, path),) = paths_by_pod(sandbox, "tiny")
    assert sandbox.ask(SECOND, "GET", path)["doc_count"] == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "last_write",
    [
        "/_nodes/",
        "/_node/_local/shards",
        "/_dbs/_bulk_docs",
        "/maintenance_mode",
        "/_local/couchdiscover-restart",
    ],
)
def test_a_drain_that_cannot_renew_its_lease_only_returns_the_pod_to_the_service(
    make_sandbox, monkeypatch, last_write
):
    """The run pauses after its first write of one kind. From then on, only its renewals fail."""
    sandbox, send = with_data(make_sandbox, 4), Connection.send
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}})
    now, resumed_at, later_writes = sandbox.network.now, math.inf, list[str]()

    def send_and_pause(connection, request, *parser):
        nonlocal resumed_at
        reply = send(connection, request, *parser)
        if request.is_write and last_write in request.path and resumed_at == math.inf:
            sandbox.network.skip(3 * LEASE_SECONDS)
            resumed_at = now()
        return reply

    def fail_renewals(_pod, request):
        has_paused = now() >= resumed_at
        if has_paused and request.path == LEASE:
            return Wire(reset=True)
        if has_paused and request.is_write:
            later_writes.append(request.path)
        return None

    monkeypatch.setattr(Connection, "send", send_and_pause)
    intercept(sandbox, fail_renewals)
    ended = run(sandbox, "drain", "--replicas=3", "--timeout=120s").expect(4)
    assert now() > resumed_at + LEASE_SECONDS
    assert [path for path in later_writes if "maintenance" not in path] == []
    assert sandbox.node("couchdb-3").maintenance != "nolb"
    assert "Restarted" not in ended.err
