"""``run`` in a pod, as an initContainer or a postStart hook, joins only that pod's own node.

The pod cannot become Ready until ``run`` ends. These tests guard against waiting for something that
only happens afterwards, such as the start of the next pod, and against ending before the node is
ready for clients.
"""

import pytest

from couchdiscover_sandbox.couchdb.volume import File
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import (
    QUICK,
    ask,
    assert_ready,
    create_documents,
    fail_requests,
    intercept,
    start_in_order,
)


def own(sandbox, pod, *words):
    """A run in the pod, which must be able to start, and may write to no other node; its steps."""
    ended = run(sandbox, *words, pod=pod).expect(0)
    assert {step.rpartition(" ")[2] for step in ended.steps} <= {pod, "couchdb-0"}
    return ended.step_kinds


def test_pods_that_start_in_order_do_not_wait_for_later_pods(make_sandbox):
    """OrderedReady creates a pod only when the previous one is Ready, so no pod may wait for it."""
    sandbox = start_in_order(make_sandbox(3, running=False))
    for pod in sandbox.pods:
        sandbox.delete(pod)
    for pod in sandbox.pods:
        sandbox.start(pod)
        ended = run(sandbox, "--timeout", "20s", pod=pod).expect(0)
        assert ended.json["warnings"] == []
    assert_ready(sandbox)


def test_a_hook_that_runs_before_anything_is_published(make_sandbox):
    """A postStart hook runs before its pod is published, so it reaches its node at POD_IP."""
    sandbox = make_sandbox(1)
    sandbox.set_phase("couchdb-0", "pending")
    assert run(sandbox, pod="couchdb-0", POD_IP=sandbox.address("couchdb-0")[0]).code == 0
    assert_ready(sandbox)


@pytest.mark.slow
def test_pods_that_are_replaced(simulated_sandbox):
    """A replaced pod rejoins with the cluster's UUID, whether its volume is kept or new."""
    sandbox = form_cluster(simulated_sandbox(3))
    uuid = ask(sandbox, "couchdb-0", "/_node/_local/_config/couchdb/uuid")
    for pod in sandbox.pods:
        sandbox.restart(pod)
        assert set(own(sandbox, pod)) == {"sync_settings"}
        assert_ready(sandbox)
    sandbox.lose_volume("couchdb-0")
    own(sandbox, "couchdb-0")
    assert_ready(sandbox)
    assert ask(sandbox, "couchdb-0", "/_node/_local/_config/couchdb/uuid") == uuid


@pytest.mark.slow
@pytest.mark.parametrize("sick", ["couchdb-0", "couchdb-1"])
def test_a_node_that_cannot_read_its_shard_maps(make_sandbox, sick):
    """Other pods start nevertheless, but not with incomplete copies."""
    sandbox = form_cluster(make_sandbox(4))
    create_documents(sandbox, sick, "orders")
    sandbox.network.skip(60)
    sandbox.node(sick).volume.shards["shards/00000000-ffffffff/deleted.1700000000"] = File()
    intercept(sandbox, fail_requests(sick, path="/_node/_local/_dbs/_all_docs"))
    sandbox.scale(5)
    assert own(sandbox, "couchdb-4", *QUICK)
    assert own(sandbox, "couchdb-3", *QUICK) == []
    sandbox.pause_replication("couchdb-2")
    sandbox.lose_volume("couchdb-2")
    assert run(sandbox, *QUICK, pod="couchdb-2").code == 4


def test_a_rolling_restart_of_two_pods_leaves_equal_settings(make_sandbox):
    """Two nodes have no majority, so the pod that has just started takes the other's settings."""
    sandbox = form_cluster(make_sandbox(2))
    for pod in reversed(sandbox.pods):
        sandbox.restart(pod)
        own(sandbox, pod)
        sandbox.network.skip(5)
    assert run(sandbox, "check").problems == {}


def test_a_member_whose_peers_are_down_starts_quickly_with_a_warning(sandbox):
    """The peers refuse connections, which shows at once that they are down."""
    sandbox.stop("couchdb-1")
    sandbox.stop("couchdb-2")
    ended = run(sandbox, pod="couchdb-0").expect(0, written=set())
    assert ended.json["warnings"]
    assert ended.json["elapsed_seconds"] < 10


@pytest.mark.parametrize(("pod", "code"), [("couchdb-0", 0), ("couchdb-1", 4)])
def test_a_fresh_pod_waits_for_every_other(make_sandbox, pod, code):
    """At the timeout, ``--start-alone`` lets only the first pod start. It forms no cluster."""
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-2")
    ended = run(sandbox, "--timeout=5s", pod=pod).expect(4, "couchdb-2 to answer")
    assert ("--start-alone" in ended.last_line) is (pod == "couchdb-0")
    ended = run(sandbox, "--timeout=5s", "--start-alone", pod=pod).expect(code, "couchdb-2")
    assert "finish_cluster" not in ended.step_kinds


def test_a_pod_waits_for_its_own_node(make_sandbox):
    """A postStart hook begins before CouchDB listens. It waits even if the peers are ready."""
    sandbox = form_cluster(make_sandbox(2))
    sandbox.scale(3)
    sandbox.stop("couchdb-2")
    ended = run(sandbox, "--timeout", "2s", pod="couchdb-2").expect(4)
    assert "couchdb-2" in ended.json["message"]
