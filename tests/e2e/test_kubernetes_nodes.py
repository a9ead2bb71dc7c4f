"""Guards against losing data when a Kubernetes node is drained or dies.

The tests follow docs/how-to/volumes.md in a strict namespace, while a client writes.
"""

import json
import os
import subprocess
from contextlib import contextmanager
from statistics import mode

import pytest

from tests.support.cluster.clients import writing_client
from tests.support.cluster.kubectl import REQUEST
from tests.support.manifests.examples import ROOT
from tests.support.pages.guide_reader import run_block
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)

GUIDE = "docs/how-to/volumes.md"
PAGE = ROOT / GUIDE
DRAIN = "couchdiscover check --statefulset db-couchdb --wait"
DRAIN_TWO = 'kubectl get node "$NODE" &&'
REPLACE = 'couchdiscover volume replace "${POD:?}" --statefulset'
FIRST, SECOND, _ = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]


@pytest.fixture
def workers(namespace, cluster, strict):
    """Installs the chart, and returns the Kubernetes node of each pod."""
    if "E2E_POWER" not in os.environ:
        pytest.skip("takes Kubernetes nodes away, so it needs the throw-away cluster of nox -s e2e")
    cluster.succeed(*cluster.installation(strict))
    names = [namespace.get("pod", pod)["spec"]["nodeName"] for pod in PODS]
    assert len({*names}) == 3
    yield names
    namespace.kubectl("uncordon", *names)


@contextmanager
def dead_machine(namespace, pod):
    """Cuts the power of a pod's Kubernetes node, and waits until Kubernetes has noticed."""
    power, worker = os.environ["E2E_POWER"], namespace.get("pod", pod)["spec"]["nodeName"]
    subprocess.run([power, "off", worker], check=True)
    try:
        namespace.kubectl("wait", "--for=condition=Ready=false", f"pod/{pod}", "--timeout=5m")
        yield
    finally:
        subprocess.run([power, "on", worker], check=True)
        namespace.kubectl("wait", "--for=create", f"node/{worker}", "--timeout=5m")


@pytest.mark.runs(GUIDE, DRAIN, "kubectl uncordon")
def test_each_worker_is_drained(namespace, workers):
    uids = namespace.uids(*PODS)
    with pytest.raises(subprocess.CalledProcessError):  # `check` fails
        run_block(namespace, PAGE, DRAIN, NODE=workers[0], COUCHDISCOVER_TIMEOUT="invalid")
    assert "unschedulable" not in namespace.get("node", workers[0])["spec"]
    with writing_client(namespace, FIRST, "db-couchdb") as statuses:
        for worker in workers:
            run_block(namespace, PAGE, DRAIN, NODE=worker)
            run_block(namespace, PAGE, "kubectl uncordon", NODE=worker)
    assert {*uids}.isdisjoint(namespace.uids(*PODS))
    assert "refused" not in statuses


def on_machines(namespace, count):
    """Returns Helm's option that leaves CouchDB's pods only so many Kubernetes nodes."""
    if "E2E_POWER" not in os.environ:
        pytest.skip("needs the workers and the local volumes of the cluster of nox -s e2e")
    nodes = namespace.get("nodes")["items"]
    names = [node["metadata"]["name"] for node in nodes if not node["spec"].get("taints")]
    among = {"key": "kubernetes.io/hostname", "operator": "In", "values": names[-count:]}
    terms = {"nodeSelectorTerms": [{"matchExpressions": [among]}]}
    required = {"requiredDuringSchedulingIgnoredDuringExecution": terms}
    return f"--set-json=affinity.nodeAffinity={json.dumps(required)}"


@pytest.mark.runs(GUIDE, DRAIN_TWO, "kubectl uncordon")
def test_a_machine_with_two_pods_is_drained(namespace, cluster):
    cluster.succeed(*cluster.installation(on_machines(namespace, 2)))
    places = {pod: namespace.get("pod", pod)["spec"]["nodeName"] for pod in PODS}
    shared = mode(places.values())
    (survivor,) = (pod for pod in PODS if places[pod] != shared)
    assert namespace.ask(survivor, "/orders", "PUT")["ok"]
    assert namespace.ask(survivor, "/orders/before", "PUT", {})["ok"]

    uids = namespace.uids(*PODS)
    with pytest.raises(subprocess.CalledProcessError):  # `check` fails
        run_block(namespace, PAGE, DRAIN_TWO, NODE=shared, COUCHDISCOVER_TIMEOUT="invalid")
    assert namespace.uids(*PODS) == uids
    try:
        drain = ["drain", shared, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=15s"]
        with pytest.raises(AssertionError, match="would violate the pod's disruption budget"):
            namespace.kubectl(*drain)
        run_block(namespace, PAGE, "kubectl uncordon", NODE=shared)

        assert f"node/{shared} drained" in run_block(namespace, PAGE, DRAIN_TWO, NODE=shared)
        assert namespace.get("pods", f"--field-selector=spec.nodeName={shared}")["items"] == []
        assert namespace.ask(survivor, "/orders/before")["_id"] == "before"
        assert "202 Accepted" in namespace.bash(survivor, REQUEST, "/orders/during", "PUT", "{}")
        run_block(namespace, PAGE, "kubectl uncordon", NODE=shared)
    finally:
        namespace.kubectl("uncordon", shared)
    assert [namespace.count_own_documents(pod, "orders") for pod in PODS] == [2, 2, 2]


@pytest.mark.parametrize("machines", [1, 2])
def test_with_one_pod_for_each_machine_the_budget_allows_a_drain(namespace, cluster, machines):
    pods = PODS[:machines]
    cluster.succeed(*cluster.installation(on_machines(namespace, machines), f"replicas={machines}"))
    assert len({namespace.get("pod", pod)["spec"]["nodeName"] for pod in pods}) == machines
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/before", "PUT", {})["ok"]

    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": FIRST}}
    path = f"/api/v1/namespaces/{namespace.name}/pods/{FIRST}/eviction"
    uids = namespace.uids(FIRST)
    namespace.kubectl("create", f"--raw={path}", "--filename=-", text=json.dumps(eviction))
    wait_until(lambda: uids[0] not in namespace.kubectl("get", "pods", "--output=json"), 120)
    namespace.kubectl("wait", "--for=create", f"pod/{FIRST}", "--timeout=1m")
    namespace.kubectl("wait", "--for=condition=Ready", f"pod/{FIRST}", "--timeout=5m")
    assert [namespace.count_own_documents(pod, "orders") for pod in pods] == [1] * machines


@pytest.mark.runs(GUIDE, "NODE=")
@pytest.mark.runs(GUIDE, REPLACE, "kubectl rollout")
def test_a_worker_dies_with_its_volume(namespace, cluster, workers):
    assert namespace.ask(FIRST, "/single?n=1&q=3", "PUT")["ok"]

    def assert_stops(start, pod, kept):
        with pytest.raises(subprocess.CalledProcessError):
            run_block(namespace, PAGE, start, POD=pod)
        assert "deletionTimestamp" not in namespace.get(kept)["metadata"]

    def has_all_ranges():
        (report,) = namespace.couchdiscover("check", "-s", "db-couchdb")["unavailable_pods"]
        return bool(report["ranges_elsewhere"] == "yes")

    with writing_client(namespace, FIRST, "db-couchdb"), dead_machine(namespace, FIRST):
        assert f"Kubernetes node {workers[0]}" in cluster.helm("test", "db", "--logs").stdout
        assert_stops(REPLACE, FIRST, f"pvc/data-{FIRST}")
        assert namespace.ask(SECOND, "/single", "DELETE")["ok"]
        wait_until(has_all_ranges, 300)
        assert_stops("NODE=", SECOND, f"node/{workers[1]}")  # its machine runs
        run_block(namespace, PAGE, "NODE=", POD=FIRST)
        for start in (REPLACE, "kubectl rollout"):
            run_block(namespace, PAGE, start, POD=FIRST)
    namespace.assert_sessions_work(*PODS)
    cluster.succeed("test", "db")


@pytest.fixture
def network_volume(namespace, tmp_path):
    """Reserves a volume for the first pod that every Kubernetes node can mount."""
    if os.getenv("E2E_CONTROL_PLANE") != "node":
        pytest.skip("needs the cluster from packages, whose Kubernetes nodes share their folders")
    name, folder = f"network-{namespace.name}", tmp_path / "volume"
    folder.mkdir()
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "storageClassName": "local",
        "capacity": {"storage": "100Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        "claimRef": {"namespace": namespace.name, "name": f"data-{FIRST}"},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}}
    namespace.kubectl("create", "--filename=-", text=json.dumps(volume | {"spec": spec}))
    yield name
    namespace.kubectl("delete", "pv", name, "--wait=false")


@pytest.mark.runs(GUIDE, "POD=", "NODE=")
@pytest.mark.runs(GUIDE, "kubectl rollout")
def test_a_volume_on_network_storage_follows_its_pod(namespace, network_volume, workers):
    """A database with one copy shows that the pod has its own data back, and not a refill."""
    documents = 30
    assert namespace.ask(FIRST, "/single?n=1&q=3", "PUT")["ok"]
    namespace.ask(FIRST, "/single/_bulk_docs", "POST", {"docs": [{}] * documents})
    with writing_client(namespace, FIRST, "db-couchdb"), dead_machine(namespace, FIRST):
        for start in ("POD=", "NODE="):
            run_block(namespace, PAGE, start, POD=FIRST)
        run_block(namespace, PAGE, "kubectl rollout")
    assert namespace.get("pod", FIRST)["spec"]["nodeName"] != workers[0]
    assert namespace.get("pvc", f"data-{FIRST}")["spec"]["volumeName"] == network_volume
    assert namespace.ask(SECOND, "/single")["doc_count"] == documents
