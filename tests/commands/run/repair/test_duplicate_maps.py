"""Conflicting revisions of a shard map with the same content must never need an operator.

CouchDB writes such duplicates if a client reuses the name of a deleted database while a node has
not received the deletion yet. ``run`` deletes them, and no other command may turn one into a real
conflict.
"""

import pytest

from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, intercept, put, send_request, start_pod, stop_pods
from tests.support.setups.shard_files import start_on_volumes

SHARD_MAP = "/_node/_local/_dbs/orders"
CONFLICTING = "shard_maps_conflicting"


def cluster_with_duplicate(make, nodes=3):
    """Returns a cluster in which the shard map of ``orders`` has two equal revisions."""
    sandbox = form_cluster(make(nodes))
    put(sandbox, "couchdb-0", "/orders?q=1")
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(10)
    forget_shard_map(sandbox.node("couchdb-2").dbs)
    put(sandbox, "couchdb-0", "/orders?q=4")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    sandbox.network.skip(10)
    assert count_revisions(sandbox) == {2}
    return sandbox


def forget_shard_map(dbs):
    dbs.purge("orders", [leaf.name for leaf in dbs.docs["orders"].leaves])


def live_revisions(sandbox, pod):
    return [leaf for leaf in sandbox.node(pod).dbs.docs["orders"].leaves if not leaf.deleted]


def count_revisions(sandbox):
    """Returns how many revisions of the shard map the nodes have, apart from deleted ones."""
    return {len(live_revisions(sandbox, pod)) for pod in sandbox.pods}


def assert_resolved(sandbox):
    sandbox.network.skip(10)
    assert count_revisions(sandbox) == {1}
    assert ask(sandbox, "couchdb-0", "/orders/first")["amount"] == 1


def is_deletion(request):
    return request.path.endswith("/_dbs/_bulk_docs") and b"duplicate" in request.body


def test_check_accepts_a_duplicate_and_run_deletes_it(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox)
    winner = live_revisions(sandbox, "couchdb-0")[0]
    for command in ("check", "plan"):
        run(sandbox, command).expect(0)
    assert count_revisions(sandbox) == {2}
    run(sandbox).expect(0)
    assert_resolved(sandbox)
    assert live_revisions(sandbox, "couchdb-0") == [winner]


def test_a_different_revision_beside_a_duplicate_is_refused(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox)
    body = {**live_revisions(sandbox, "couchdb-0")[0].body, "props": {"partitioned": True}}
    for pod in sandbox.pods:
        sandbox.node(pod).dbs.merge(Document.of("orders", "1-0", body))
    for command in ("check", "run"):
        run(sandbox, command).expect(3, reason=CONFLICTING)
    assert count_revisions(sandbox) == {3}


@pytest.mark.parametrize(("status", "code"), [(404, 3), (500, 4)])
def test_an_unread_revision_is_not_a_duplicate(make_sandbox, status, code):
    sandbox = cluster_with_duplicate(make_sandbox)
    failure = Response(status, {"error": "error", "reason": "of the test"})
    intercept(sandbox, lambda _, request: failure if "rev" in request.query else None)
    run(sandbox, "--timeout=6s").expect(code)
    assert count_revisions(sandbox) == {2}


def test_a_failed_deletion_is_a_warning_and_the_next_run_repeats_it(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox)
    intercept(sandbox, lambda _, request: Wire(reset=True) if is_deletion(request) else None)
    ended = run(sandbox).expect(0)
    assert "Failed to delete duplicate revisions" in str(ended.json["warnings"])
    intercept(sandbox, lambda _pod, _request: None)
    run(sandbox).expect(0)
    assert_resolved(sandbox)


def test_another_run_deletes_the_duplicate_first(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox)

    def delete_through_another_node(pod, request):
        if pod == "couchdb-0" and is_deletion(request):
            ask(sandbox, "couchdb-1", request.path, "POST", request.json())

    intercept(sandbox, delete_through_another_node)
    ended = run(sandbox).expect(0)
    assert "duplicate" not in str(ended.json["warnings"])
    assert_resolved(sandbox)


def test_a_node_that_was_away_does_not_bring_the_duplicate_back(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox)
    stop_pods(sandbox, "couchdb-2")
    run(sandbox, pod="couchdb-0").expect(0)
    assert len(live_revisions(sandbox, "couchdb-0")) == 1
    start_pod(sandbox, "couchdb-2")
    run(sandbox, pod="couchdb-2").expect(0)
    assert_resolved(sandbox)


@pytest.mark.parametrize("runs_first", [False, True])
def test_the_database_can_be_deleted_and_created_again(make_sandbox, *, runs_first):
    sandbox = cluster_with_duplicate(make_sandbox)
    if runs_first:
        run(sandbox).expect(0)
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    run(sandbox).expect(0)
    assert send_request(sandbox, "couchdb-2", "/orders").status_code == 404
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    assert_resolved(sandbox)


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_drain_does_not_turn_a_duplicate_into_a_conflict(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox, 4)
    run(sandbox, "drain", "--replicas=3").expect(0)
    assert_resolved(sandbox)


@pytest.mark.in_ci
@pytest.mark.slow
def test_a_move_does_not_mistake_a_deleted_duplicate_for_a_deleted_database(make_sandbox):
    """The move edits the lower revision, and only then learns that another run has deleted it."""
    sandbox = cluster_with_duplicate(make_sandbox, 4)
    _, loser = live_revisions(sandbox, "couchdb-0")
    run(sandbox).expect(0)
    with_deletion = sandbox.node("couchdb-0").dbs.docs["orders"]
    files = [sandbox.node(pod).dbs for pod in sandbox.pods]
    for dbs in files:
        dbs.put(Document("orders", (loser,)))

    def replicate_after_the_first_edit(_pod, _request):
        if files[0].docs["orders"].winner.name != loser.name:
            for dbs in files:
                dbs.merge(with_deletion)

    intercept(sandbox, replicate_after_the_first_edit)
    ended = run(sandbox, "drain", "--replicas=3", "--timeout=30s")
    assert "delete_database_again" not in ended.out
    assert with_deletion.winner.name in {
        name for leaf in live_revisions(sandbox, "couchdb-0") for name in leaf.names
    }


@pytest.mark.in_ci
@pytest.mark.slow
@pytest.mark.parametrize("is_replicated", [True, False])
def test_adopt_does_not_turn_a_duplicate_into_a_conflict(make_sandbox, *, is_replicated):
    """If the snapshots were taken before replication, each volume has only its own revision."""
    sandbox = cluster_with_duplicate(make_sandbox)
    winner, loser = live_revisions(sandbox, "couchdb-0")
    if not is_replicated:
        for pod, revision in zip(sandbox.pods, (winner, winner, loser), strict=True):
            sandbox.node(pod).dbs.put(Document("orders", (revision,)))
    volumes = [sandbox.volume(pod) for pod in sandbox.pods]
    restored = start_on_volumes(make_sandbox, volumes, [0, 1, 2], namespace="restored")
    run(restored, "adopt").expect(0)
    assert_resolved(restored)


def test_a_node_that_has_only_its_own_revision_can_join(make_sandbox):
    sandbox = cluster_with_duplicate(make_sandbox)
    winner, loser = live_revisions(sandbox, "couchdb-0")
    for pod in sandbox.pods:
        sandbox.stop(pod)
    rejoining = sandbox.node("couchdb-2")
    for node in map(sandbox.node, sandbox.pods):
        node.dbs.put(Document("orders", (loser if node is rejoining else winner,)))
        for name in node.members - {node.name} if node is rejoining else {rejoining.name}:
            node.membership.purge(name, [node.membership.docs[name].winner.name])
    for pod in sandbox.pods:
        sandbox.start(pod)
    run(sandbox).expect(0)
    assert_resolved(sandbox)


@pytest.mark.moves
@pytest.mark.slow
def test_real_nodes_need_no_operator_for_a_duplicate(real_sandbox):
    """One database with a duplicate is deleted, and the other one is moved."""
    sandbox = form_cluster(real_sandbox(4))
    for database in ("orders", "deleted"):
        path = f"/_node/_local/_dbs/{database}"
        put(sandbox, "couchdb-0", f"/{database}?q=4")
        duplicate = {**ask(sandbox, "couchdb-0", path), "_rev": f"1-{'0' * 32}"}
        body = {"docs": [duplicate], "new_edits": False}
        ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_bulk_docs", "POST", body)
        assert "_conflicts" in ask(sandbox, "couchdb-0", f"{path}?conflicts=true")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    run(sandbox, "check").expect(0)
    ask(sandbox, "couchdb-0", "/deleted", "DELETE")
    run(sandbox, "drain", "--replicas=3", TEST_PATCHES="expect_short_requests").expect(0)
    assert "_conflicts" not in ask(sandbox, "couchdb-0", f"{SHARD_MAP}?conflicts=true")
    assert ask(sandbox, "couchdb-0", "/orders/first")["amount"] == 1
    assert "deleted" not in ask(sandbox, "couchdb-0", "/_all_dbs")
