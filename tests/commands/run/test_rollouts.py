"""Rollouts that change a password, a secret, the Erlang cookie or CouchDB's version, pod by pod.

Old and new pods run side by side meanwhile. These tests guard against a rollout that hangs without
a way out, and against ``run`` copying an old value to an updated pod.
"""

from collections.abc import Callable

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
from tests.support.setups.sandbox import Sandbox

pytestmark = pytest.mark.slow

OLD, NEW = "3.3.3", "3.5.2"
"""CouchDB 3.3 takes a newer password hash for a plain password, and then refuses the right one."""


def assert_logins(sandbox):
    """Asserts that every node accepts the administrator's password."""
    for pod in sandbox.pods:
        answer = send_request(sandbox, pod, "/_node/_local")
        assert answer.ok, f"{pod}: {answer.text}"


ROLLOUTS: dict[str, tuple[Callable[[Sandbox], object], Callable[[Sandbox, str], object]]] = {
    "password": (
        lambda sandbox: sandbox.rotate(password="another-password-of-the-test"),
        Sandbox.restart,
    ),
    "secret": (
        lambda sandbox: sandbox.rotate(secret="another-secret-of-the-test"),
        Sandbox.restart,
    ),
    "upgrade": (lambda sandbox: None, lambda sandbox, pod: sandbox.upgrade(pod, NEW)),
}
"""What happens before the rollout, and what happens to each pod."""


@pytest.mark.parametrize("kind", ROLLOUTS)
def test_logins_and_data_survive_each_kind_of_rollout(make_sandbox, kind):
    """An upgrade is also undone: 3.3 does not see what 3.5 has written to its volume."""
    no_lockout = {"chttpd_auth_lockout": {"mode": "off"}}  # all runs have the same address
    sandbox = form_cluster(make_sandbox(3, version=OLD, ini=no_lockout))
    create_documents(sandbox, "couchdb-0", "orders")
    change, replace = ROLLOUTS[kind]
    change(sandbox)
    for pod in reversed(sandbox.pods):
        replace(sandbox, pod)
        ended = run(sandbox, pod=pod)
        ended.expect(0)
    assert_logins(sandbox)
    assert run(sandbox).code == run(sandbox, "check").code == 0
    assert_ready(sandbox)
    assert has_equal_copies(sandbox, "orders")


def test_the_cookie_is_changed_and_the_rollout_stops_half_way(make_sandbox):
    """Messages name the disconnected pod and the cookie, both once."""
    sandbox = form_cluster(make_sandbox(3))
    sandbox.rotate(cookie="another-cookie-of-the-test")
    sandbox.restart("couchdb-2")
    for words, code in (QUICK, 4), (["check"], 3), (["check", "--wait", *QUICK], 4):
        ended = run(sandbox, *words)
        ended.expect(code)
        assert ended.last_line.count("Erlang cookie") == ended.last_line.count("9100") == 1
        assert "couchdb-2" in ended.last_line
        assert "couchdb-0" not in ended.last_line


def test_a_new_cookie_stops_the_rollout_until_all_pods_restart(newest_or_real):
    """With five nodes, the first new pod cannot reach some ranges. Then the steps of
    docs/how-to/rotation.md follow, which are also a cold start."""
    sandbox = form_cluster(newest_or_real(5))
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


def test_finishing_keeps_the_secret_that_a_rollout_brings(newest_or_real):
    """``finish_cluster`` would copy the old secret of the first pod to the pod with the new one."""
    sandbox, secret = newest_or_real(2), "another-secret-of-the-test"
    sandbox.rotate(secret=secret)
    sandbox.restart("couchdb-1")
    assert "finish_cluster" in run(sandbox, pod="couchdb-1").expect(0).step_kinds
    assert ask(sandbox, "couchdb-1", "/_node/_local/_config/chttpd_auth/secret") == secret
    sandbox.restart("couchdb-0")
    assert_ready(form_cluster(sandbox))


def test_nodes_get_a_host_name_after_their_first_start(make_sandbox):
    """Each volume still lists a member without a host name."""
    sandbox = make_sandbox(3)
    for pod in sandbox.pods:
        put(sandbox, pod, "/_node/_local/_nodes/nonode@nohost", {})
    form_cluster(sandbox)
    assert run(sandbox, "check").code == 0


def test_the_cookie_is_changed_while_all_pods_are_down(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.rotate(cookie="another-cookie-of-the-test")
    stop_pods(sandbox, *sandbox.pods)
    for pod in sandbox.pods:
        start_pod(sandbox, pod)
        sandbox.restart(pod)
        ended = run(sandbox, "--timeout=60s", pod=pod)
        ended.expect(0)
        assert "finish_cluster" not in ended.step_kinds
    assert run(sandbox).code == 0
    assert_ready(sandbox)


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
