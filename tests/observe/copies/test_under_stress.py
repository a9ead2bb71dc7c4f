"""Guards against wrong verdicts on shard copies while the cluster is disturbed.

Nodes come and go, files cannot be read, and clients keep writing. A pod must neither become Ready
too early nor wait forever.
"""

import pytest

from couchdiscover.observe.copies import watch as copy_watch
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import ANN_ONLY, of_copies, paths_by_pod, write
from tests.support.setups.nodes import (
    ask,
    create_database_on,
    create_documents,
    intercept,
    put,
    send_request,
)

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


MAINTENANCE = "/_node/_local/_config/couchdb/maintenance_mode"


def break_files(sandbox, database, *pods):
    def refuse(pod, request):
        if pod in pods and "shards" in request.path and f"{database}." in request.path:
            sandbox.network.sleep(1)  # so that few observations fill the time
            return Response(500, {"error": "error", "reason": "eacces"})
        return None

    intercept(sandbox, refuse)


def test_an_unreadable_file_of_a_peer_is_a_warning(sandbox):
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    break_files(sandbox, "orders", "couchdb-0")
    ended = run(sandbox, pod="couchdb-2").expect(0)
    assert "cannot read shard files: couchdb-0" in str(ended.json["warnings"])
    run(sandbox).expect(3, reason="copies_unreadable")


def test_an_unreadable_only_copy_is_not_verified(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    put(sandbox, "couchdb-0", "/orders?n=1&q=1")
    break_files(sandbox, "orders", *sandbox.pods)
    assert [run(sandbox, command).code for command in ("check", "run")] == [3, 3]


def test_a_refill_from_an_unreadable_source_opens_only_with_consent(make_sandbox):
    """The source can recover, and until then the empty copies would hide its documents."""
    sandbox = form_cluster(make_sandbox(2))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    sandbox.pause_replication("couchdb-1", 2)
    sandbox.lose_volume("couchdb-1")
    sandbox.network.skip(5)
    break_files(sandbox, "orders", "couchdb-0")
    run(sandbox, pod="couchdb-1").expect(4, "--start-alone", "eacces")
    assert ask(sandbox, "couchdb-1", MAINTENANCE) == "true"
    ended = run(sandbox, "--start-alone", pod="couchdb-1")
    ended.expect(0, "Not checked: 2 shard copies without another copy to compare")
    assert "cannot read shard files: couchdb-0" in str(ended.json["warnings"])
    assert ask(sandbox, "couchdb-1", MAINTENANCE) == "false"


def test_a_peer_that_misses_a_request_does_not_release_a_pod(make_sandbox):
    sandbox, syncs = form_cluster(make_sandbox(2)), list[str]()
    put(sandbox, "couchdb-0", "/orders")
    sandbox.stop("couchdb-1")
    write(sandbox, "orders", range(10))
    sandbox.pause_replication("couchdb-1")
    sandbox.start("couchdb-1")
    failures = [Response(500, {"error": "timeout", "reason": "busy"})] * 2

    def miss(pod, request):
        if request.path.endswith("/_sync_shards"):
            syncs.append(pod)
        is_due = failures and pod == "couchdb-0" and request.path == "/_membership"
        # The very first observation misses the peer, and so does the first one after the step.
        return failures.pop() if is_due and (len(failures) == 2 or syncs) else None

    intercept(sandbox, miss)
    run(sandbox, "--timeout=6s", pod="couchdb-1").expect(4)
    assert failures == []


@pytest.mark.parametrize("command", ["check --wait", "run"])
def test_a_node_is_away_while_a_command_waits(make_sandbox, command):
    """Its copies were verified before, but it has missed writes since."""
    sandbox, observations = form_cluster(make_sandbox(3)), 0
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    put(sandbox, "couchdb-2", MAINTENANCE, "nolb")  # any reason for a second observation

    def roll(pod, request):
        nonlocal observations
        if pod != "couchdb-0" or request.path != "/_membership":
            return
        observations += 1
        if observations == 2:
            sandbox.stop("couchdb-1")
            write(sandbox, "orders", range(100, 110))
            sandbox.pause_replication("couchdb-1")
            put(sandbox, "couchdb-2", MAINTENANCE, "false")
        if observations == 5:
            sandbox.start("couchdb-1")

    intercept(sandbox, roll)
    run(sandbox, *command.split(), "--timeout=10s").expect(4, "couchdb-1", "complete")


def test_checkpoints_that_lag_need_no_step(make_sandbox, monkeypatch):
    monkeypatch.setattr(copy_watch, "COMPARED_AT_ONCE", 1)
    sandbox = form_cluster(make_sandbox(3))
    sandbox.network.skip(60)
    for pod in sandbox.pods:
        sandbox.pause_replication(pod)
    create_documents(sandbox, "couchdb-0", "orders")
    assert [run(sandbox, word).code for word in ("check", "plan", "--timeout=0")] == [0, 0, 0]


def test_the_other_copies_are_in_another_statefulset(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    name = make_sandbox(1, statefulset="zone-b", beside=sandbox).nodes["zone-b-0"].name
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{name}", {})
    sandbox.network.skip(60)
    create_database_on(sandbox, {name, sandbox.nodes["couchdb-1"].name})
    form_cluster(sandbox).lose_volume("couchdb-1")
    sandbox.network.skip(120)
    for command in ("run", "check"):
        ended = run(sandbox, command).expect(0)
        assert ended.json["not_checked"] == []


def test_permissions_that_a_pod_has_missed_are_reported(make_sandbox):
    """The pod's default permissions could also be a revocation that the other node has missed."""
    sandbox = form_cluster(make_sandbox(2))
    sandbox.stop("couchdb-1")
    put(sandbox, "couchdb-0", "/orders?q=1")
    send_request(sandbox, "couchdb-0", "/orders/_security", "PUT", ANN_ONLY)
    sandbox.start("couchdb-1")
    sandbox.network.skip(20)
    assert "different permissions: orders" in str(run(sandbox, pod="couchdb-1").json["warnings"])


def test_a_revocation_during_the_refill_holds(make_sandbox):
    sandbox, writes = form_cluster(make_sandbox(2)), 0
    put(sandbox, "couchdb-0", "/orders?q=1")
    put(sandbox, "couchdb-0", "/orders/_security", {})
    sandbox.lose_volume("couchdb-1")
    sandbox.network.skip(60)

    def revoke(pod, request):
        nonlocal writes
        is_own = pod == "couchdb-1" and "orders." in request.path
        if is_own and request.method == "PUT" and request.path.endswith("/_security"):
            writes += 1
            if writes == 1:  # right before the old permissions are written
                put(sandbox, "couchdb-0", "/orders/_security", ANN_ONLY)

    intercept(sandbox, revoke)
    assert run(sandbox, "--no-wait-for-copies", pod="couchdb-1").code == 0
    assert of_copies(sandbox, "orders", "_security") == [ANN_ONLY] * 2


def test_a_refill_in_maintenance_mode_ends_although_a_checkpoint_changes(make_sandbox):
    sandbox, path = form_cluster(make_sandbox(3)), "/orders/_local/checkpoint"
    put(sandbox, "couchdb-0", "/orders?q=1")
    put(sandbox, "couchdb-0", path, {})
    sandbox.lose_volume("couchdb-2")
    sandbox.network.skip(60)
    put(sandbox, "couchdb-2", MAINTENANCE, "true")

    def update(pod, request):
        if pod == "couchdb-0" and request.path == "/_membership":
            put(sandbox, "couchdb-1", path, ask(sandbox, "couchdb-1", path))

    intercept(sandbox, update)
    assert run(sandbox, pod="couchdb-2").code == 0


def test_the_push_to_an_added_copy_is_lost(make_sandbox):
    """CouchDB creates the file anyway. If ``run`` succeeded, a later move would wait forever."""
    sandbox, lost = form_cluster(make_sandbox(1)), list[str]()
    sandbox.scale(2)

    def lose_push(_pod, request):
        if request.path != "/_users/_sync_shards" or lost:
            return None
        lost.append(request.path)
        sandbox.pause_replication("couchdb-1")
        for pod, path in paths_by_pod(sandbox, "_users"):
            send_request(sandbox, pod, path, "PUT")
        return Response(202, {"ok": True})

    intercept(sandbox, lose_push)
    ended = run(sandbox, "--timeout=10s").expect(4)
    assert "sync_shards" in ended.step_kinds
    sandbox.resume_replication("couchdb-1")
    assert run(sandbox).code == 0
