"""Rollouts that change the session secret, the Erlang cookie or CouchDB's version, pod by pod.

Old and new pods run side by side meanwhile. These tests guard against a rollout that hangs without
a way out, and against ``run`` copying an old value to an updated pod.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.nodes import (
    QUICK,
    ask,
    assert_ready,
    create_documents,
    has_equal_copies,
    put,
    send_request,
    start_pod,
    stop_pods,
)

pytestmark = pytest.mark.slow


OLD, NEW = "3.3.3", "3.5.2"
"""CouchDB 3.3 takes a newer password hash for a plain password, and then refuses the right one."""


def assert_logins(sandbox):
    """Asserts that every node accepts the administrator's password."""
    for pod in sandbox.pods:
        answer = send_request(sandbox, pod, "/_node/_local")
        assert answer.ok, f"{pod}: {answer.text}"


def test_logins_and_data_survive_an_upgrade(make_sandbox):
    no_lockout = {"chttpd_auth_lockout": {"mode": "off"}}  # all runs have the same address
    sandbox = form_cluster(make_sandbox(3, version=OLD, ini=no_lockout))
    create_documents(sandbox, "couchdb-0", "orders")
    for pod in reversed(sandbox.pods):
        sandbox.upgrade(pod, NEW)
        run(sandbox, pod=pod).expect(0)
    assert_logins(sandbox)
    assert run(sandbox).code == run(sandbox, "check").code == 0
    assert_ready(sandbox)
    assert has_equal_copies(sandbox, "orders")


def test_the_cookie_is_changed_and_the_rollout_stops_half_way(sandbox):
    """Messages name the disconnected pod and the cookie, both once."""
    sandbox.rotate(cookie="another-cookie-of-the-test")
    sandbox.restart("couchdb-2")
    for words, code in (QUICK, 4), (["check"], 3), (["check", "--wait", *QUICK], 4):
        ended = run(sandbox, *words).expect(code)
        assert ended.last_line.count("Erlang cookie") == ended.last_line.count("9100") == 1
        assert "couchdb-2" in ended.last_line
        assert "couchdb-0" not in ended.last_line


def test_a_new_cookie_stops_the_rollout_until_all_pods_restart(make_sandbox):
    """With five nodes, the first new pod cannot reach some ranges. Then the steps of
    docs/how-to/rotation.md follow, which are also a cold start."""
    sandbox = form_cluster(make_sandbox(5))
    sandbox.edit_statefulset("spec", podManagementPolicy="Parallel")
    put(sandbox, "couchdb-0", "/orders?q=8")
    for number in range(20):
        put(sandbox, "couchdb-0", f"/orders/{number}", {})
    form_cluster(sandbox)
    sandbox.rotate(cookie="another-cookie-of-the-test")
    sandbox.restart("couchdb-4")
    run(sandbox, "--timeout=15s", pod="couchdb-4").expect(4, "restart all pods at once")
    stop_pods(sandbox, *sandbox.pods)
    for pod in sandbox.pods:
        start_pod(sandbox, pod)
        sandbox.restart(pod)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)
    for pod in sandbox.pods:
        assert len(ask(sandbox, pod, "/orders/_all_docs")["rows"]) == 20


def test_nodes_get_a_host_name_after_their_first_start(make_sandbox):
    """Each volume still lists a member without a host name."""
    sandbox = make_sandbox(3)
    for pod in sandbox.pods:
        put(sandbox, pod, "/_node/_local/_nodes/nonode@nohost", {})
    form_cluster(sandbox)
    assert run(sandbox, "check").code == 0


@pytest.mark.parametrize("newer", ["couchdb-0", "couchdb-1"])
@pytest.mark.parametrize("in_pods", [False, True], ids=["in a Job", "in pods"])
def test_a_new_statefulset_with_two_versions_accepts_all_logins(make_sandbox, newer, in_pods):
    """The cluster is finished through a node whose password hash all nodes can read.

    With a configured secret, CouchDB must copy no settings, so each release keeps its own hash.
    """
    for secret in ("a-configured-secret", ""):
        options = {newer: {"version": NEW}}
        sandbox = make_sandbox(3, version=OLD, pod_options=options, secret=secret)
        for ended in run_together(sandbox, sandbox.pods if in_pods else [None]):
            ended.expect(0)
        assert_logins(sandbox)
    assert_ready(sandbox)
