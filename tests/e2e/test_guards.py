"""What an operator does by the pages, also with ``--no-hooks``, gets past no guard of the chart."""

import json
import re

import pytest

from tests.support.manifests.helm import CLUSTER_CHART, assert_failed, to_install

VOLUMES = "docs/how-to/volumes.md"
HELM = "docs/how-to/helm.md"
RECREATE = "pvc="
TELL_HELM = "helm upgrade"
LAST_LOG = "job="
LIST = "couchdiscover volume list"
START = "kubectl scale"

PODS = [f"db-couchdb-{ordinal}" for ordinal in range(2)]
UPGRADE = "upgrade", "db", str(to_install(CLUSTER_CHART)), "--reuse-values"
STATEFULSET = "statefulset/db-couchdb"


def test_a_shortened_password_is_refused_and_a_read_only_root_is_not(namespace, cluster, client):
    literals = "--from-literal=COUCHDB_USER=admin", "--from-literal=COUCHDB_PASSWORD=plum ;tree"
    namespace.kubectl("create", "secret", "generic", "mine", *literals)
    values = "existingSecret=mine", "secretKeys.sessionSecret=", "secretKeys.erlangCookie="
    assert_failed(cluster.helm(*cluster.installation(*values)), "semicolon")
    assert namespace.get("statefulsets")["items"] == []
    cluster.succeed("uninstall", "db")

    read_only = "containerSecurityContext.readOnlyRootFilesystem=true"
    cluster.succeed(*cluster.installation("replicas=2", read_only))
    client.start()
    assert "Read-only" in namespace.bash(PODS[0], "touch /opt/couchdb/file 2>&1 || true")
    namespace.kill_couchdb(PODS[1])
    cluster.succeed("test", "db")


@pytest.mark.runs(HELM, LAST_LOG)
def test_the_log_of_a_hook_is_that_of_its_last_attempt(namespace, cluster, reader):
    script = "echo $HOSTNAME; exit 1"
    container = {"name": "a", "image": cluster.couchdb_image, "command": ["bash", "-c", script]}
    model = namespace.get("job", "db-couchdiscover-secrets")["spec"]["template"]["spec"]
    container["securityContext"] = model["containers"][0]["securityContext"] | {"runAsUser": 5984}
    pod = {"containers": [container], "securityContext": model["securityContext"]}
    spec = {"backoffLimit": 1, "template": {"spec": pod | {"restartPolicy": "Never"}}}
    metadata = {"name": "db-couchdiscover-before"}
    namespace.kubectl("delete", "job", metadata["name"], "--ignore-not-found")
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}
    namespace.kubectl("create", "--filename=-", text=json.dumps(job))
    namespace.kubectl("wait", "--for=condition=Failed", f"job/{metadata['name']}", "--timeout=3m")
    pods = namespace.get("pods", f"--selector=job-name={metadata['name']}")["items"]
    first, last = sorted((pod["metadata"] for pod in pods), key=lambda m: m["creationTimestamp"])
    output = reader.follow(HELM, LAST_LOG)
    assert (first["name"] in output, last["name"] in output) == (False, True)


@pytest.mark.runs(VOLUMES, RECREATE, TELL_HELM)
def test_larger_volumes_restart_no_pod_after_a_rollout_restart(namespace, cluster, reader, client):
    client.expect_outage()  # with two pods, a restart leaves no majority
    namespace.kubectl("rollout", "restart", STATEFULSET)
    namespace.wait_for_rollout(STATEFULSET)
    uids, pvc = namespace.uids(*PODS), namespace.get("pvc", f"data-{PODS[0]}")
    variables = {"CLASS": pvc["spec"]["storageClassName"], "SIZE": "12Gi", "PODS": "2"}
    reader.fail(VOLUMES, RECREATE, **variables | {"CLASS": "misspelled"})
    reader.follow(VOLUMES, RECREATE, TELL_HELM, **variables, COUCHDB_IMAGE=cluster.couchdb_image)
    cluster.succeed(*UPGRADE, "--wait")
    namespace.wait_for_rollout(STATEFULSET)
    assert namespace.uids(*PODS) == uids
    assert "12Gi" in str(namespace.get(STATEFULSET)["spec"]["volumeClaimTemplates"])
    # Helm 4 would report a conflict if the copy had taken this field from it.
    cluster.succeed(*UPGRADE, "--wait", "--set=resources.limits.memory=900Mi")


@pytest.mark.runs(VOLUMES, LIST, START)
def test_deleted_pvcs_stop_an_upgrade_without_hooks(namespace, cluster, reader, client):
    uids = namespace.uids(*PODS)
    namespace.kubectl("delete", "pvc", "--all", "--wait=false")
    refused = cluster.helm(*UPGRADE, "--no-hooks", "--set=config.log.level=notice")
    assert_failed(refused, "#rescue-deleted-pvcs")
    assert namespace.uids(*PODS) == uids

    client.expect_outage()
    (rescue,) = re.findall(r"To rescue their volumes, run `(.*)`", reader.follow(VOLUMES, LIST))
    reader.paste(rescue)
    reader.follow(VOLUMES, START, PODS="2")
    cluster.succeed(*UPGRADE, "--no-hooks", "--set=replicas=2")
