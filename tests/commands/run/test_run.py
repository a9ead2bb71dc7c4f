"""``run`` for a whole StatefulSet, as a Job does it: it joins the nodes and finishes the cluster.

Besides the normal cases, these tests guard against losing data when a node joins, reporting success
while a node is missing, sending too many requests, and locking the administrator's account with
failed logins.
"""

import pytest

from tests.support.running.processes import PASSWORD
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.nodes import ANN, USER, ask, assert_ready, put

PERUSER = "/_node/_local/_config/couch_peruser/enable"


def settled(sandbox):
    """Every node is a member, and another run takes no step and writes nothing."""
    assert_ready(sandbox)
    run(sandbox).expect(0, steps_except_syncs=[], written=set())


# --- what it makes of a set ---


@pytest.mark.parametrize(
    ("nodes", "options", "steps"),
    [
        (1, {}, ["finish_cluster"]),
        (3, {"secret": False}, ["add_node", "add_node", "finish_cluster", "set_session_secret"]),
    ],
)
def test_new_nodes_become_a_working_cluster(any_sandbox, nodes, options, steps):
    sandbox = any_sandbox(nodes, **options)
    ended = run(sandbox).expect(0, reason=None)
    assert sorted(step.split()[0] for step in ended.steps_except_syncs) == steps
    assert ended.connections == [nodes] * nodes
    assert ended.json["coordinator"] == "couchdb-0"
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    assert {ask(sandbox, pod, "/orders/first")["amount"] for pod in sandbox.pods} == {1}
    settled(sandbox)


@pytest.mark.parametrize("nodes", [3, 5])
def test_requests_grow_linearly_with_the_nodes(make_sandbox, nodes):
    """The simulated nodes learn of new members at once, so that no request is spent on waiting."""
    sandbox = make_sandbox(nodes, pace=0.0)
    copies = 2 * 12  # of the system databases: their counts, and their permissions
    assert len(run(sandbox).requests) <= 42 * nodes + 12 + copies
    assert len(run(sandbox).requests) <= 12 * nodes + 8 + copies


def test_shard_maps_are_read_from_one_node(sandbox):
    """CouchDB's checkpoints prove that the other nodes have the same ones."""
    sandbox.network.skip(60)
    for asked in (1, 3):
        ended = run(sandbox, "check").expect(0)
        paths = [request.request.target for request in ended.requests]
        assert sum("_dbs/_all_docs?" in path for path in paths) == asked
        sandbox.node("couchdb-1").dbs.local.clear()


def test_nodes_that_are_not_enabled(make_sandbox):
    sandbox = make_sandbox(3, ini={"chttpd": {"bind_address": "127.0.0.1"}})
    ended = run(sandbox)
    assert ended.step_kinds[:3] == ["enable_cluster"] * 3
    assert "enabled for clustering already" not in ended.err
    settled(sandbox)


def test_a_node_that_is_set_up_as_a_single_one(make_sandbox):
    sandbox = make_sandbox(1, ini={"cluster": {"n": "1"}})
    assert run(sandbox).step_kinds == ["enable_single_node"]
    assert run(sandbox).steps == []


def test_a_scale_up_adds_the_new_nodes_without_finishing_again(any_sandbox):
    """If the cluster had only one node, the system databases also get their missing copies."""
    sandbox = form_cluster(any_sandbox(1))
    put(sandbox, "couchdb-0", "/orders")
    for size, added, copied in ((3, 2, 2), (4, 1, 0)):
        sandbox.scale(size)
        checked = run(sandbox, "check").expect(3)
        assert "error" not in checked.problems.values()
        assert "not joined the cluster. Run `couchdiscover run`." in checked.last_line
        ended = run(sandbox).expect(0)
        assert ended.step_kinds.count("add_node") == added
        assert "finish_cluster" not in ended.step_kinds
        assert ended.step_kinds.count("add_copies") == copied
        settled(sandbox)


def test_empty_system_databases_on_each_node(any_sandbox):
    """Scripts create them before the nodes are joined. Joining loses nothing."""
    sandbox = any_sandbox(3)
    for pod in sandbox.pods:
        put(sandbox, pod, "/_users")
        put(sandbox, pod, "/_replicator")
    assert run(sandbox, "check").code == 3
    ended = run(sandbox).expect(0)
    assert ended.step_kinds.count("delete_empty_databases") == 2
    put(sandbox, "couchdb-0", ANN, USER)
    assert {ask(sandbox, pod, ANN)["name"] for pod in sandbox.pods} == {"ann"}
    settled(sandbox)
    run(sandbox, "check").expect(0, problems={})
    for pod in sandbox.pods:
        files = ask(sandbox, pod, "/_node/_local/_all_dbs")
        assert len({file.partition(".")[2] for file in files if "/_users." in file}) == 1, files


def test_a_user_on_one_node_before_it_joins(make_sandbox):
    sandbox = make_sandbox(3)
    for pod in sandbox.pods:
        put(sandbox, pod, "/_users")
    put(sandbox, "couchdb-2", ANN, USER)
    run(sandbox).expect(0)
    assert {ask(sandbox, pod, ANN)["name"] for pod in sandbox.pods} == {"ann"}


@pytest.mark.parametrize("pod", [None, "couchdb-2"], ids=["a Job", "a pod"])
def test_peruser_is_enabled_on_a_node_that_joins_late(make_sandbox, pod):
    ini = {"couch_peruser": {"enable": "true", "cluster_start_period": "60"}}
    sandbox = form_cluster(make_sandbox(2, ini=ini))
    sandbox.scale(3)
    sandbox.network.skip(60)
    assert ask(sandbox, "couchdb-2", PERUSER) == "false"
    warnings = run(sandbox, pod=pod).expect(0).json["warnings"]
    assert ask(sandbox, "couchdb-2", PERUSER) == "true"
    assert "couch_peruser" not in str(warnings), "nothing is left for the user to do"


def test_a_rollout_may_disable_peruser_before_the_first_run(make_sandbox):
    sandbox = form_cluster(make_sandbox(2, ini={"couch_peruser": {"enable": "false"}}))
    for pod in sandbox.pods:
        del sandbox.node(pod).dbs.local["couchdiscover"]  # the volume marker
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", PERUSER, "true")
    run(sandbox, pod="couchdb-1").expect(0, steps=[])


def test_a_run_warns_if_all_nodes_have_disabled_peruser(make_sandbox):
    sandbox = make_sandbox(2, ini={"couch_peruser": {"enable": "true"}})
    sandbox.network.skip(60)
    assert "`[couch_peruser] enable` is false" in str(run(sandbox).expect(0).json["warnings"])


def test_peruser_is_enabled_again(make_sandbox):
    """CouchDB disables it if ``_users`` does not exist 5 s after its start."""
    sandbox = make_sandbox(
        2, ini={"couch_peruser": {"enable": "true", "cluster_start_period": "600"}}
    )

    def disable():
        for pod in sandbox.pods:
            sandbox.node(pod).config.set("couch_peruser", "enable", "false")

    call_after_requests(sandbox, "/_cluster_setup", disable, times=4)
    assert run(sandbox).step_kinds.count("enable_peruser") == 2
    sandbox.intercept = None
    disable()
    assert run(sandbox).steps == [], "somebody could have disabled it on purpose"


def test_databases_that_are_asked_for(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    named = {"COUCHDISCOVER_ENSURE_DB": "b,a"}
    for command in ("plan", "run"):
        steps = run(sandbox, command, **named).json["steps"]
        assert [(step["step"], step["subjects"]) for step in steps] == [
            ("create_database", ["a"]),
            ("create_database", ["b"]),
        ]
    assert run(sandbox, "--ensure-db", "a", "--ensure-db", "b").steps == []


def test_other_names_ordinals_and_domain(make_sandbox):
    names = {"statefulset": "my-couch-db", "namespace": "data", "domain": "k8s.example.org"}
    sandbox = form_cluster(make_sandbox(3, **names, ordinals_start=9))
    assert (
        sandbox.pods
        == run(sandbox).json["expected_pods"]
        == [f"my-couch-db-{n}" for n in (9, 10, 11)]
    )
    settled(sandbox)


def test_an_option_allows_fewer_pods(make_sandbox):
    fewer = run(make_sandbox(3), "--size", "2").expect(0)
    assert fewer.json["expected_pods"] == ["couchdb-0", "couchdb-1"]


# --- what it waits for ---


def test_a_node_that_stays_down_causes_a_timeout_without_writes(make_sandbox):
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-1")
    for timeout in ("0", "10s"):
        ended = run(sandbox, "--timeout", timeout).expect(4, written=set())
        assert "couchdb-1" in ended.json["message"]
        assert "couchdb-2" not in ended.json["message"]
        assert ended.termination == ended.last_line == ended.json["message"]
        assert ended.err.count(" INFO ") < 8  # a line for each change, and not for each look
    call_after_requests(
        sandbox, "/statefulsets/couchdb", lambda: sandbox.start("couchdb-1"), times=2
    )
    assert run(sandbox).code == 0
    settled(sandbox)


def test_a_scale_down_ends_the_wait(make_sandbox):
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-2")
    call_after_requests(sandbox, "/statefulsets/couchdb", lambda: sandbox.scale(2), times=2)
    assert run(sandbox).code == 0
    settled(sandbox)


def test_a_node_with_another_cookie(simulated_sandbox):
    """It never connects, and the cluster is not finished without it."""
    sandbox = simulated_sandbox(2, pod_options={"couchdb-1": {"cookie": "another"}})
    ended = run(sandbox, "--timeout", "6s").expect(4)
    assert "couchdb-1" in ended.json["message"]
    assert ended.connections == [1, 1]
    assert ask(sandbox, "couchdb-0", "/_cluster_setup")["state"] == "cluster_enabled"


# --- credentials ---

WRONG = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": "not it"}


def test_our_own_credentials_take_priority(make_sandbox, tmp_path):
    """couchdiscover's own variables take priority over the credentials of CouchDB's container."""
    sandbox = make_sandbox(1)
    file = tmp_path / "password"
    file.write_text(PASSWORD)
    own = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD_FILE": str(file)}
    assert run(sandbox, "plan", **own).code == 3
    assert not [each for each in sandbox.api.requests if "/secrets/" in each.path]
    first = {"COUCHDB_ADMIN_USER": "admin", "COUCHDB_ADMIN_PASS": PASSWORD}
    assert run(sandbox, "plan", **WRONG, **first).code == 3


def test_a_wrong_password_locks_nobody_out(any_sandbox):
    """CouchDB locks an account after five failed logins, so two commands must stay below that."""
    sandbox = any_sandbox(2)
    for _ in range(2):
        run(sandbox, **WRONG).expect(5, reason="credentials_refused", written=set())
    assert run(sandbox).code == 0


def test_a_locked_account_is_not_asked_again(make_sandbox):
    sandbox = make_sandbox(1)
    for _ in range(3):
        run(sandbox, **WRONG)
    ended = run(sandbox).expect(5, reason="credentials_refused")
    assert len([each for each in ended.requests if each.status in (401, 403)]) == 1
