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
