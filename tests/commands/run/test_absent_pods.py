"""While a pod is down, a Job copies the shared settings only if that pod is not a member.

An absent member could hold the right values, so the running nodes must not outvote it. A new pod
that is still Pending holds none, so the other nodes get their settings without waiting for it.
"""

import pytest

from tests.support.running.runs import run
from tests.support.setups.nodes import ask, start_pod, stop_pods
from tests.support.setups.situations import QUICK, configure, make_cluster

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


def shared(sandbox, pods):
    """Returns the different triples of UUID, session secret and password hash."""
    keys = (("couchdb", "uuid"), ("chttpd_auth", "secret"), ("admins", "admin"))
    configs = [ask(sandbox, pod, "/_node/_local/_config") for pod in pods]
    return {tuple(config.get(part, {}).get(key) for part, key in keys) for config in configs}


def test_a_pending_new_pod_does_not_hold_up_the_settings(make_sandbox):
    sandbox = make_cluster(make_sandbox, secret="")
    right = shared(sandbox, sandbox.pods)
    sandbox.scale(5, running=False)
    sandbox.set_phase("couchdb-4", "pending")
    sandbox.start("couchdb-3")
    run(sandbox, "--timeout=15s").expect(4, "couchdb-4 to get an address")
    assert shared(sandbox, sandbox.pods[:4]) == right


def test_a_restarted_node_does_not_outvote_an_absent_one(make_sandbox):
    sandbox = make_cluster(make_sandbox, 2)
    uuid = ask(sandbox, "couchdb-0", "/")["uuid"]
    stop_pods(sandbox, "couchdb-0")
    sandbox.restart("couchdb-1")
    assert ask(sandbox, "couchdb-1", "/")["uuid"] != uuid
    sandbox.scale(3)
    run(sandbox, "--timeout=15s").expect(4)
    start_pod(sandbox, "couchdb-0")
    run(sandbox).expect(0)
    assert {ask(sandbox, pod, "/")["uuid"] for pod in sandbox.pods} == {uuid}


@pytest.mark.parametrize(("nodes", "setting"), [(3, "couchdb/uuid"), (5, "chttpd_auth/secret")])
def test_a_change_on_most_nodes_is_kept(make_sandbox, nodes, setting):
    sandbox = make_cluster(make_sandbox, nodes, secret="")
    *absent, present = sandbox.pods[: nodes // 2 + 1]
    configure(sandbox, [*absent, present], setting, "a" * 32)
    right = shared(sandbox, [present])
    stop_pods(sandbox, *absent)
    run(sandbox, QUICK).expect(4)
    for pod in absent:
        start_pod(sandbox, pod)
    run(sandbox).expect(0)
    assert shared(sandbox, sandbox.pods) == right
