"""Missing objects and permissions in Kubernetes, and access to CouchDB through the API server."""

import pytest

from tests.support.nodes import Make
from tests.support.runs import call_after_requests, form_cluster, run


@pytest.mark.parametrize(
    ("kind", "path"),
    [("StatefulSet", "statefulsets/couchdb"), ("Secret", "secrets/couchdb-admin")],
)
def test_an_object_that_does_not_exist_yet(make_sandbox: Make, kind: str, path: str) -> None:
    sandbox = make_sandbox(2)
    name = path.partition("/")[2]
    late = sandbox.api.get(kind, "default", name)
    sandbox.api.remove(kind, "default", name)
    for command, code in ("run", 4), ("check", 3):
        ended = run(sandbox, command, *(["--timeout", "3s"] if command == "run" else []))
        assert (ended.code, ended.requests) == (code, []), ended.err
        assert path in ended.json["message"]
    call_after_requests(sandbox, path, lambda: sandbox.api.put(late), times=2)
    assert run(sandbox).code == 0


@pytest.mark.parametrize(
    ("command", "at_least", "at_most"), [("check", 0, 8), ("plan", 0, 8), ("run", 8, 60)]
)
def test_a_missing_permission(
    make_sandbox: Make, command: str, at_least: int, at_most: int
) -> None:
    """``run`` waits some seconds for it, because a Job and its Role may be created together."""
    sandbox = make_sandbox(1)
    sandbox.api.forbid("get", "statefulsets")
    ended = run(sandbox, command)
    assert (ended.code, ended.json["result"]) == (5, "denied")
    assert "get statefulsets/couchdb" in ended.json["message"]
    assert at_least <= ended.json["elapsed_seconds"] <= at_most


@pytest.mark.parametrize("pod", [None, "couchdb-0"])
def test_the_role_of_the_predecessor(make_sandbox: Make, pod: str | None) -> None:
    sandbox = make_sandbox(3)
    sandbox.api.forbid("*", "*")
    for resource in ("statefulsets", "endpoints", "secrets", "configmaps"):
        sandbox.api.allow("get", resource)
    for ended in run(sandbox, pod=pod), run(sandbox), run(sandbox, "check"):
        assert (ended.code, ended.json["warnings"]) == (0, []), ended.err


def test_a_refused_placeholder_is_named_as_the_cause(make_sandbox: Make) -> None:
    ended = run(make_sandbox(1), COUCHDB_USER="admin", COUCHDB_PASSWORD="vault:db#password")
    assert ended.code == 5
    assert "likely cause: COUCHDB_PASSWORD looks like a placeholder" in ended.json["message"]
    assert "placeholder" in ended.json["warnings"][0]
    assert "vault:" not in ended.out + ended.err


def test_couchdb_is_not_asked_through_a_proxy(make_sandbox: Make) -> None:
    variables = dict.fromkeys(["HTTP_PROXY", "http_proxy", "ALL_PROXY"], "http://127.0.0.1:1")
    assert run(make_sandbox(2), **variables).code == 0


def test_without_permission_for_any_addresses(make_sandbox: Make) -> None:
    sandbox = make_sandbox(2)
    sandbox.api.forbid("list", "endpointslices")
    sandbox.api.forbid("get", "endpoints")
    ended = run(sandbox, "--timeout", "2s")
    assert ended.code == 4  # the pods' DNS names do not resolve in the sandbox
    assert "endpointslices" in str(ended.json["warnings"])


def test_a_statefulset_without_pods(make_sandbox: Make) -> None:
    assert run(make_sandbox(0)).code == 0


# --- through the API server ---

PROXY = ("--via", "api-proxy")


def test_from_outside_the_cluster(make_sandbox: Make) -> None:
    sandbox = make_sandbox(3, token="a token of the test")
    ended = run(sandbox, "plan", *PROXY)
    assert (ended.code, ended.step_kinds) == (3, ["add_node", "add_node", "finish_cluster"])
    assert ended.written == set()
    form_cluster(sandbox)
    for words in (("plan",), ("check",)):
        ended = run(sandbox, *words, *PROXY)
        assert ended.code == 0, ended.err
        assert "a token of the test" not in ended.out + ended.err
        assert {request.pod for request in ended.requests} == set(sandbox.pods)


def test_a_hint_to_the_proxy_if_no_pod_answers(make_sandbox: Make) -> None:
    sandbox = make_sandbox(1)
    sandbox.stop("couchdb-0")
    for options, has_hint in ((), True), (PROXY, False):
        assert ("--via api-proxy" in run(sandbox, "check", *options).out) is has_hint
    sandbox.start("couchdb-0")
    refused = run(sandbox, "check", COUCHDB_USER="admin", COUCHDB_PASSWORD="wrong")
    assert (refused.code, refused.json["warnings"]) == (5, []), refused.err


def test_errors_of_the_proxy(make_sandbox: Make) -> None:
    sandbox = form_cluster(make_sandbox(2))
    sandbox.stop("couchdb-1")
    ended = run(sandbox, "check", *PROXY)
    assert (ended.code, ended.conditions["Reachable"]) == (3, "False")
    sandbox.api.forbid("*", "pods/proxy")
    ended = run(sandbox, "check", *PROXY)
    assert (ended.code, ended.json["result"]) == (5, "denied")
    assert "pods/proxy" in ended.json["message"]


def test_each_node_hashes_the_password_once(make_sandbox: Make) -> None:
    """Also a new node, whose hash and secret change when the cluster is finished."""
    ended = run(make_sandbox(3))
    assert ended.code == 0
    assert [request.path for request in ended.requests].count("/_session") == 3


def test_no_session_is_opened_on_a_node_without_a_secret(make_sandbox: Make) -> None:
    """The proxy does not forward passwords, and the first session would create a secret."""
    ended = run(make_sandbox(2, secret=False), "check", *PROXY)
    assert ended.code != 0
    assert "/_session" not in {request.path for request in ended.requests}
