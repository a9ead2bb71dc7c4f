"""What couchdiscover exists for, on real CouchDB nodes: forming a cluster and keeping it complete.

The cases are a new installation, a scale-up, a rolling restart and a lost volume. They guard
against a basic failure that the simulated nodes would not show.
"""

import pytest

from tests.support.running.runs import run
from tests.support.setups.nodes import (
    MANY_DOCUMENTS,
    ask,
    assert_ready,
    create_documents,
    has_equal_copies,
)
from tests.support.setups.orders import with_replicated_orders
from tests.support.waiting import wait_until


def assert_whole(sandbox):
    """Asserts that each node is a member and reads all documents, and that no step is left."""
    assert_ready(sandbox)
    assert {ask(sandbox, pod, "/orders")["doc_count"] for pod in sandbox.pods} == {MANY_DOCUMENTS}
    run(sandbox).expect(0, steps_except_syncs=[])


def test_new_nodes_are_joined_and_replicate_documents(real_sandbox):
    sandbox = real_sandbox(3)
    ended = run(sandbox).expect(0)
    steps = ["add_node couchdb-1", "add_node couchdb-2", "finish_cluster couchdb-0"]
    steps += ["sync_settings couchdb-1", "sync_settings couchdb-2"]
    assert ended.steps_except_syncs == steps
    create_documents(sandbox, "couchdb-2", "orders")
    wait_until(lambda: has_equal_copies(sandbox, "orders"), clock=sandbox.network)
    assert_whole(sandbox)
    assert run(sandbox, "check").code == 0


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_cluster_stays_whole_through_a_lost_volume_restarts_and_a_scale_up(real_sandbox):
    sandbox = with_replicated_orders(real_sandbox)
    uuid = ask(sandbox, "couchdb-0", "/")["uuid"]
    sandbox.lose_volume("couchdb-1")
    run(sandbox).expect(0)
    assert has_equal_copies(sandbox, "orders"), "run ended before the copies were refilled"
    assert_whole(sandbox)

    for pod in reversed(sandbox.pods):  # a restarted container has another password hash and UUID
        sandbox.restart(pod)
        run(sandbox, pod=pod).expect(0, steps_except_syncs=[f"sync_settings {pod}"])
    assert ask(sandbox, "couchdb-0", "/")["uuid"] == uuid
    assert_whole(sandbox)

    sandbox.scale(4)
    assert "add_node couchdb-3" in run(sandbox, pod="couchdb-3").expect(0).steps
    assert_whole(sandbox)
