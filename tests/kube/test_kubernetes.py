"""Guards against commands that mishandle a missing Kubernetes object or permission.

Either can be temporary, because a Job may be created together with its Role and its StatefulSet. If
it stays missing and is needed, the message must say so.
"""

import pytest

from tests.support.running.runs import call_after_requests, run
from tests.support.setups.nodes import start_in_order


@pytest.mark.parametrize(
    ("kind", "path"),
    [("StatefulSet", "statefulsets/couchdb"), ("Secret", "secrets/couchdb-admin")],
)
def test_a_missing_object_is_reported_and_run_waits_for_it(make_sandbox, kind, path):
    sandbox = make_sandbox(2)
    name = path.partition("/")[2]
    late = sandbox.api.get(kind, "default", name)
    sandbox.api.remove(kind, "default", name)
    for command, code in ("run", 4), ("check", 3):
        ended = run(sandbox, command, *(["--timeout", "3s"] if command == "run" else []))
        ended.expect(code, requests=[])
        assert path in ended.json["message"]
    call_after_requests(sandbox, path, lambda: sandbox.api.put(late), times=2)
    assert run(sandbox).code == 0


@pytest.mark.parametrize(
    ("command", "at_least", "at_most"), [("check", 0, 8), ("plan", 0, 8), ("run", 8, 60)]
)
def test_a_missing_permission_exits_with_5_and_only_run_waits_for_it(
    make_sandbox, command, at_least, at_most
):
    """``run`` waits a few seconds, because a Job and its Role may be created together."""
    sandbox = make_sandbox(1)
    sandbox.api.forbid("get", "statefulsets")
    ended = run(sandbox, command).expect(5, result="denied")
    assert "get statefulsets/couchdb" in ended.json["message"]
    assert at_least <= ended.json["elapsed_seconds"] <= at_most


@pytest.mark.parametrize("pod", [None, "couchdb-0"])
def test_the_role_of_the_predecessor(make_sandbox, pod):
    sandbox = start_in_order(make_sandbox(3))
    sandbox.api.forbid("*", "*")
    for resource in ("statefulsets", "endpoints", "secrets", "configmaps"):
        sandbox.api.allow("get", resource)
    for ended in run(sandbox, pod=pod), run(sandbox), run(sandbox, "check"):
        ended.expect(0)
        assert ended.json["warnings"] == [], ended.err


def test_a_refused_placeholder_is_named_as_the_cause(make_sandbox):
    ended = run(make_sandbox(1), COUCHDB_USER="admin", COUCHDB_PASSWORD="vault:db#password")
    assert ended.code == 5
    assert "likely cause: COUCHDB_PASSWORD looks like a placeholder" in ended.json["message"]
    assert "placeholder" in ended.json["warnings"][0]
    assert "vault:" not in ended.out + ended.err


def test_couchdb_is_not_asked_through_a_proxy(make_sandbox):
    variables = dict.fromkeys(["HTTP_PROXY", "http_proxy", "ALL_PROXY"], "http://127.0.0.1:1")
    assert run(make_sandbox(2), **variables).code == 0


def test_without_permission_for_any_addresses(make_sandbox):
    sandbox = make_sandbox(2)
    sandbox.api.forbid("list", "endpointslices")
    sandbox.api.forbid("get", "endpoints")
    ended = run(sandbox, "--timeout", "2s")
    assert ended.code == 4  # the pods' DNS names do not resolve in the sandbox
    assert "endpointslices" in str(ended.json["warnings"])


def test_a_statefulset_without_pods(make_sandbox):
    assert run(make_sandbox(0)).code == 0


def test_each_node_hashes_the_password_once(make_sandbox):
    """Also a new node, whose hash and secret change when the cluster is finished."""
    ended = run(make_sandbox(3))
    assert ended.code == 0
    assert [request.path for request in ended.requests].count("/_session") == 3
