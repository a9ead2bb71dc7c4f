"""The short selection that CI runs on every change: each way to run couchdiscover, with scaling.

``test_examples.py`` has the long tests.
"""

import pytest

from tests.support.clients import writing_client
from tests.support.helm import Release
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
    assert (first.succeeded, first.codes) == (True, [0]), first.message
    namespace.wait_for_rollout()
    assert_one_cluster(namespace, 3)

    namespace.kubectl("scale", "statefulset/couchdb", "--replicas=4")
    larger = namespace.run_job_again()
    assert (larger.succeeded, larger.codes) == (True, [0]), larger.message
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
        "check --write-test",
        "adopt",
        "scale --replicas=4 --no-rebalance",
    ):
        result = namespace.couchdiscover(*words.split())
        assert result["exit_code"] == 0, result["message"]
    namespace.assert_ready(4)

    result = namespace.couchdiscover("scale", "--replicas=3")
    assert "unused claims: data-couchdb-3." in result["message"]
    assert_one_cluster(namespace, 3)


def test_the_chart(namespace: Namespace, release: Release) -> None:
    """One scale-down with data, and what happens to the claims. ``test_scaling.py`` has more."""
    installed = release.install("--set=couchdiscover.rebalance=false", "--wait")
    assert installed.returncode == 0, installed.stdout
    assert namespace.ask("db-couchdb-2", "/_users/_design/_auth")["_rev"]
    secret = namespace.get("secret", "db-couchdb")["data"]

    release.resize(4)
    assert len(namespace.ask("db-couchdb-3", "/_membership")["all_nodes"]) == 4
    refused = namespace.couchdiscover("scale", "--statefulset=db-couchdb", "--replicas=3")
    assert (refused["exit_code"], refused["message"].split()[0]) == (2, "Helm")

    assert namespace.ask("db-couchdb-0", "/everywhere?q=4", "PUT")["ok"]
    with writing_client(namespace, "db-couchdb-0", "db-svc-couchdb"):
        rolled_back = release.helm("rollback", "db", "1", "--timeout=20m")
        assert rolled_back.returncode == 0, rolled_back.stdout
    assert len(namespace.ask("db-couchdb-0", "/_membership")["cluster_nodes"]) == 3
    claim = "database-storage-db-couchdb-3"
    log = namespace.kubectl("logs", "job/db-couchdiscover-before")
    assert "Restarted CouchDB on db-couchdb-3" in log
    assert f"delete these unused claims: {claim}." in log.splitlines()[-1]

    onto_old_claim = release.upgrade("--set=couchdb.clusterSize=4")
    assert onto_old_claim.returncode != 0
    assert f"old volumes: {claim}" in onto_old_claim.stdout

    namespace.kubectl("scale", "statefulset/db-couchdb", "--replicas=0")
    namespace.kubectl("wait", "--for=delete", "pod", "--selector=app=couchdb", "--timeout=120s")
    release.resize(3)
    assert len(namespace.get("pvc")["items"]) == 4
    assert namespace.ask("db-couchdb-2", "/orders")["doc_count"] > 0

    failed = release.upgrade("--set=couchdb.clusterSize=2")  # too few nodes for three copies
    assert failed.returncode != 0
    assert "Cannot move" in failed.stdout
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 3
    assert namespace.get("secret", "db-couchdb")["data"] == secret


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
        "names = ['couchdiscover.cli', 'couchdiscover.sandbox', 'rattler']; "
        "print(json.dumps({'found': [name for name in names if find_spec(name)]}))"
    )
    container = "/spec/template/spec/containers/0"
    listing = patch("Job", ("replace", f"{container}/args", [script]))
    namespace.apply("credentials", listing)  # this Job runs Python in the image
    assert namespace.wait_for_job("couchdb-credentials").result == {"found": ["couchdiscover.cli"]}
