"""Guards against losing data when a StatefulSet is scaled on real Kubernetes.

The tests scale with Helm and with ``couchdiscover scale`` while a client writes. They include
upgrades that fail and are rolled back.
"""

from tests.support.cluster.clients import writing_client
from tests.support.cluster.kubectl import statefulset_patch
from tests.support.manifests.helm import TIMED_OUT, assert_failed

FIRST = "db-couchdb-0"


def install(namespace, release):
    """Installs three nodes."""
    installed = release.install("--set=couchdiscover.rebalance=false")
    assert installed.returncode == 0, installed.stdout


def replicas(namespace):
    return int(namespace.get("statefulset", "db-couchdb")["spec"]["replicas"])


def test_up_down_and_up_with_helm(namespace, release):
    install(namespace, release)
    assert release.install().returncode == 0
    with writing_client(namespace, FIRST, "db-svc-couchdb"):
        for size in (5, 3, 5):
            release.resize(size)
            namespace.assert_data_on(FIRST, size)
            if size == 3:
                pvcs = [f"database-storage-db-couchdb-{ordinal}" for ordinal in (3, 4)]
                namespace.kubectl("delete", "pvc", *pvcs)


def test_up_down_and_up_from_outside(namespace):
    """The pods return with their old volumes."""
    namespace.create_credentials()
    assert namespace.run_job(statefulset_patch("Parallel")).succeeded
    namespace.wait_for_rollout()
    with writing_client(namespace, "couchdb-0", "couchdb-http"):
        for size in (5, 3, 5):
            result = namespace.couchdiscover("scale", f"--replicas={size}")
            assert result["exit_code"] == 0, result["message"]
            namespace.assert_data_on("couchdb-0", size)


def test_a_rollback_continues_a_drain_for_which_helm_has_not_waited(namespace, release):
    install(namespace, release)
    release.resize(4)
    with writing_client(namespace, FIRST, "db-svc-couchdb"):
        assert namespace.ask(FIRST, "/everywhere?q=8", "PUT")["ok"]
        impatient = release.upgrade("--set=couchdb.clusterSize=3", "--timeout=30s")
        assert_failed(impatient, "repeat the command with a longer --timeout")
        assert replicas(namespace) == 4

        rolled_back = release.helm("rollback", "db", "1", "--timeout=30m")
        assert rolled_back.returncode == 0, rolled_back.stdout
        namespace.assert_data_on(FIRST, 3)


def test_a_release_of_couchdb_that_would_hide_data(namespace, release):
    install(namespace, release)
    refused = release.upgrade("--set=couchdb.image.tag=3.3.3")
    assert_failed(refused, "Going back could lose all documents")
    assert ":3.3.3" not in namespace.kubectl("get", "statefulset", "db-couchdb", "--output=yaml")


def test_a_scale_up_that_fails_halfway_is_rolled_back(namespace, release):
    """The fifth pod gets no volume. The seed list of the official chart still makes it a member."""
    install(namespace, release)
    assert release.install().returncode == 0
    namespace.kubectl("create", "quota", "four", "--hard=persistentvolumeclaims=4")
    assert_failed(release.upgrade("--set=couchdb.clusterSize=5", "--timeout=60s"), TIMED_OUT)
    with writing_client(namespace, FIRST, "db-svc-couchdb"):
        rolled_back = release.helm("rollback", "db", "2", "--timeout=30m")
        assert rolled_back.returncode == 0, rolled_back.stdout
        namespace.assert_data_on(FIRST, 3)


def test_pods_that_never_started_need_no_drain(namespace, release):
    """The failed installation also makes the next try an upgrade, which must form the cluster."""
    namespace.kubectl("create", "quota", "three", "--hard=persistentvolumeclaims=3")
    values = ["--set=couchdiscover.rebalance=false"]
    assert_failed(
        release.install(*values, "--set=couchdb.clusterSize=5", "--timeout=40s"), TIMED_OUT
    )
    repaired = release.install(*values, "--timeout=10m")
    assert repaired.returncode == 0, repaired.stdout
    namespace.assert_data_on(FIRST, 3)


def test_a_rollback_and_the_pvcs(namespace, release):
    """One scale-down with data, and what happens to the PVCs."""
    installed = release.install("--set=couchdiscover.rebalance=false", "--wait")
    assert installed.returncode == 0, installed.stdout
    assert namespace.ask("db-couchdb-2", "/_users")["db_name"] == "_users"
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
    pvc = "database-storage-db-couchdb-3"
    log = namespace.kubectl("logs", "job/db-couchdiscover-before")
    assert "Restarted CouchDB on db-couchdb-3" in log
    assert f"prune` for these unused PVCs: {pvc}." in log

    onto_old_pvc = release.upgrade("--set=couchdb.clusterSize=4")
    assert_failed(onto_old_pvc, f"old volumes: {pvc}")

    namespace.kubectl("scale", "statefulset/db-couchdb", "--replicas=0")
    namespace.wait_for_no_pods("app=couchdb")
    release.resize(3)
    assert len(namespace.get("pvc")["items"]) == 4
    assert namespace.ask("db-couchdb-2", "/orders")["doc_count"] > 0

    failed = release.upgrade("--set=couchdb.clusterSize=2")  # too few nodes for three copies
    assert_failed(failed, "Cannot move")
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 3
    assert namespace.get("secret", "db-couchdb")["data"] == secret
