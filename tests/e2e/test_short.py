"""The short selection that CI runs on every change: each way to run couchdiscover, with scaling.

``test_examples.py`` has the long tests.
"""

import pytest

from tests.support.clients import reaches, writing_client
from tests.support.helm import ClusterRelease, Release, assert_failed
from tests.support.kubectl import Namespace, json_output, patch, statefulset_patch


def assert_one_cluster(namespace: Namespace, size: int) -> None:
    """Asserts that a document which is written through the last node can be read through all."""
    namespace.assert_ready(size)
    *others, last = namespace.pods()
    database = f"/of-{size}-nodes"
    assert namespace.ask(last, database, "PUT")["ok"]
    revision = namespace.ask(last, f"{database}/first", "PUT", {"through": last})["rev"]
    for pod in others:
        assert namespace.ask(pod, f"{database}/first")["_rev"] == revision
    assert namespace.restarts() == {}


def test_the_job(namespace: Namespace) -> None:
    """As in the README: one ``kubectl apply`` creates credentials, pods and the Job."""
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


def test_from_outside_the_cluster(namespace: Namespace) -> None:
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


def test_the_chart(namespace: Namespace, cluster: ClusterRelease, strict: str) -> None:
    """In a strict namespace: up and down with data, a second installation, and a kill."""
    first, pods = "db-couchdb-0", [f"db-couchdb-{ordinal}" for ordinal in range(3)]
    values = [strict, "couchdiscover.rebalance=false", "config.chttpd.require_valid_user=true"]
    cluster.succeed(*cluster.installation(*values, "databases={shop}"))
    assert namespace.ask("db-couchdb-2", "/shop")["doc_count"] == 0
    assert "Verified" in cluster.succeed("test", "db", "--logs")
    secret, uids = namespace.get("secret", "db-couchdb")["data"], namespace.uids(*pods)
    uuid = namespace.ask(first, "/")["uuid"]

    with writing_client(namespace, first, "db-couchdb", ["early"]):
        cluster.upgrade("replicas=4")
        # Not even the client may reach the Erlang ports. So the policies are enforced.
        reached = [reaches(namespace, first, port) for port in (5984, 4369)]
        assert reached == [True, False]
    assert namespace.ask(first, "/everywhere?q=4", "PUT")["ok"]
    with writing_client(namespace, first, "db-couchdb") as statuses:
        cluster.upgrade("replicas=3")
    assert "refused" not in statuses
    namespace.assert_data_on(first, 3)
    assert (namespace.uids(*pods), namespace.restarts()) == (uids, {})
    log = namespace.kubectl("logs", "job/db-couchdiscover-before")
    assert "Restarted CouchDB on db-couchdb-3" in log
    last_line = namespace.wait_for_job("db-couchdiscover-before").message
    assert "delete these unused PVCs: data-db-couchdb-3." in last_line
    documents = namespace.ask(first, "/orders")["doc_count"]

    cluster.succeed("uninstall", "db")
    namespace.wait_for_no_pods()
    refused = cluster.helm(*cluster.installation(*values))
    assert_failed(refused, "Use 4 replicas first, or delete the PVCs")
    assert namespace.pods() == []
    namespace.kubectl("delete", "pvc", "data-db-couchdb-3")
    cluster.succeed(*cluster.installation(*values))
    assert namespace.ask("db-couchdb-2", "/orders")["doc_count"] >= documents > 0
    assert namespace.get("secret", "db-couchdb")["data"] == secret
    assert namespace.ask(first, "/")["uuid"] == uuid
    namespace.kill_couchdb("db-couchdb-1")
    namespace.assert_sessions_work(*pods)


def test_a_parent_chart(namespace: Namespace, release: Release) -> None:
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
def test_pods_that_join_by_themselves(namespace: Namespace, example: str) -> None:
    namespace.create_credentials()
    namespace.apply(example, statefulset_patch("Parallel"))
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 3)

    result = namespace.couchdiscover("scale", "--replicas=4", "--no-rebalance")
    assert result["exit_code"] == 0, result["message"]
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 4)


def test_the_image_contains_nothing_of_the_demo(namespace: Namespace) -> None:
    script = (
        "import json; from importlib.util import find_spec; "
        "names = ['couchdiscover.cli', 'couchdiscover_sandbox', 'rattler']; "
        "print(json.dumps({'found': [name for name in names if find_spec(name)]}))"
    )
    container = "/spec/template/spec/containers/0"
    listing = patch("Job", ("replace", f"{container}/args", ["-c", script]))
    namespace.apply("credentials", listing)  # this Job runs Python in the image
    assert namespace.wait_for_job("couchdb-credentials").result == {"found": ["couchdiscover.cli"]}
