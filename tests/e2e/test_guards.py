"""Ordinary commands must not destroy data, and the chart must not leak a secret."""

import base64
import json
from contextlib import suppress

import pytest

from tests.support.manifests.helm import CLUSTER_CHART, ClusterRelease, to_install
from tests.support.waiting import wait_until

UPGRADES = "docs/how-to/upgrades.md"
REPAIR = "kubectl patch statefulset db-couchdb"
FIRST, LAST = "db-couchdb-0", "db-couchdb-2"
PODS = "--selector=couchdiscover/statefulset=db-couchdb"


def install(namespace, cluster, *values):
    cluster.succeed(*cluster.installation(*values))
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/first", "PUT", {})["ok"]


def uids(namespace):
    pods = (pod["metadata"] for pod in namespace.get("pods", PODS)["items"])
    return {pod["name"]: pod["uid"] for pod in pods}


def refused_upgrade(cluster):
    chart = str(to_install(CLUSTER_CHART))
    ended = cluster.helm("upgrade", "db", chart, "--reuse-values", "--set=config.log.level=notice")
    assert ended.returncode != 0
    return ended.stdout


def wait_for_log(namespace, pod, container, text):
    def has_text():
        with suppress(AssertionError):  # until the container has started
            return text in namespace.kubectl("logs", pod, f"--container={container}")
        return False

    wait_until(has_text, 300, pause=2)


def test_an_upgrade_is_refused_while_pvcs_are_being_deleted(namespace, cluster):
    install(namespace, cluster)
    before = uids(namespace)
    namespace.kubectl("delete", "pvc", "--all", "--wait=false")
    namespace.kubectl("create", "job", "--from=cronjob/db-couchdiscover", "by-hand")
    job = namespace.wait_for_job("by-hand")
    assert (job.codes, "#rescue-deleted-pvcs" in job.message) == ([3], True)
    assert cluster.helm("test", "db").returncode != 0
    assert "#rescue-deleted-pvcs" in namespace.kubectl("logs", "db-couchdiscover-test")
    assert "#rescue-deleted-pvcs" in refused_upgrade(cluster)
    assert uids(namespace) == before


def test_only_the_database_whose_only_copy_is_lost_is_named(namespace, cluster):
    install(namespace, cluster)
    assert namespace.ask(FIRST, "/single?n=1&q=6", "PUT")["ok"]
    namespace.ask(FIRST, "/single/_bulk_docs", "POST", {"docs": [{}] * 60})
    namespace.kubectl("delete", "pvc", f"data-{LAST}", "--wait=false")
    namespace.replace(LAST)
    assert namespace.count_own_documents(LAST, "orders") == 1
    assert cluster.helm("test", "db").returncode != 0
    log = namespace.kubectl("logs", "db-couchdiscover-test")
    assert log.partition("were lost with their volumes: ")[2].startswith("single.")
    assert namespace.ask(LAST, "/orders/second", "PUT", {})["ok"]
    assert namespace.ask(FIRST, "/single", "DELETE")["ok"]
    cluster.succeed("test", "db")


@pytest.mark.runs(UPGRADES, REPAIR)
def test_a_rollout_stops_no_pod_while_another_is_down(namespace, cluster, reader):
    install(namespace, cluster, "couchdiscover.timeout=20s")
    before = uids(namespace)
    namespace.ask(FIRST, "/_node/_local/_config/couchdb/maintenance_mode", "PUT", "true")
    namespace.kubectl("wait", "--for=condition=Ready=false", f"pod/{FIRST}", "--timeout=2m")
    assert f"would stop another one: {FIRST}" in refused_upgrade(cluster)
    assert uids(namespace) == before

    (reader.clone / "repair.yaml").write_text("config: {log: {level: notice}}")
    reader.follow(UPGRADES, REPAIR, POD=FIRST, PODS="3", NEW_IMAGE=cluster.couchdb_image)
    pods = sorted(namespace.get("pods", PODS)["items"], key=lambda pod: pod["status"]["startTime"])
    assert [pod["metadata"]["name"] for pod in pods] == [FIRST, LAST, "db-couchdb-1"]
    assert namespace.ask(LAST, "/orders/first")["_id"] == "first"


def test_pods_that_have_lost_all_volumes_form_no_empty_cluster(namespace, cluster):
    install(namespace, cluster)
    secret = namespace.get("secret", "db-couchdb")["data"]
    del secret["COUCHDB_USER"]
    namespace.ask(FIRST, "/_node/_local/_config/_reload", "POST", {})
    logs = namespace.kubectl("logs", PODS, "--all-containers", "--tail=-1")
    assert [key for key in secret if base64.b64decode(secret[key]).decode() in logs] == []
    namespace.ask(LAST, "/_node/_local/_config/chttpd_auth/secret", "PUT", "a-rotated-secret")
    assert "a-rotated-secret" not in namespace.kubectl("logs", LAST, "--container=couchdb")

    cluster.upgrade("labels.changed=yes")  # an upgrade keeps the record
    namespace.kubectl("delete", "pvc", "--all", "--wait=false")
    namespace.kubectl("delete", "pods", PODS)
    wait_for_log(namespace, FIRST, "couchdiscover", "there should be a cluster")
    assert not namespace.get("statefulset", "db-couchdb")["status"].get("readyReplicas")

    cluster.succeed("uninstall", "db")
    namespace.kubectl("wait", "--for=delete", "pods", PODS, "--timeout=5m")
    install(namespace, cluster)


def test_a_pod_does_not_start_an_old_release_on_a_newer_volume(namespace, cluster):
    """The cluster has only one image of CouchDB, so a folder makes it look like 3.3."""
    install(namespace, cluster, "replicas=1")
    if namespace.ask(FIRST, "/")["version"].startswith("3.3"):
        pytest.skip("needs CouchDB 3.5, because 3.3 writes no files that an older release empties")
    mount = {"name": "old", "mountPath": "/opt/couchdb/lib/couch-3.3.3"}
    containers = [{"name": "copy-config", "volumeMounts": [mount]}]
    pod = {"volumes": [{"name": "old", "emptyDir": {}}], "initContainers": containers}
    patch = json.dumps({"spec": {"template": {"spec": pod}}})
    namespace.kubectl("patch", "statefulset", "db-couchdb", f"--patch={patch}")
    wait_for_log(namespace, FIRST, "copy-config", "CouchDB 3.3 would empty the files")
    statuses = namespace.get("pod", FIRST)["status"]["initContainerStatuses"]
    assert "waiting" in next(each for each in statuses if each["name"] == "couchdb")["state"]


def test_a_copy_of_the_volumes_and_the_secret_does_not_reach_the_original(
    namespace, other_namespace, cluster
):
    values = "replicas=1", "networkPolicy.enabled=false"
    install(namespace, cluster, *values)
    secret = namespace.get("secret", "db-couchdb") | {"metadata": {"name": "db-couchdb"}}
    other_namespace.kubectl("create", "--filename=-", text=json.dumps(secret))
    copy = ClusterRelease(other_namespace.name, cluster.image, cluster.couchdb_image)
    copy.succeed(*copy.installation(*values))
    pack = "cd /opt/couchdb/data && tar c $(ls -A) | base64 -w0"
    unpack = "cd /opt/couchdb/data && rm -rf ./* && base64 -d | tar x -m"
    command = "exec", "--stdin", FIRST, "--container=couchdb", "--", "bash", "-c", unpack
    other_namespace.kubectl(*command, text=namespace.bash(FIRST, pack))
    other_namespace.kubectl("delete", "pod", FIRST)

    def members():
        with suppress(AssertionError, ValueError):  # until CouchDB has started
            return dict(other_namespace.ask(FIRST, "/_membership"))
        return {}

    (original,) = namespace.ask(FIRST, "/_membership")["cluster_nodes"]
    wait_until(lambda: original in members().get("cluster_nodes", ()), 180, pause=2)
    other_namespace.bash(FIRST, "sleep 10")  # CouchDB connects to its members at once
    assert original not in members()["all_nodes"]
    other_namespace.ask(FIRST, "/orders", "DELETE")
    assert namespace.ask(FIRST, "/_membership")["all_nodes"] == [original]
    assert namespace.ask(FIRST, "/orders/first")["_id"] == "first"
