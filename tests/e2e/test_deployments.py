"""Guards against a chart that works alone, but not with what real deployments have around it.

That is an application in the same release, clients outside Kubernetes, a Secret that only a pod
creates, or the wish for a single copy.
"""

import json
import socket
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from tests.e2e.cluster.programs import HELM_3
from tests.support.manifests.deployments import (
    HELM_GUIDE,
    SCALING_GUIDE,
    parent_chart,
    values_file,
    values_on,
)
from tests.support.manifests.helm import (
    CLUSTER_CHART,
    assert_failed,
    options_for,
    to_install,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)

FIRST, *_ = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
ALIASES = ("orders", "users")

WAIT_FOR_DATABASES = """
for name in orders users; do
  until { exec 3<>"/dev/tcp/db-$name-couchdb/5984" &&
    printf 'GET /%s HTTP/1.0\\r\\n\\r\\n' "$name" >&3 && grep -q '^HTTP/1.. 401' <&3; }
  do sleep 1; done
done
"""
"""Without a password, CouchDB responds with 401 if the database exists, and otherwise with 404."""


def application(image):
    """Returns a Deployment that becomes Ready only when the databases of both aliases exist."""
    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    container = {"image": image, "securityContext": restricted}
    user = {"runAsNonRoot": True, "runAsUser": 5984, "seccompProfile": {"type": "RuntimeDefault"}}
    pod = {
        "securityContext": user,
        "terminationGracePeriodSeconds": 1,
        "initContainers": [
            container | {"name": "wait", "command": ["bash", "-c", WAIT_FOR_DATABASES]}
        ],
        "containers": [container | {"name": "shop", "command": ["sleep", "infinity"]}],
    }
    labels = {"app": "shop"}
    template = {"metadata": {"labels": labels}, "spec": pod}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "shop"},
        "spec": spec,
    }


def test_an_application_that_waits_for_the_databases_of_two_aliases(namespace, cluster, tmp_path):
    chart = parent_chart(tmp_path, *ALIASES)
    (chart / "templates" / "shop.yaml").write_text(json.dumps(application(cluster.couchdb_image)))
    own = [*cluster.values, "replicas=1", "networkPolicy.egress.enabled=true"]
    values = [f"{alias}.{value}" for alias in ALIASES for value in (*own, f"databases={{{alias}}}")]
    cluster.succeed("install", "db", str(chart), "--wait", "--timeout=10m", *options_for(values))
    assert namespace.get("deployment", "shop")["status"]["readyReplicas"] == 1
    for alias in ALIASES:
        databases = namespace.ask(f"db-{alias}-couchdb-0", "/_all_dbs")
        assert databases == ["_replicator", "_users", alias]
    assert cluster.succeed("test", "db", "--logs").count("The write test passed") == len(ALIASES)


def test_a_new_database_comes_without_hooks_and_after_an_error(namespace, cluster):
    """Without its Secret, the Job fails. Had it given up, Helm 4 would fail in each upgrade."""
    chart = str(to_install(CLUSTER_CHART))
    cluster.succeed(*cluster.installation("replicas=1,databases={orders}", "--wait-for-jobs"))
    uids, password = namespace.uids(FIRST), namespace.get("secret", "db-couchdb")["data"]

    def set_secret(data):
        namespace.kubectl("patch", "secret", "db-couchdb", "--patch", json.dumps({"data": data}))

    def job_has_restarted():
        pods = namespace.get("pods", "--selector=batch.kubernetes.io/job-name")["items"]
        statuses = (status for pod in pods for status in pod["status"].get("containerStatuses", []))
        return any(status["restartCount"] for status in statuses)

    upgrade = ["upgrade", "db", chart, "--reuse-values", "--no-hooks", "--wait"]
    set_secret({"COUCHDB_PASSWORD": ""})
    cluster.succeed(*upgrade, "--set=databases={orders,invoices}")
    wait_until(job_has_restarted, 180, pause=1)
    set_secret(password)
    cluster.succeed(*upgrade, "--wait-for-jobs")
    assert namespace.ask(FIRST, "/invoices")["doc_count"] == 0

    assert namespace.ask(FIRST, "/invoices/first", "PUT", {})["ok"]
    cluster.succeed("rollback", "db", "1", "--no-hooks", "--wait", "--wait-for-jobs")
    assert namespace.ask(FIRST, "/invoices")["doc_count"] == 1
    assert namespace.uids(FIRST) == uids


def test_a_secret_that_only_a_pod_creates(namespace, cluster, tmp_path):
    """The test plays the CSI driver: it creates the Secret once the pod has mounted the volume."""
    cluster = replace(cluster, version=HELM_3)  # the other tests use Helm 4
    values = values_on(HELM_GUIDE, "secretProviderClass")
    values["extraVolumes"] = [{"name": "secrets-store", "emptyDir": {}}]
    options = [values_file(tmp_path, values), "replicas=1,databases={orders}", "--wait-for-jobs"]

    def pod_lacks_secret():
        pods = namespace.kubectl("get", "pod", FIRST, "--ignore-not-found", "--output=yaml")
        return 'secret "my-secret" not found' in pods or installation.done()

    with ThreadPoolExecutor(1) as pool:
        installation = pool.submit(cluster.succeed, *cluster.installation(*options))
        wait_until(pod_lacks_secret, 300, pause=1)
        keys = ("COUCHDB_USER", "COUCHDB_PASSWORD", "COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE")
        namespace.create_secret("my-secret", *keys)
        installation.result()
    assert namespace.ask(FIRST, "/orders")["doc_count"] == 0
    annotations = namespace.get("serviceaccount", "db-couchdb")["metadata"]["annotations"]
    assert annotations.items() >= values["serviceAccount"]["annotations"].items()


def responds(address, port):
    try:
        with socket.create_connection((address, port), timeout=3) as connection:
            connection.sendall(b"GET /_up HTTP/1.0\r\n\r\n")
            return b" 200 " in connection.recv(100)
    except OSError:
        return False


def test_a_node_port_admits_clients_by_their_addresses(namespace, cluster, tmp_path):
    """This machine is the client, so it must be able to reach the Kubernetes nodes."""
    nodes = namespace.get("nodes")["items"]
    addresses = {node["status"]["addresses"][0]["address"] for node in nodes}
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((max(addresses), 1))  # sends nothing, but chooses the source address
        client = probe.getsockname()[0]
    values = values_on(HELM_GUIDE, "nodePort")
    port = values["service"]["nodePort"]
    admit_client = f"networkPolicy.clients[1].ipBlock.cidr={client}/32"

    def change(*changes):
        options = [values_file(tmp_path, values), "replicas=1", *changes]
        cluster.succeed(*cluster.installation(*options))

    change(admit_client)
    with_pod = namespace.get("pod", FIRST)["status"]["hostIP"]
    without_pod = max(addresses - {with_pod, client})
    wait_until(lambda: responds(with_pod, port), 60, pause=1)
    assert not responds(without_pod, port)

    change("--no-hooks")  # the page's ipBlock does not contain the client
    wait_until(lambda: not responds(with_pod, port), 60, pause=1)

    # By default, a forwarded request has the Kubernetes node's address instead of the client's.
    default = "service.externalTrafficPolicy=Cluster"
    change("--no-hooks", default, "networkPolicy.clients[1].ipBlock.cidr=0.0.0.0/0")
    wait_until(lambda: responds(without_pod, port), 60, pause=1)
    change("--no-hooks", default, admit_client)
    wait_until(lambda: not responds(without_pod, port), 60, pause=1)


def test_three_nodes_keep_one_copy(namespace, cluster, tmp_path):
    """Two nodes grow to three, so that the join hook really moves data."""
    values = values_file(tmp_path, values_on(SCALING_GUIDE, "COUCHDISCOVER_ALLOW_ONE_COPY"))
    cluster.succeed(
        *cluster.installation(values, "replicas=2,databases={users}", "--wait-for-jobs")
    )
    documents = [{"_id": f"order{number}"} for number in range(60)]
    assert namespace.ask(FIRST, "/orders?q=6", "PUT")["ok"]
    namespace.ask(FIRST, "/orders/_bulk_docs", "POST", {"docs": documents})

    cluster.upgrade("replicas=3")
    namespace.assert_data_on(FIRST, 3)
    for database in ("_replicator", "_users", "orders", "users"):
        shards = namespace.ask(FIRST, f"/{database}/_shards")["shards"]
        assert {len(names) for names in shards.values()} == {1}, database
    for pod in PODS:
        assert len(namespace.ask(pod, "/orders/_all_docs")["rows"]) == len(documents)
    cluster.succeed("test", "db")


def test_two_nodes_become_one_in_two_upgrades(namespace, cluster, tmp_path):
    """Follows docs/how-to/moving-data.md#fewer-nodes-than-copies."""
    cluster.succeed(*cluster.installation("replicas=2"))
    documents = [{"_id": f"order{number}"} for number in range(60)]
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    namespace.ask(PODS[1], "/orders/_bulk_docs", "POST", {"docs": documents})
    upgrade = "upgrade", "db", str(to_install(CLUSTER_CHART)), "--reuse-values", "--timeout=30m"

    uids = namespace.uids(*PODS[:2])
    assert_failed(cluster.helm(*upgrade, "--set=replicas=1"), r"\[cluster\] n")
    assert namespace.uids(*PODS[:2]) == uids

    values = values_file(tmp_path, values_on(SCALING_GUIDE, "COUCHDISCOVER_ALLOW_ONE_COPY"))
    cluster.succeed(*upgrade, "--wait", values)
    cluster.upgrade("replicas=1")
    namespace.assert_data_on(FIRST, 1)
    assert namespace.count_own_documents(FIRST, "orders") == len(documents)
