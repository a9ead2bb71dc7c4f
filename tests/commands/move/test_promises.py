"""What ``rebalance`` and ``drain`` guarantee when they end, and which run may move data until then.

A lease ensures that only one run moves data at a time. These tests guard against a run that
continues or reports success without the lease, ignores a cancellation, or keeps filling a full
volume.
"""

import pytest

from couchdiscover.commands.move import observe
from couchdiscover.commands.move.lease import LEASE_SECONDS
from couchdiscover.couch.wire import Connection
from couchdiscover.errors import Interrupted
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.couchdb.volume import File, has_hash
from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import Scheduler
from tests.support.setups.move_trouble import LEASE, NO_SPACE, act_once, fill_volume
from tests.support.setups.nodes import (
    ask,
    create_documents,
    intercept,
    put,
)
from tests.support.setups.orders import grown
from tests.support.setups.scaling import add_late_writes, edit_member

pytestmark = pytest.mark.slow

CANCEL = "/_node/_local/_config/couchdiscover/cancel"


def store(sandbox, key, value):
    """Does what another run would do to the lease."""
    sandbox.node("couchdb-0").config.set("couchdiscover", key, value, persist=False)


def after(sandbox, seconds, act):
    """Calls ``act`` once, at the first request after so many simulated seconds."""
    due = sandbox.network.now() + seconds
    act_once(sandbox, lambda _: sandbox.network.now() >= due, act)


def is_released(sandbox):
    return str(ask(sandbox, "couchdb-0", LEASE)).startswith("0 ")


def renewals(ended):
    return [request.time for request in ended.requests if request.path == LEASE]


# --- the lease ---


def test_the_lease_lasts_through_slow_observations_and_is_no_secret(make_sandbox, monkeypatch):
    sandbox, hidden = grown(make_sandbox), set[str]()
    monkeypatch.setattr(Connection, "hide", lambda _, secret: hidden.add(secret))

    def slow_down(pod, request):
        if pod == "couchdb-1" and not request.is_write and "shards" not in request.path:
            sandbox.network.sleep(2.2)  # an observation takes longer than the lease lasts

    intercept(sandbox, slow_down)
    ended = run(sandbox, "drain", "--pod=couchdb-2").expect(0)
    times = sorted(renewals(ended))
    assert max(map(float.__sub__, times[1:], times)) < LEASE_SECONDS / 2
    assert ended.requests[-1].path == LEASE
    assert hidden.isdisjoint(each.request.json() for each in ended.requests if each.path == LEASE)
    assert is_released(sandbox)


@pytest.mark.parametrize("other", ["999999 other", "0 other"], ids=["running", "ended"])
def test_a_run_whose_lease_was_taken_ends(make_sandbox, other):
    sandbox = grown(make_sandbox)
    after(sandbox, 30, lambda: store(sandbox, "moving", other))
    ended = run(sandbox, "drain", "--pod=couchdb-2").expect(3, "has taken over")
    assert "restart_node" not in ended.step_kinds
    assert ask(sandbox, "couchdb-0", LEASE) == other


def test_no_verdict_without_the_lease(make_sandbox):
    """Nothing is left to move, but the other run could be changing that. It takes the lease
    between our last observation and the verdict."""
    sandbox = grown(make_sandbox)
    assert run(sandbox, "drain", "--replicas=3").code == 0
    total = [request.path for request in run(sandbox, "drain", "--replicas=3").requests]
    left = total.count("/_reshard/jobs")

    def take(_, request):
        nonlocal left
        left -= request.path == "/_reshard/jobs"
        if not left:
            store(sandbox, "moving", "999999 other")

    intercept(sandbox, take)
    assert run(sandbox, "drain", "--replicas=3").code == 3
    for words in ("drain --replicas=3", "rebalance"):
        ended = run(sandbox, *words.split(), "--timeout=5s").expect(4, written=set())
        assert "Another `rebalance` or `drain` is running" in ended.last_line


def test_the_second_run_waits_as_long_for_old_requests(make_sandbox):
    """It has seen the moves for some time, but another run could have changed them since."""
    sandbox = grown(make_sandbox)
    after(sandbox, 30, lambda: store(sandbox, "moving", "999999 other"))
    assert run(sandbox, "rebalance").code == 3
    free_at = sandbox.network.now() + 40
    after(sandbox, 40, lambda: store(sandbox, "moving", "0 other"))
    ended = run(sandbox, "rebalance").expect(0)
    edits = [request.time for request in ended.requests if "_dbs/_bulk_docs" in request.path]
    assert min(edits) >= free_at + 60


def test_the_lease_is_released_after_a_timeout_or_a_signal(make_sandbox):
    sandbox = grown(make_sandbox)

    def interrupt():
        raise Interrupted(15, "SIGTERM")

    after(sandbox, 30, interrupt)
    run(sandbox, "rebalance").expect(143)
    assert is_released(sandbox)
    sandbox.stop("couchdb-2")
    ended = run(sandbox, "rebalance", "--timeout=3s").expect(4)
    assert renewals(ended)
    assert is_released(sandbox)


@pytest.mark.parametrize(("pod", "code"), [("couchdb-2", 3), ("couchdb-3", 0)])
def test_a_cancel_stops_a_drain_of_its_pods(make_sandbox, pod, code):
    sandbox = grown(make_sandbox)
    store(sandbox, "moving", "999999 other")
    words = "drain", "--cancel", f"--pod={pod}"
    run(sandbox, *words, "--timeout=3s").expect(4, "A cancel stops only a drain")
    request = ask(sandbox, "couchdb-0", CANCEL)
    store(sandbox, "moving", "0 other")
    store(sandbox, "cancel", "earlier")  # a request from before its start stops no drain
    after(sandbox, 30, lambda: store(sandbox, "cancel", request))
    ended = run(sandbox, "drain", "--pod=couchdb-2")
    said = "--cancel" if code else "All data of couchdb-2 is on other pods"
    ended.expect(code, said)
    assert is_released(sandbox)


def test_a_cancel_stops_a_running_drain_and_finishes_its_moves(make_sandbox):
    sandbox = grown(make_sandbox)
    with Scheduler(sandbox) as scheduler:
        drain = scheduler.start("drain", "--pod=couchdb-2")
        scheduler.sleep(20)
        scheduler.wait(scheduler.start("drain", "--cancel")).expect(0)
        scheduler.wait(drain).expect(3, "--cancel")
    assert run(sandbox, "check").problems.keys() <= {"nodes_empty"}


# --- a full volume ---


@pytest.mark.parametrize("case", ["large", "small", "_global_changes", "an older file"])
def test_a_full_volume_stops_the_move(make_sandbox, monkeypatch, case):
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    if case == "_global_changes":
        put(sandbox, "couchdb-0", "/_global_changes")
    sandbox.scale(4)
    files = form_cluster(sandbox).node("couchdb-3").volume.shards
    if case == "an older file":  # a shard map could have named it
        path = next(path for path in sandbox.node("couchdb-0").volume.shards if "/orders." in path)
        files[path] = File()
    before = {*files}
    if case != "small":
        monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
        sandbox.pause_replication("couchdb-3")
    guard = fill_volume(sandbox, "couchdb-3", lambda: len(files) > len(before))
    ended = run(sandbox, "drain", "--pod=couchdb-2").expect(3)
    assert guard.harmful == [], ended.last_line
    assert "The volume of couchdb-3 is full: CouchDB reports `enospc`." in ended.last_line
    assert ({*files} == before) == (case != "_global_changes")
    assert ("delete_unused_copies" in ended.step_kinds) == (case != "_global_changes")
    assert "255.255.255.255" not in str(ask(sandbox, "couchdb-0", "/orders/_shards"))
    assert is_released(sandbox)


def test_named_copies_stay_on_a_full_volume(make_sandbox):
    sandbox = grown(make_sandbox)
    files = sandbox.node("couchdb-3").volume.shards

    def fail_once_named(pod, request, proceed):
        if pod == "couchdb-3" and request.path.endswith("/_dbs/_revs_limit"):
            return NO_SPACE
        answer = proceed()
        return Wire(reset=True) if b'"moves"' in request.body else answer

    sandbox.intercept = fail_once_named
    ended = run(sandbox, "drain", "--pod=couchdb-2").expect(3, "is full")
    assert files
    assert "DELETE" not in [request.method for request in ended.requests]


# --- each command does and says what its name promises ---


def test_only_a_drain_of_a_pod_empties_it(make_sandbox):
    sandbox = grown(make_sandbox)
    sandbox.scale(5)
    form_cluster(sandbox)
    edit_member(sandbox, "couchdb-0", decom=True)
    for words, said in (
        ("drain --replicas=5", "Nothing to drain"),
        ("rebalance", "These pods are being drained: couchdb-0."),
        ("drain --pod=couchdb-4", "It is safe to scale StatefulSet couchdb to 4."),
    ):
        ended = run(sandbox, *words.split()).expect(0, said)
        assert not [
            step for step in ended.steps if step.endswith("couchdb-0") and "finish" not in step
        ]
        shards = ask(sandbox, "couchdb-1", "/orders/_shards")["shards"]
        assert all(sandbox.nodes["couchdb-0"].name in names for names in shards.values())


def test_only_a_drain_finishes_a_drain(make_sandbox):
    """Finishing needs a restart of the pod, so other commands only say which drain to repeat."""
    sandbox = grown(make_sandbox)
    after(sandbox, 30, lambda: store(sandbox, "cancel", "now"))
    assert run(sandbox, "drain", "--pod=couchdb-2").code == 3
    for words in ("rebalance", "drain --replicas=4"):  # neither empties a pod
        ended = run(sandbox, *words.split()).expect(3, changed=set())
        assert "`couchdiscover drain --pod couchdb-2`" in ended.last_line
    run(sandbox, "drain", "--cancel").expect(0, step_kinds=["uncordon_node", "finish_move"])


def test_moving_copies_that_are_behind_do_not_block_their_move(make_sandbox):
    """The new copy has missed a write before it was named, and the old one during a restart."""
    sandbox = grown(make_sandbox)
    after(sandbox, 5, lambda: store(sandbox, "cancel", "now"))
    assert run(sandbox, "drain", "--pod=couchdb-2").code == 3
    files = [sandbox.node(pod).volume.shards for pod in sandbox.pods]
    path = next(path for path in files[3] if "/orders." in path)
    names = (f"late{number}" for number in range(50))
    for behind in (2, 3):
        name = next(name for name in names if has_hash(path.split("/")[1], name))
        for number in {0, 1, 2, 3} - {behind}:
            files[number][path].put(Document.of(name, f"1-{'a' * 32}", {}))
    run(sandbox, "drain", "--cancel", "--timeout=20s").expect(0)
    assert run(sandbox, "check").code == 0


def test_an_earlier_restart_does_not_count_for_new_moves(make_sandbox):
    sandbox = grown(make_sandbox)
    for words in ("--pod=couchdb-2", "--cancel", "--pod=couchdb-1", "--cancel", "--pod=couchdb-2"):
        ended = run(sandbox, "drain", words).expect(0)
        assert ("restart_node" in ended.step_kinds) == (words != "--cancel")


def test_a_drain_of_the_pod_with_the_lease_and_dry_runs_after_it(make_sandbox):
    """The restart loses the lease, so the run takes it again. A dry run only lists late writes."""
    sandbox, drain = grown(make_sandbox), ("drain", "--pod=couchdb-0")
    ended = run(sandbox, *drain).expect(0, "Do not scale down: that removes couchdb-3.")
    paths = [request.path for request in ended.requests]
    assert paths.count("/_node/_local/_restart") == 1
    later = paths[paths.index("/_node/_local/_restart") :]
    assert (
        "/_membership" in later[later.index(LEASE) : later.index("/_node/_local/_dbs/_bulk_docs")]
    )
    assert is_released(sandbox)
    assert "couchdb-0" not in str(ask(sandbox, "couchdb-1", "/orders/_shards"))
    run(sandbox, *drain, "--dry-run").expect(0, "without --dry-run")
    add_late_writes(sandbox, "couchdb-0", 1)
    planned = run(sandbox, *drain, "--dry-run").expect(3, written=set())
    assert set(planned.step_kinds) == {"copy_late_writes"}
