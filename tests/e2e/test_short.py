"""Checks that each way to run couchdiscover works on real Kubernetes, including scaling.

``.ci/run`` runs the tests for the ways that the README shows. The long tests are in
``test_examples.py``.
"""

import pytest

from tests.support.cluster.clients import reaches, writing_client
from tests.support.cluster.kubectl import json_output, patch, statefulset_patch
from tests.support.manifests.helm import assert_failed

FIRST = "db-couchdb-0"
CHART_PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]


def assert_one_cluster(namespace, size):
    """Asserts that a document which is written through the last node can be read through all."""
    namespace.assert_ready(size)
    *others, last = namespace.pods()
    database = f"/of-{size}-nodes"
    assert namespace.ask(last, database, "PUT")["ok"]
    revision = namespace.ask(last, f"{database}/first", "PUT", {"through": last})["rev"]
    for pod in others:
        assert namespace.ask(pod, f"{database}/first")["_rev"] == revision
    assert namespace.restarts() == {}


def test_the_job(namespace):
    """As in the guide: one ``kubectl apply`` creates credentials, pods and the Job."""
    first = namespace.run_job(statefulset_patch("Parallel"))
    first.expect(0)
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 3)

    namespace.kubectl("scale", "statefulset/couchdb", "--replicas=4")
    larger = namespace.run_job_again()
    larger.expect(0)
    assert "add_node couchdb-3" in larger.steps
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 4)

    assert namespace.run_job_again().steps == []
    namespace.apply("job", json_output("couchdiscover"), statefulset_patch("Parallel", 4))


def test_from_outside_the_cluster(namespace):
    """Without the Job. The new pod gets no data, so it needs no drain."""
    namespace.create_credentials()
    namespace.apply(
        "job",
        statefulset_patch("Parallel"),
        patch("Job", ("add", "/spec/suspend", True), name="couchdiscover"),
    )
    for words in (
        "run",
        "plan",
        "check --wait --write-test",
        "adopt",
        "scale --replicas=4 --no-rebalance",
    ):
        result = namespace.couchdiscover(*words.split())
        assert result["exit_code"] == 0, result["message"]
    namespace.assert_ready(4)

    result = namespace.couchdiscover("scale", "--replicas=3")
    assert "unused PVCs: data-couchdb-3." in result["message"]
    assert_one_cluster(namespace, 3)


def test_the_chart(namespace, cluster, strict):
    """The life of one release in a strict namespace. Each step needs the cluster that the step
    before has left, and an installation takes minutes. So the steps are not separate tests."""
    values = [strict, "couchdiscover.rebalance=false", "config.chttpd.require_valid_user=true"]
    install_with_a_database(namespace, cluster, values)
    identity, uids = secret_and_uuid(namespace), namespace.uids(*CHART_PODS)

    scale_up_behind_network_policies(namespace, cluster)
    scale_down_while_a_client_writes(namespace, cluster)
    assert (namespace.uids(*CHART_PODS), namespace.restarts()) == (uids, {})
    assert_the_hook_reports_the_drain(namespace)

    install_again_on_the_old_volumes(namespace, cluster, values)
    assert secret_and_uuid(namespace) == identity

    namespace.kill_couchdb("db-couchdb-1")
    namespace.assert_sessions_work(*CHART_PODS)


def secret_and_uuid(namespace):
    return namespace.get("secret", "db-couchdb")["data"], namespace.ask(FIRST, "/")["uuid"]


def install_with_a_database(namespace, cluster, values):
    cluster.succeed(*cluster.installation(*values, "databases={shop}", "--wait-for-jobs"))
    assert namespace.ask("db-couchdb-2", "/shop")["doc_count"] == 0
    assert "Verified" in cluster.succeed("test", "db", "--logs")


def scale_up_behind_network_policies(namespace, cluster):
    with writing_client(namespace, FIRST, "db-couchdb", ["early"]):
        cluster.upgrade("replicas=4")
        # Not even the client may reach the Erlang ports. So the policies are enforced.
        assert reaches(namespace, FIRST, 5984)
        assert not reaches(namespace, FIRST, 4369)


def scale_down_while_a_client_writes(namespace, cluster):
    assert namespace.ask(FIRST, "/everywhere?q=4", "PUT")["ok"]
    with writing_client(namespace, FIRST, "db-couchdb") as statuses:
        cluster.upgrade("replicas=3")
    assert "refused" not in statuses
    namespace.assert_data_on(FIRST, 3)


def assert_the_hook_reports_the_drain(namespace):
    log = namespace.kubectl("logs", "job/db-couchdiscover-before")
    assert "Restarted CouchDB on db-couchdb-3" in log
    last_line = namespace.wait_for_job("db-couchdiscover-before").message
    assert "prune` for these unused PVCs: data-db-couchdb-3." in last_line


def install_again_on_the_old_volumes(namespace, cluster, values):
    """The chart refuses this until the PVC of the removed pod is deleted."""
    documents = namespace.ask(FIRST, "/orders")["doc_count"]
    cluster.succeed("uninstall", "db")
    namespace.wait_for_no_pods()
    refused = cluster.helm(*cluster.installation(*values))
    assert_failed(refused, "Use 4 replicas first. Then scale down")
    assert namespace.pods() == []
    namespace.kubectl("delete", "pvc", "data-db-couchdb-3")
    cluster.succeed(*cluster.installation(*values))
    assert namespace.ask("db-couchdb-2", "/orders")["doc_count"] >= documents > 0


def test_a_parent_chart(namespace, release):
    """``test_scaling.py`` also moves data with it."""
    installed = release.install("--set=couchdiscover.rebalance=false", "--wait")
    assert installed.returncode == 0, installed.stdout
    assert len(namespace.ask("db-couchdb-2", "/_membership")["all_nodes"]) == 3
    plan = namespace.couchdiscover("scale", "--statefulset=db-couchdb", "--replicas=4", "--dry-run")
    assert "--phase before --replicas 4`, change the number with `helm upgrade`" in plan["message"]

    failed = release.upgrade("--set=couchdb.clusterSize=2")  # too few nodes for three copies
    assert_failed(failed, "Cannot move")
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 3


@pytest.mark.parametrize("example", ["initcontainer", "poststart"])
def test_pods_that_join_by_themselves(namespace, example):
    namespace.create_credentials()
    namespace.apply(example, statefulset_patch("Parallel"))
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 3)

    result = namespace.couchdiscover("scale", "--replicas=4", "--no-rebalance")
    assert result["exit_code"] == 0, result["message"]
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 4)


def test_the_image_contains_nothing_of_the_demo(namespace):
    script = (
        "import json; from importlib.util import find_spec; "
        "names = ['couchdiscover.cli', 'couchdiscover_sandbox', 'rattler']; "
        "print(json.dumps({'found': [name for name in names if find_spec(name)]}))"
    )
    container = "/spec/template/spec/containers/0"
    listing = patch("Job", ("replace", f"{container}/args", ["-c", script]))
    namespace.apply("credentials", listing)  # this Job runs Python in the image
    assert namespace.wait_for_job("couchdb-credentials").result == {"found": ["couchdiscover.cli"]}
