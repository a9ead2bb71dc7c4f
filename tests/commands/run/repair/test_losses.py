"""``run`` after volumes were lost, or while members are absent.

A node on a new volume looks like a new node, and an absent member may hold databases that no
running node knows. These tests guard against forming a second cluster, and against losing, hiding
or restoring documents by mistake.
"""

import pytest

from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import (
    ANN,
    QUICK,
    USER,
    ask,
    assert_ready,
    create_database_on,
    create_documents,
    has_equal_copies,
    intercept,
    make_statefulset_old,
    put,
    remove_member,
    send_request,
    start_pod,
    stop_pods,
)
from tests.support.setups.orders import with_settled_orders
from tests.support.setups.shard_files import users_lost
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


def assert_recovered(sandbox):
    """Asserts that the nodes are one cluster with equal copies, and ``run`` changes nothing."""
    run(sandbox).expect(0)
    assert has_equal_copies(sandbox, "orders")
    assert_ready(sandbox)
    run(sandbox).expect(0, written=set())


def test_the_only_copy_of_the_users_is_lost(make_sandbox):
    """After a scale-up from one node. ``run`` must not mistake the lost copy for an empty one."""
    sandbox = users_lost(make_sandbox)
    run(sandbox, pod="couchdb-0").expect(0)
    run(sandbox).expect(3, "_users", reason="shards_lost")
    run(sandbox, "--accept-data-loss").expect(0)
    form_cluster(sandbox)
    assert has_equal_copies(sandbox, "_users")
    put(sandbox, "couchdb-1", ANN, USER)
    run(sandbox, "check").expect(0)


def test_the_other_copy_is_on_a_member_that_is_gone_for_good(sandbox):
    """Nothing can refill the lost copy, so another ``run`` would not help."""
    kept, gone = (sandbox.nodes[pod].name for pod in sandbox.pods[1:])
    database = create_database_on(sandbox, {kept, gone})
    put(sandbox, "couchdb-0", f"/{database}/first", {})
    sandbox.network.skip(60)
    sandbox.scale(2)
    sandbox.lose_volume("couchdb-1")
    advice = "If they are gone for good, delete their documents in _nodes."
    run(sandbox, "--timeout=10s", pod="couchdb-1").expect(4, f"writes of {gone}", advice)
    remove_member(sandbox, "couchdb-0", gone)
    wait_until(
        lambda: gone not in ask(sandbox, "couchdb-1", "/_membership")["cluster_nodes"],
        clock=sandbox.network,
    )
    run(sandbox, pod="couchdb-1").expect(0)
    run(sandbox).expect(3, database, reason="shards_lost")
    run(sandbox, "--accept-data-loss").expect(0)
    run(sandbox).expect(0)


def test_all_pods_were_gone_and_come_back_one_by_one(make_sandbox):
    """The first pod cannot open databases whose copies are on other pods."""
    sandbox = with_settled_orders(make_sandbox, 4, ini={"cluster": {"n": "2"}})
    stop_pods(sandbox, *sandbox.pods)
    for pod in sandbox.pods:
        start_pod(sandbox, pod)
        run(sandbox, "--timeout=60s", pod=pod).expect(0, written=set())
    assert_ready(sandbox)
    for pod in sandbox.pods:
        assert send_request(sandbox, pod, "/orders/d7").ok


@pytest.mark.parametrize(
    "answer", [Wire(reset=True), Response(401, {"error": "unauthorized"})], ids=["a reset", "401"]
)
def test_a_first_pod_on_a_new_volume_forms_no_second_cluster(make_sandbox, answer):
    """It cannot see the cluster at first. Once the other pods answer, it joins them."""
    sandbox = with_settled_orders(make_sandbox)
    stop_pods(sandbox, *sandbox.pods[1:])
    sandbox.wipe("couchdb-0")
    for pod in sandbox.pods[1:]:
        sandbox.set_phase(pod, "running")
    ended = run(sandbox, *QUICK, pod="couchdb-0")
    written = {request.path for request in ended.requests if request.is_write}
    ended.expect(4)
    assert written == {"/_node/_local/couchdiscover-xxhash"}, ended.err
    for pod in sandbox.pods[1:]:
        start_pod(sandbox, pod)
    intercept(sandbox, lambda pod, _: answer if pod in sandbox.pods[1:] else None)
    ended = run(sandbox, *QUICK, pod="couchdb-0")
    assert "finish_cluster" not in ended.step_kinds
    sandbox.intercept = None
    assert_recovered(sandbox)


def test_a_former_member_returns_after_a_database_was_recreated(make_sandbox):
    """Its shard map is an older revision than the cluster's, and its documents are gone."""
    sandbox = with_settled_orders(make_sandbox)
    volume, name = sandbox.volume("couchdb-2"), sandbox.nodes["couchdb-2"].name
    sandbox.scale(2)
    remove_member(sandbox, "couchdb-0", name)
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(60)  # a database's files are named by the second
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/new", {})
    sandbox.scale(3, running=False)
    sandbox.restore("couchdb-2", volume)
    sandbox.start("couchdb-2")
    assert run(sandbox).code == 0
    for pod in sandbox.pods:
        assert ask(sandbox, pod, "/orders")["doc_count"] == 1


def test_a_removed_member_that_gets_shard_maps_joins_again(make_sandbox):
    """CouchDB 3.3 and 3.4 still send it shard maps, so it looks finished but has no data."""
    sandbox = with_settled_orders(make_sandbox, version="3.4.3")
    sandbox.stop("couchdb-2")
    remove_member(sandbox, "couchdb-0", sandbox.nodes["couchdb-2"].name)
    sandbox.lose_volume("couchdb-2")
    sandbox.start("couchdb-2")
    sandbox.node("couchdb-2").dbs.absorb(sandbox.node("couchdb-0").dbs)
    assert ask(sandbox, "couchdb-2", "/_cluster_setup")["state"] == "cluster_finished"
    ended = run(sandbox)
    assert "add_node" in ended.step_kinds, ended.err
    assert_recovered(sandbox)


def test_a_database_that_absent_pods_may_have_is_not_created(sandbox):
    """It was created while this pod was down. A second shard map would cause a conflict."""
    sandbox.stop("couchdb-0")
    create_documents(sandbox, "couchdb-1", "orders")
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.start("couchdb-0")
    run(sandbox, "--ensure-db=orders", *QUICK, pod="couchdb-0").expect(0, written=set())


@pytest.mark.parametrize("half_joined", [False, True])
def test_a_second_cluster_on_an_old_statefulset_is_reported(make_sandbox, half_joined):
    """The StatefulSet is years old, but its volumes are empty."""
    sandbox = make_sandbox(2)
    make_statefulset_old(sandbox)
    sandbox.network.skip(60)
    if half_joined:  # by a run that was killed
        put(sandbox, "couchdb-1", f"/_node/_local/_nodes/{sandbox.nodes['couchdb-0'].name}", {})
    run(sandbox, "--cluster-state=existing").expect(6, reason="volumes_empty", written=set())
    if not half_joined:
        run(sandbox).expect(6, reason="volumes_empty", written=set())
    ended = run(sandbox, "--start-alone").expect(0)
    assert ended.json["warnings"]
    assert run(sandbox, "--cluster-state=existing").code == 0


def test_a_pod_that_another_statefulset_lists_joins_it_again(make_sandbox):
    """It lost its volume and lists no members. A cluster of its own would cause conflicts."""
    sandbox = make_sandbox(1)
    other = make_sandbox(1, statefulset="zone-b", beside=sandbox)
    form_cluster(sandbox)
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{other.nodes['zone-b-0'].name}", {})
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    make_statefulset_old(sandbox)
    sandbox.lose_volume("couchdb-0")
    ended = run(sandbox).expect(0)
    assert "finish_cluster" not in ended.step_kinds
    assert send_request(sandbox, "couchdb-0", "/orders/d7").ok
    assert "shard_maps_conflicting" not in run(sandbox, "check").problems
