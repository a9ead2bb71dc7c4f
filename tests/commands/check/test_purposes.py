"""``check`` answers two different questions: can applications start, and can a node safely stop?

Applications should not have to wait because one node is down, but they must not start while no pod
is Ready, or while databases are hidden, because they would create those databases again.
"""

import pytest

from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.nodes import create_database_on, create_documents, put
from tests.support.setups.situations import configure

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


SERVING = ("check", "--for=serving")


def set_initializing(sandbox, *pods):
    """Lets an initContainer run in exactly these pods, so that they are not Ready."""
    for name, pod in sandbox.existing.items():
        pod.initializing = name in pods
    sandbox.publish()


def test_applications_start_while_a_node_is_down(sandbox):
    single = create_database_on(sandbox, {sandbox.nodes["couchdb-2"].name})
    sandbox.stop("couchdb-2")
    ended = run(sandbox, *SERVING, "--wait", "--timeout=30s").expect(0)
    assert ended.json["verified"] == ["2 databases through 2 nodes"]
    assert "couchdb-2" in str(ended.json["warnings"])
    assert "Not checked: whether a node may stop; couchdb-2" in ended.last_line
    assert run(sandbox, "check").code == 3
    run(sandbox, *SERVING, f"--ensure-db={single}").expect(3, f"to open {single}")


def test_applications_wait_for_the_first_installation(make_sandbox):
    sandbox = make_sandbox(3)
    run(sandbox, *SERVING, "--wait", "--timeout=5s").expect(4, "have not joined the cluster")
    ended = run(form_cluster(sandbox), *SERVING).expect(0, written=set())
    assert ended.json["warnings"] == []


def test_a_warning_that_ends_while_check_waits_is_not_in_its_result(sandbox):
    maintenance_mode = "/_node/_local/_config/couchdb/maintenance_mode"
    put(sandbox, "couchdb-1", maintenance_mode, "true")
    set_initializing(sandbox, "couchdb-2")
    assert "Pods are not Ready" in str(run(sandbox, "check").expect(3).json["warnings"])

    def recover():
        put(sandbox, "couchdb-1", maintenance_mode, "false")
        set_initializing(sandbox)

    observations_before_recovery = 5
    call_after_requests(sandbox, "/_up", recover, observations_before_recovery * len(sandbox.pods))
    assert run(sandbox, "check", "--wait").expect(0).json["warnings"] == []


def test_applications_do_not_start_on_volumes_that_need_adoption(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    sandbox.rename(namespace="restored")
    sandbox.network.skip(60)
    for words in (SERVING, ["check"]):
        ended = run(sandbox, *words).expect(6, reason="shard_maps_outdated")
        assert (ended.problems, ended.json["warnings"]) == ({"shard_maps_outdated": "error"}, [])


def test_applications_do_not_start_while_files_have_no_shard_map(make_sandbox):
    """The applications would not find the database, and would create it again."""
    sandbox = form_cluster(make_sandbox(1))
    create_documents(sandbox, "couchdb-0", "orders")
    dbs = sandbox.node("couchdb-0").volume.dbs
    dbs.purge("orders", [dbs.docs["orders"].winner.name])
    ended = run(sandbox, *SERVING).expect(3)
    assert ended.problems["files_unmapped"] == "error"


@pytest.mark.parametrize("cause", ["`config`", "`kubectl describe pod`"])
def test_clients_need_a_ready_pod(make_sandbox, cause):
    sandbox = form_cluster(make_sandbox(2))
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}})

    def take_out(pod):
        if cause == "`config`":
            configure(sandbox, [pod], "chttpd/require_valid_user", "true")
        else:
            sandbox.existing[pod].initializing = True
        sandbox.publish()

    options = "--for=healthy", "--for=serving", "--write-test"
    take_out("couchdb-1")
    for option in options:
        warnings = run(sandbox, "check", option).expect(0).json["warnings"]
        assert any(": couchdb-1." in text and cause in text for text in warnings)
    take_out("couchdb-0")
    for option in options:
        assert run(sandbox, "check", option).expect(3, cause).problems["pod_not_ready"] == "error"


@pytest.mark.parametrize("purpose", ["--for=healthy", "--for=serving"])
def test_check_waits_for_a_ready_pod(make_sandbox, purpose):
    sandbox = form_cluster(make_sandbox(2))
    set_initializing(sandbox, *sandbox.pods)
    run(sandbox, "check", purpose, "--wait", "--timeout=5s").expect(4, "not Ready")
    call_after_requests(sandbox, "/statefulsets/", lambda: set_initializing(sandbox), times=4)
    run(sandbox, "check", purpose, "--wait").expect(0)


def test_no_pod_is_ready_in_maintenance_mode(make_sandbox):
    """The message names the cause."""
    sandbox = form_cluster(make_sandbox(2))
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}})
    configure(sandbox, sandbox.pods, "couchdb/maintenance_mode", "nolb")
    run(sandbox, *SERVING).expect(3, "nolb")
    set_initializing(sandbox, *sandbox.pods)
    ended = run(sandbox, "check").expect(3, reason="maintenance_mode")
    assert ended.problems["pod_not_ready"] == "error"


def test_unknown_readiness_is_not_an_error(make_sandbox):
    """The controller has not counted the pods, and v1 Endpoints list all of them as addresses."""
    sandbox = form_cluster(make_sandbox(2))
    set_initializing(sandbox, *sandbox.pods)
    sandbox.api.forbid("list", "endpointslices")
    sandbox.api.put(sandbox.api.get("StatefulSet", "default", "couchdb") | {"status": {}})
    run(sandbox, "check").expect(0)


def test_a_move_needs_no_ready_pod(make_sandbox):
    sandbox = form_cluster(make_sandbox(4))
    set_initializing(sandbox, *sandbox.pods)
    run(sandbox, "drain", "--replicas=3").expect(0)
    run(sandbox, "scale", "--replicas=3").expect(0)
