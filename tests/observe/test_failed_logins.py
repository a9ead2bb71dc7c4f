"""Guards against locking the administrator's account, and against blaming a starting node.

CouchDB locks an account after several failed logins, which two commands with a wrong password must
never cause. A starting node rejects even the right password until it has hashed it.
"""

from collections import Counter
from itertools import product

import pytest

from couchdiscover.observe.logins import LAST_LOGIN_PAUSE, LOGIN_TRIES
from couchdiscover_sandbox.couchdb.accounts import LOCKOUT_FAILURES
from couchdiscover_sandbox.couchdb.node import SlowStart
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.nodes import fail_requests, intercept
from tests.support.setups.situations import configure

WRONG = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": "of-another-cluster"}
COMMANDS = [
    *("run", "plan", "check", "check --wait", "adopt", "rebalance", "drain --replicas=2"),
    *("drain --cancel", "scale --replicas=2", "scale --replicas=4", "scale --phase=after"),
]
DURING_A_ROLLOUT = ["run", "check --wait", "adopt", "drain --replicas=2", "scale --replicas=2"]
STARTING = "couchdb-1"
WITHIN_THE_PAUSE = SlowStart(hashing=LAST_LOGIN_PAUSE - 1)
MUCH_LONGER = SlowStart(hashing=3 * LAST_LOGIN_PAUSE)


def most_failed_logins(sandbox):
    """Returns the number of failed logins at the node that has seen the most."""
    failures = Counter(sent.pod for sent in sandbox.requests() if sent.status in (401, 403))
    return max(failures.values(), default=0)


def restart_slowly(sandbox, slow_start):
    sandbox.stop(STARTING)
    sandbox.node(STARTING).slow_start = slow_start
    sandbox.restart(STARTING)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(
    ("command", "is_rolling_out"),
    [*product(COMMANDS, [False]), *product(DURING_A_ROLLOUT, [True])],
)
def test_two_commands_with_a_wrong_password_do_not_lock_the_account(
    sandbox, command, is_rolling_out
):
    sandbox.set_rollout(is_running=is_rolling_out)
    for _ in range(2):
        ended = run(sandbox, *command.split(), COUCHDISCOVER_TIMEOUT="20s", **WRONG)
        assert "Name or password is incorrect" in ended.json["message"]
        assert ended.code == 5 or is_rolling_out  # then the command waits for the new pods
    assert most_failed_logins(sandbox) < LOCKOUT_FAILURES


def test_the_parts_of_a_command_remember_the_former_password(sandbox):
    """The Secret has changed, and no pod has restarted yet."""
    former = sandbox.deployment.password
    run(sandbox, "scale", "--replicas=3", COUCHDB_FORMER_PASSWORD=former, **WRONG).expect(0)
    assert most_failed_logins(sandbox) == 1


@pytest.mark.parametrize(
    ("password", "code", "failed"), [("the-new-one", 0, 1), ("wrong", 5, LOGIN_TRIES)]
)
def test_a_rollout_brings_a_new_password(make_sandbox, password, code, failed):
    """The new pods keep their addresses, so the command cannot tell that they are new."""
    sandbox = form_cluster(make_sandbox(2))
    sandbox.rotate(password="the-new-one")
    sandbox.set_rollout(is_running=True)

    def finish_the_rollout():
        for pod in sandbox.pods:
            sandbox.restart(pod)
        sandbox.set_rollout(is_running=False)

    # Kubernetes is read once for each observation, so this happens after the first logins.
    call_after_requests(sandbox, "/statefulsets/", finish_the_rollout)
    run(sandbox, COUCHDB_USER="admin", COUCHDB_PASSWORD=password).expect(code)
    assert most_failed_logins(sandbox) == failed


@pytest.mark.parametrize("is_ready", [True, False], ids=["Ready", "not Ready"])
@pytest.mark.parametrize("pod", [None, STARTING], ids=["from outside", "in the pod"])
def test_a_new_node_gets_time_to_hash_its_password(make_sandbox, monkeypatch, pod, is_ready):
    sandbox = make_sandbox(2)
    monkeypatch.setattr(sandbox, "is_ready", lambda _: is_ready)
    restart_slowly(sandbox, WITHIN_THE_PAUSE)
    run(sandbox, pod=pod).expect(0)
    assert most_failed_logins(sandbox) > 0


@pytest.mark.slow
@pytest.mark.in_ci
def test_failed_logins_are_forgotten_once_the_node_has_accepted_one(make_sandbox):
    """The node starts again and again while we wait for its peer, and each start costs a login."""
    sandbox = make_sandbox(2)
    sandbox.stop("couchdb-0")
    now = sandbox.network.now
    starts = [now() + 15 * number for number in range(1, LOCKOUT_FAILURES + 2)]

    def restart_when_due(_pod, request):
        if starts and "/statefulsets/" in request.path and now() >= starts[0]:
            starts.pop(0)
            restart_slowly(sandbox, WITHIN_THE_PAUSE)

    intercept(sandbox, restart_when_due)
    ended = run(sandbox, "--timeout=2m").expect(4, "couchdb-0")
    assert (starts, most_failed_logins(sandbox) > LOCKOUT_FAILURES) == ([], True)
    assert all(sent.status != 403 for sent in ended.requests), "the account was locked"


def test_a_member_may_take_any_time_to_hash_its_password(sandbox):
    restart_slowly(sandbox, MUCH_LONGER)
    checked = run(sandbox, "check")
    assert checked.code not in (0, 5)
    assert "credentials_refused" not in checked.out
    restart_slowly(sandbox, MUCH_LONGER)
    ended = run(sandbox, "--timeout=60s").expect(0)
    assert f"{STARTING} to finish starting" in ended.err
    assert "password is incorrect" not in ended.json["message"]


@pytest.mark.slow
def test_a_member_that_starts_with_another_password_is_blamed_afterwards(sandbox):
    old = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": sandbox.deployment.password}
    sandbox.rotate(password="the-new-one")
    restart_slowly(sandbox, MUCH_LONGER)
    ended = run(sandbox, "--timeout=60s", **old).expect(5, reason="credentials_refused")
    assert f"{STARTING} to finish starting" in ended.err
    assert "the-new-one" not in ended.err + ended.out
    assert all(sent.status != 403 for sent in ended.requests)


def test_a_peer_that_lists_no_administrators_yet_is_not_blamed(sandbox):
    restart_slowly(sandbox, SlowStart(loading=10))
    ended = run(sandbox, pod="couchdb-0").expect(0)
    assert any(STARTING in sent.path and sent.status == 200 for sent in ended.requests)
    assert "password is incorrect" not in ended.err


@pytest.mark.parametrize(("status", "code"), [(500, 0), (401, 5)])
def test_the_password_replaces_a_failed_session_unless_it_was_rejected(make_sandbox, status, code):
    sandbox = form_cluster(make_sandbox(1))
    intercept(sandbox, fail_requests("couchdb-0", path="/_session", status=status))
    assert f"POST /_session returned {status}" in run(sandbox, "check").expect(code).err


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("chttpd_auth/timeout", "3"),
        ("chttpd/require_valid_user", "true"),
        pytest.param("chttpd_auth/secret", "with ümlaut, and a comma", id="an unusual secret"),
    ],
)
def test_a_pod_needs_no_login_to_a_peer_with_unusual_settings(make_sandbox, setting, value):
    """The peer must accept the session that the pod signs."""
    sandbox = form_cluster(make_sandbox(2))
    configure(sandbox, sandbox.pods, setting, value)
    ended = run(sandbox, pod=STARTING).expect(0)
    to_peer = [sent for sent in ended.requests if sent.pod == "couchdb-0"]
    assert {sent.status for sent in to_peer}.isdisjoint({401, 403})
    assert not [sent for sent in to_peer if sent.path == "/_session" and sent.method == "POST"]
