"""A rollout with a new password, during which some nodes still accept only the previous one.

What could go wrong: an outdated pod becomes Ready, the password change is undone, or failed logins
make CouchDB lock the account.
"""

import pytest

from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import write
from tests.support.setups.nodes import ask, assert_ready, has_equal_copies, intercept, put
from tests.support.setups.starts import start_like_the_chart

POD, NEW = "couchdb-2", "the-new-one"


def begin_rollout(sandbox, copies, **changes):
    """Restarts the last pod with new credentials. It misses writes. Returns the extra variables."""
    old = sandbox.deployment
    put(sandbox, "couchdb-0", f"/orders?n={copies}&q=3")
    sandbox.stop(POD)
    write(sandbox, "orders", range(12))
    if not sandbox.is_real:
        sandbox.pause_replication(POD)
    sandbox.rotate(**changes)
    sandbox.replace(POD)
    return {f"COUCHDB_FORMER_{name.upper()}": getattr(old, name) for name in changes}


def refused_logins(ended):
    return sum(request.status in (401, 403) for request in ended.requests)


@pytest.mark.in_ci
@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"password": NEW}, id="a new password"),
        pytest.param({"user": "root", "password": NEW}, id="a new user and password"),
    ],
)
def test_a_rollout_with_the_former_credentials(sandbox, changes):
    hashes = {**sandbox.node("couchdb-0").config.admins}
    former = begin_rollout(sandbox, 2, **changes)
    own = {"COUCHDB_USER": sandbox.deployment.user, "COUCHDB_PASSWORD": NEW, **former}
    run(sandbox, "--timeout=3s", pod=POD, **own).expect(4, "complete shard copies")

    sandbox.resume_replication(POD)
    started = run(sandbox, pod=POD, **former).expect(0)  # CouchDB's container has the new ones
    assert started.json["not_checked"] == []
    assert refused_logins(started) == 0
    job = run(sandbox, "--sync-settings-from=couchdb-0", **own)
    assert "former user or password: couchdb-0, couchdb-1" in str(job.json["warnings"])
    job.expect(0)
    assert refused_logins(job) == 0
    assert not [r for r in (*started.requests, *job.requests) if "/admins/" in r.path]
    assert sandbox.node("couchdb-0").config.admins == hashes

    for pod in ("couchdb-1", "couchdb-0"):
        sandbox.replace(pod)
        assert run(sandbox, pod=pod, **own).code == 0
    assert_ready(sandbox)
    assert run(sandbox, "check", **own).code == 0


@pytest.mark.slow
def test_the_advised_former_password_lets_the_pod_start_on_any_release(any_sandbox, tmp_path):
    """The test follows the error's advice and passes the former password in a file."""
    sandbox = form_cluster(any_sandbox(3))
    (old,) = begin_rollout(sandbox, 2, password=NEW).values()
    start_like_the_chart(sandbox, POD)
    for _ in range(6):  # Kubernetes repeats the container
        run(sandbox, "--timeout=4s", pod=POD).expect(4, "set COUCHDB_FORMER_PASSWORD")
    if not sandbox.is_real:
        sandbox.resume_replication(POD)
    (tmp_path / "former").write_text(old)
    own = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": NEW}
    started = run(sandbox, pod=POD, COUCHDB_FORMER_PASSWORD_FILE=str(tmp_path / "former"), **own)
    started.expect(0)
    assert started.json["not_checked"] == [], started.last_line
    sandbox.stop("couchdb-1")
    assert ask(sandbox, POD, "/orders")["doc_count"] == 12


@pytest.mark.parametrize(("copies", "option"), [(2, ["--no-wait-for-copies"]), (3, [])])
def test_without_the_former_credentials(sandbox, copies, option):
    begin_rollout(sandbox, copies, password=NEW)
    ended = run(sandbox, *option, pod=POD).expect(0)
    assert refused_logins(ended) == 0
    assert "could lack documents of nodes that refuse the credentials" in str(
        ended.json["warnings"]
    )


def test_two_wrong_passwords_lock_no_account(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    put(sandbox, "couchdb-0", "/orders")
    wrong = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": "a", "COUCHDB_FORMER_PASSWORD": "b"}
    assert run(sandbox, **wrong).code == 5
    assert has_equal_copies(sandbox, "orders")


def test_a_former_password_does_not_use_up_the_tries(sandbox):
    """At its first start, a node refuses all logins for a moment."""
    accepts_at = sandbox.network.now() + 2.0
    refused = Response(401, {"error": "unauthorized", "reason": "Name or password is incorrect."})

    def refuse_at_first(pod, request):
        is_early = pod == POD and sandbox.network.now() < accepts_at
        return refused if is_early and "authorization" in request.headers else None

    intercept(sandbox, refuse_at_first)
    ended = run(sandbox, pod=POD, COUCHDB_FORMER_PASSWORD="of-last-year").expect(0)
    assert refused_logins(ended) == 3
