"""Volumes fill up, break and get deleted, and machines are drained or die, while a client writes.

The journey begins with the repairs that only a plain StatefulSet needs. Then it follows
docs/how-to/volumes.md with our chart, in a strict namespace. The steps with "machine" in their
names come last, because they disturb everything else on the Kubernetes cluster.
"""

import json
import os
import re
import subprocess
from collections import defaultdict
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import overlay, patch, statefulset_patch
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import CLUSTER_CHART, assert_failed, to_install
from tests.support.pages.blocks import block_of
from tests.support.waiting import wait_until

PAGE = "docs/how-to/volumes.md"
LIST = "couchdiscover volume list"
REPLACE = 'couchdiscover volume replace "${POD:?}" --statefulset'
REPLACE_ANYWAY = 'couchdiscover volume replace "${POD:?}" --accept-data-loss'
COMPARE = "kubectl rollout"
PRUNE = "couchdiscover volume prune --statefulset"
PRUNE_ALL = "couchdiscover volume prune --delete --"
ATTACH = "couchdiscover volume attach"
DESTROY = 'couchdiscover volume prune --delete "'
REMOVE = "couchdiscover volume replace db-couchdb-3"
WRITE_TEST = "couchdiscover check --statefulset db-couchdb --write-test"
ENLARGE = "kubectl patch"
START = "kubectl scale"
RECREATE = "pvc="
TELL_HELM = "helm upgrade"
FIND_MACHINE = "POD="
DRAIN = "couchdiscover check --statefulset db-couchdb --wait"
DRAIN_TWO = 'kubectl get node "$NODE" &&'
UNCORDON = "kubectl uncordon"
REMOVE_MACHINE = "NODE="

REPAIRS = "docs/how-to/repairs.md"
DEFINE_COUCH = "couch() {"
CALL_COUCH = "couch couchdb-0"
RESTART = "kubectl get pvc"
WAIT_AND_READ = "couchdiscover check --wait"

TROUBLESHOOTING = "docs/how-to/troubleshooting.md"
CREATE_UUID = "uuid="
LIST_PODS = "kubectl get pods"
READ_LOG = "kubectl logs"
CHECK = "couchdiscover check --statefulset couchdb\n"
WAIT = "couchdiscover check --statefulset couchdb --wait"
REPLACE_STATEFULSET = "kubectl create --dry-run"

RESTORE = "docs/how-to/restore.md"
ADOPT_IN_A_JOB = "kubectl replace"

FIRST, SECOND, THIRD = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
DOCUMENTS = 200

EXISTING = (
    "add",
    "/spec/template/spec/initContainers/2/env/-",
    {"name": "COUCHDISCOVER_CLUSTER_STATE", "value": "existing"},
)
"""Without it, an empty pod would take a young StatefulSet for a first installation."""

FILL = "! head -c 32M /dev/zero >/opt/couchdb/data/filler"
"""Fails on a disk that is not the small one, instead of filling the machine's own."""

OUR_PODS = "journey=volumes"
"""Limits the drains, which would otherwise wait for the disruption budgets of other namespaces."""

needs_own_cluster = pytest.mark.skipif(
    "E2E_POWER" not in os.environ, reason="needs the throw-away cluster of nox -s e2e"
)


def manifest(namespace, policy, *operations, patches=()):
    """Returns the example ``initcontainer`` with two pods."""
    patches = [statefulset_patch(policy, 2, *operations), *patches]
    folder = overlay(namespace.folder, "initcontainer", patches, namespace.images)
    return namespace.kubectl("kustomize", str(folder))


def wait_for_log(namespace, pod, words, container="couchdiscover"):
    def has_words():
        with suppress(AssertionError):  # until the container has started
            return words in namespace.kubectl("logs", pod, f"--container={container}")
        return False

    wait_until(has_words, 240, pause=2)


def write(namespace, database, options=""):
    assert namespace.ask(FIRST, f"/{database}{options}", "PUT")["ok"]
    namespace.ask(FIRST, f"/{database}/_bulk_docs", "POST", {"docs": [{}] * DOCUMENTS})


def count(namespace, database):
    return len(namespace.ask(FIRST, f"/{database}/_all_docs")["rows"])


def volume_of(namespace, pod):
    return namespace.get("pvc", f"data-{pod}")["spec"]["volumeName"]


def policy_of(namespace, volume):
    """Returns a volume's reclaim policy. One that is gone must have had the policy Delete."""
    field = "--output=jsonpath={.spec.persistentVolumeReclaimPolicy}"
    return namespace.kubectl("get", "pv", volume, "--ignore-not-found", field) or "Delete"


def change_volumes(namespace, volumes, **spec):
    if volumes:
        namespace.kubectl("patch", "pv", *volumes, "--patch", json.dumps({"spec": spec}))


def free_volumes(namespace, storage_class):
    volumes = (pv for pv in namespace.get("pv")["items"] if "claimRef" not in pv["spec"])
    return [pv for pv in volumes if pv["spec"].get("storageClassName") == storage_class]


def refusal_to_replace(reader, pod):
    output = reader.fail(PAGE, REPLACE, POD=pod)
    assert "deletionTimestamp" not in reader.namespace.kubectl("get", "pvc", "--output=json")
    return output


def wait_for_ranges_elsewhere(namespace, answer):
    """Waits until ``check`` says whether the other nodes have all ranges of the missing pod."""

    def answers():
        pods = namespace.couchdiscover("check", "-s", "db-couchdb")["unavailable_pods"]
        return [pod["ranges_elsewhere"] for pod in pods]

    wait_until(lambda: answers() == [answer], 300, pause=2)


@pytest.fixture(scope="module", autouse=True)
def second_class(namespace):
    """Copies the default StorageClass. If it has no provisioner, each machine lends it volumes."""
    name, classes = namespace.name, namespace.get("storageclass")["items"]
    default = next(each for each in classes if "is-default-class" in str(each["metadata"]))
    original = default["metadata"]["name"]
    namespace.kubectl("create", "-f", "-", text=json.dumps(default | {"metadata": {"name": name}}))
    by_machine = defaultdict(list)
    for pv in free_volumes(namespace, original):
        by_machine[str(pv["spec"].get("nodeAffinity"))].append(pv["metadata"]["name"])
    lent = [volume for volumes in by_machine.values() for volume in volumes[-4:]]
    change_volumes(namespace, lent, storageClassName=name)
    yield name
    unused = [pv["metadata"]["name"] for pv in free_volumes(namespace, name)]
    change_volumes(namespace, unused, storageClassName=original)
    namespace.kubectl("delete", "storageclass", name)


# --- A plain StatefulSet ---


def test_a_pod_joins_only_when_the_network_policy_lets_erlang_through(namespace, client):
    namespace.create_credentials()
    only_http = patch("NetworkPolicy", ("remove", "/spec/ingress/1", None), name="couchdb")
    separated = manifest(namespace, "OrderedReady", patches=[only_http])
    namespace.kubectl("apply", "--filename=-", text=separated)
    wait_for_log(namespace, "couchdb-1", "to be connected to all members")
    assert len(namespace.ask("couchdb-1", "/_membership")["all_nodes"]) == 1

    namespace.kubectl("apply", "--filename=-", text=manifest(namespace, "OrderedReady"))
    namespace.wait_for_rollout()
    namespace.assert_ready(2)
    client.start("couchdb-0", "couchdb-http")


@pytest.mark.runs(REPAIRS, DEFINE_COUCH)
@pytest.mark.runs(TROUBLESHOOTING, CREATE_UUID)
def test_a_deleted_uuid_is_recreated(namespace, reader, client):
    client.pod = "couchdb-0"
    before = namespace.get("configmap", "couchdb-uuid")["data"]
    namespace.kubectl("delete", "configmap", "couchdb-uuid")
    reader.follow(REPAIRS, DEFINE_COUCH)
    reader.fail(TROUBLESHOOTING, CREATE_UUID, FAILING="exec")
    reader.follow(TROUBLESHOOTING, CREATE_UUID)  # would fail if the first attempt had created it
    assert namespace.get("configmap", "couchdb-uuid")["data"] == before


@pytest.mark.runs(TROUBLESHOOTING, LIST_PODS, READ_LOG, REPLACE_STATEFULSET, CHECK, WAIT)
@pytest.mark.runs(REPAIRS, CALL_COUCH)
def test_a_pod_with_a_new_volume_gets_out_of_ordered_ready(namespace, reader, client):
    client.pod = "couchdb-0"
    on_delete = {"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}}
    namespace.kubectl("patch", "statefulset/couchdb", f"--patch={json.dumps(on_delete)}")
    namespace.kubectl("apply", "-f", "-", text=manifest(namespace, "OrderedReady", EXISTING))

    # The second pod stops at the same moment, so that the first waits for it in vain.
    client.stop()  # a write that only the first pod has would be lost with its volume
    namespace.kubectl("delete", "pvc", "data-couchdb-0", "--wait=false")
    namespace.kubectl("delete", "pod", "couchdb-1", "couchdb-0")
    wait_for_log(namespace, "couchdb-0", "could have a cluster")
    assert "Init:2/3" in reader.follow(TROUBLESHOOTING, LIST_PODS)
    assert "could have a cluster" in reader.follow(TROUBLESHOOTING, READ_LOG)
    with pytest.raises(AssertionError, match="Pending"):
        namespace.kubectl("port-forward", "couchdb-0", ":5984")
    assert len(json.loads(reader.follow(REPAIRS, DEFINE_COUCH, CALL_COUCH))["all_nodes"]) == 1

    Path("couchdb.yaml").write_text("a mistake")
    reader.fail(TROUBLESHOOTING, REPLACE_STATEFULSET)
    assert namespace.get("statefulset", "couchdb")["spec"]["podManagementPolicy"] == "OrderedReady"
    Path("couchdb.yaml").write_text(manifest(namespace, "Parallel", EXISTING))
    reader.follow(TROUBLESHOOTING, REPLACE_STATEFULSET, WAIT, CHECK)
    assert namespace.count_copies("couchdb-0") == namespace.count_copies("couchdb-1")


@pytest.mark.runs(REPAIRS, RESTART, WAIT_AND_READ)
@pytest.mark.runs(RESTORE, ADOPT_IN_A_JOB)
def test_a_new_node_name_stops_the_rollout_until_a_job_adopts_it(namespace, reader, client):
    client.pod = "couchdb-0"
    uids = namespace.uids("couchdb-0")
    renamed = manifest(namespace, "Parallel", EXISTING).replace(".svc.cluster.local", ".svc")
    namespace.kubectl("apply", "--filename=-", text=renamed)
    wait_for_log(namespace, "couchdb-1", "#node_name_changed")
    reader.filling_in(POD="couchdb-{0,1,without-pvc}").fail(REPAIRS, RESTART)
    assert namespace.uids("couchdb-0") == uids

    reader.filling_in(POD="couchdb-{0,1}").follow(REPAIRS, RESTART)
    job = Path("examples/restore/couchdiscover.yaml").read_text().replace("=hold", "=start")
    job = re.sub(rf"{OUR_IMAGE}:\S+", namespace.images[OUR_IMAGE], job)
    Path("couchdiscover.yaml").write_text(job)
    reader.fail(RESTORE, ADOPT_IN_A_JOB, NAMESPACE="")
    for words in ("Made databases readable", "nothing to adopt"):
        assert words in reader.follow(RESTORE, ADOPT_IN_A_JOB, NAMESPACE=namespace.name)
    namespace.wait_for_rollout()
    output = reader.filling_in(DATABASE="orders").follow(
        REPAIRS, DEFINE_COUCH, WAIT_AND_READ, COUCHDISCOVER_STATEFULSET="couchdb"
    )
    assert '"db_name":"orders"' in output


# --- The chart ---


def reserve_small_disk(namespace, pod):
    """Mounts a disk of 16 MiB over a free volume, and reserves that volume for a pod."""
    free = free_volumes(namespace, "local")[-1]
    claim = {"namespace": namespace.name, "name": f"data-{pod}"}
    change_volumes(namespace, [free["metadata"]["name"]], claimRef=claim)
    (term,) = free["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    worker = term["matchExpressions"][0]["values"][0]
    pid = Path(os.environ["WORK"], "state", worker, "pid").read_text().strip()
    mount = ["mount", "-t", "tmpfs", "-o", "size=16m", "disk", free["spec"]["local"]["path"]]
    subprocess.run(["nsenter", "--mount", "--target", pid, *mount], check=True)


HAS_SMALL_DISK = os.getenv("E2E_CONTROL_PLANE") == "node"
"""Only the cluster from packages lets us mount one."""


@pytest.mark.runs(PAGE, WRITE_TEST)
def test_the_chart_is_installed_in_a_strict_namespace(namespace, cluster, reader, client, strict):
    client.forget()
    namespace.kubectl("delete", "statefulsets,poddisruptionbudgets,jobs,pvc", "--all")
    namespace.kubectl("delete", "networkpolicy", "couchdb", "--ignore-not-found")
    if HAS_SMALL_DISK:
        reserve_small_disk(namespace, SECOND)
    cluster.succeed(*cluster.installation(strict, f"podLabels.{OUR_PODS}"))
    client.start()
    assert "The write test passed on 3 nodes." in reader.follow(PAGE, WRITE_TEST)


@pytest.mark.skipif(not HAS_SMALL_DISK, reason="needs the cluster from packages")
@pytest.mark.runs(PAGE, WRITE_TEST, ENLARGE, RECREATE, TELL_HELM, REPLACE, DESTROY)
def test_a_full_volume_is_replaced_by_a_larger_one_of_another_class(
    namespace, cluster, reader, second_class
):
    old = volume_of(namespace, SECOND)
    assert namespace.ask(FIRST, "/archive", "PUT")["ok"]
    namespace.bash(SECOND, FILL)
    namespace.ask(FIRST, "/archive/_bulk_docs", "POST", {"docs": [{}] * DOCUMENTS})
    assert f"The disks of these pods are full: {SECOND}" in reader.fail(PAGE, WRITE_TEST)
    namespace.couchdiscover("run", "--statefulset=db-couchdb", "--timeout=10s")  # as the CronJob
    namespace.kubectl("delete", "pod", SECOND)
    wait_for_log(namespace, SECOND, "is full", "copy-config")
    wait_for_log(namespace, SECOND, "aiting")

    # Our class cannot expand volumes.
    reader.replacements = {"--patch": "--dry-run=client --output=yaml --patch"}
    assert "storage: 12Gi" in reader.follow(PAGE, ENLARGE, SIZE="12Gi")
    uids, variables = namespace.uids(*PODS), {"CLASS": second_class, "SIZE": "12Gi", "PODS": "3"}
    reader.replacements = {}
    reader.follow(PAGE, RECREATE, TELL_HELM, **variables, COUCHDB_IMAGE=cluster.couchdb_image)
    assert namespace.uids(*PODS) == uids

    output = reader.follow(PAGE, REPLACE, POD=SECOND)
    assert f"The other nodes have all ranges of {SECOND}." in output
    new = namespace.get("pvc", f"data-{SECOND}")["spec"]
    assert new["storageClassName"] == second_class
    assert new["resources"]["requests"]["storage"] == "12Gi"
    assert namespace.count_own_documents(SECOND, "archive") == DOCUMENTS
    assert policy_of(namespace, old) == "Retain"
    reader.follow(PAGE, DESTROY, VOLUME=old)
    assert policy_of(namespace, old) == "Delete"


@pytest.mark.runs(PAGE, ATTACH)
def test_a_lost_only_copy_is_named_and_returns_with_its_volume(namespace, cluster, reader):
    write(namespace, "single", "?n=1&q=6")
    old = volume_of(namespace, SECOND)
    change_volumes(namespace, [old], persistentVolumeReclaimPolicy="Retain")
    assert f"These databases depend on {SECOND}: single." in refusal_to_replace(reader, SECOND)
    namespace.kubectl("delete", "pvc", f"data-{SECOND}", "--wait=false")
    namespace.replace(SECOND)
    assert count(namespace, "single") < DOCUMENTS
    assert cluster.helm("test", "db").returncode != 0
    log = namespace.kubectl("logs", "db-couchdiscover-test")
    assert log.partition("were lost with their volumes: ")[2].startswith("single.")
    assert namespace.ask(SECOND, "/orders/despite-the-loss", "PUT", {})["ok"]

    assert "--accept-data-loss" in reader.fail(PAGE, ATTACH, VOLUME=old)
    reader.replacements = {ATTACH: f"{ATTACH} --accept-data-loss"}
    reader.follow(PAGE, ATTACH, VOLUME=old)
    reader.replacements = {}
    assert (volume_of(namespace, SECOND), count(namespace, "single")) == (old, DOCUMENTS)


@pytest.mark.runs(PAGE, LIST, START)
def test_deleted_pvcs_stop_upgrades_and_are_rescued(namespace, cluster, reader, client):
    volumes, uids = [volume_of(namespace, pod) for pod in PODS], namespace.uids(*PODS)
    change_volumes(namespace, volumes, persistentVolumeReclaimPolicy="Delete")
    namespace.kubectl("delete", "pvc", "--all", "--wait=false")
    namespace.kubectl("create", "job", "--from=cronjob/db-couchdiscover", "by-hand")
    assert cluster.helm("test", "db").returncode != 0
    assert "#rescue-deleted-pvcs" in namespace.kubectl("logs", "db-couchdiscover-test")
    job = namespace.wait_for_job("by-hand")
    job.expect(3)
    assert "#rescue-deleted-pvcs" in job.message
    upgrade = "upgrade", "db", str(to_install(CLUSTER_CHART)), "--reuse-values"
    assert_failed(cluster.helm(*upgrade, "--set=config.log.level=notice"), "#rescue-deleted-pvcs")
    assert namespace.uids(*PODS) == uids

    client.expect_outage()
    (rescue,) = re.findall(r"To rescue their volumes, run `(.*)`", reader.follow(PAGE, LIST))
    assert "Start StatefulSet db-couchdb with 3 pods" in reader.paste(rescue)
    reader.follow(PAGE, START, PODS="3")
    assert [volume_of(namespace, pod) for pod in PODS] == volumes
    assert count(namespace, "single") == DOCUMENTS
    # Helm 4 would report a conflict if the rescue had taken `replicas` from it.
    cluster.succeed(*upgrade, "--no-hooks", "--set=replicas=3")
    fields = namespace.get("statefulset/db-couchdb", "--show-managed-fields")["metadata"]
    owners = {each["manager"] for each in fields["managedFields"] if "f:spec" in each["fieldsV1"]}
    assert owners == {"helm"}


@pytest.mark.runs(PAGE, REPLACE, REPLACE_ANYWAY, LIST)
def test_a_broken_volume_with_an_only_copy_is_given_up_only_on_request(namespace, cluster, reader):
    old = volume_of(namespace, THIRD)
    namespace.break_volume(THIRD)
    wait_for_ranges_elsewhere(namespace, "no")
    assert f"These databases depend on {THIRD}: single." in refusal_to_replace(reader, THIRD)

    output = reader.follow(PAGE, REPLACE_ANYWAY, POD=THIRD)
    assert "The loss of documents is accepted in these databases: single." in output
    assert f"volume attach {old} " in output
    assert "machine is dead" not in output
    assert re.search(rf"{THIRD} +- +{old} .* kept by replace", reader.follow(PAGE, LIST))
    assert namespace.ask(FIRST, "/single", "DELETE")["ok"]
    cluster.succeed("test", "db")


@pytest.mark.runs(PAGE, PRUNE, PRUNE_ALL, REMOVE)
def test_a_pvc_that_no_drain_has_emptied_is_not_pruned(namespace, reader):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": spec}
    pvc["metadata"] = {"name": "data-db-couchdb-3"}
    namespace.kubectl("create", "--filename=-", text=json.dumps(pvc))
    for block in (PRUNE, PRUNE_ALL):
        assert "There is nothing to prune." in reader.follow(PAGE, block)
    assert len(namespace.get("pvc")["items"]) == 4
    reader.follow(PAGE, REMOVE)
    assert len(namespace.get("pvc")["items"]) == 3


# --- Machines ---


@pytest.fixture
def machines(namespace, reader, whole_cluster):
    """Returns the pods by their Kubernetes nodes, from the emptiest, and uncordons these later."""
    pods = defaultdict(list)
    for pod in PODS:
        pods[namespace.get("pod", pod)["spec"]["nodeName"]].append(pod)
    reader.replacements = {"kubectl drain": f"kubectl drain --pod-selector={OUR_PODS}"}
    yield sorted(pods.items(), key=lambda each: len(each[1]))
    namespace.kubectl("uncordon", *pods)


@contextmanager
def without_power(namespace, machine, pod):
    """Cuts the power of a Kubernetes node, and waits until Kubernetes has noticed."""
    subprocess.run([os.environ["E2E_POWER"], "off", machine], check=True)
    try:
        namespace.kubectl("wait", "--for=condition=Ready=false", f"pod/{pod}", "--timeout=5m")
        yield
    finally:
        subprocess.run([os.environ["E2E_POWER"], "on", machine], check=True)
        for condition in ("create", "condition=Ready"):
            namespace.kubectl("wait", f"--for={condition}", f"node/{machine}", "--timeout=5m")


@contextmanager
def cached_names(namespace):
    """Makes CoreDNS cache the cluster's names for 30 s, as in many clusters."""
    dns = replace(namespace, name="kube-system")
    original = dns.get("configmap", "coredns")["data"]["Corefile"]

    def configure(corefile):
        dns.kubectl(
            "patch", "configmap/coredns", "-p", json.dumps({"data": {"Corefile": corefile}})
        )
        dns.kubectl("rollout", "restart", "deployment/coredns")
        dns.wait_for_rollout("deployment/coredns")

    try:
        configure(re.sub(r"cache\s+\d+(\s*\{[^}]*\})?", "cache 30", original))
        yield
    finally:
        configure(original)


@needs_own_cluster
@pytest.mark.runs(PAGE, FIND_MACHINE, DRAIN, UNCORDON)
def test_a_machine_is_drained_without_a_refused_connection(namespace, reader, client, machines):
    machine, (pod,) = machines[0]
    uids = namespace.uids(pod)
    find = block_of(ROOT / PAGE, FIND_MACHINE).replace(FIRST, pod)
    assert reader.paste(f'{find}echo "$NODE"').strip() == machine
    reader.fail(PAGE, DRAIN, NODE=machine, COUCHDISCOVER_TIMEOUT="invalid")  # `check` fails
    assert "unschedulable" not in namespace.get("node", machine)["spec"]
    reader.follow(PAGE, DRAIN, UNCORDON, NODE=machine)
    assert namespace.uids(pod) != uids
    assert "refused" not in client.check()


@needs_own_cluster
@pytest.mark.runs(PAGE, REMOVE_MACHINE, REPLACE, COMPARE)
def test_a_machine_dies_with_its_volume(namespace, cluster, reader, machines):
    (machine, (pod,)), (running_machine, (survivor, *_)), *_ = machines
    assert namespace.ask(FIRST, "/single?n=1&q=3", "PUT")["ok"]
    with without_power(namespace, machine, pod):
        assert f"Kubernetes node {machine}" in cluster.helm("test", "db", "--logs").stdout
        reader.fail(PAGE, REMOVE_MACHINE, POD=survivor)
        assert "deletionTimestamp" not in namespace.get("node", running_machine)["metadata"]
        refusal_to_replace(reader, pod)
        assert namespace.ask(survivor, "/single", "DELETE")["ok"]
        wait_for_ranges_elsewhere(namespace, "yes")
        refusal_to_replace(reader, survivor)
        reader.follow(PAGE, REMOVE_MACHINE, REPLACE, COMPARE, POD=pod)
    namespace.assert_sessions_work(*PODS)


@needs_own_cluster
@pytest.mark.runs(PAGE, DRAIN_TWO, UNCORDON)
def test_a_machine_with_two_pods_is_drained_while_dns_is_cached(
    namespace, reader, client, machines
):
    """The pods return with new addresses, while their peers still resolve the old ones."""
    (_, (survivor,)), (machine, pods) = machines
    uids = namespace.uids(*PODS)
    reader.fail(PAGE, DRAIN_TWO, NODE=machine, COUCHDISCOVER_TIMEOUT="invalid")  # `check` fails
    assert namespace.uids(*PODS) == uids

    client.expect_outage()
    with cached_names(namespace):
        with pytest.raises(AssertionError, match="would violate the pod's disruption budget"):
            namespace.kubectl(
                "drain",
                machine,
                f"--pod-selector={OUR_PODS}",
                "--delete-emptydir-data",
                "--timeout=15s",
            )
        reader.follow(PAGE, UNCORDON, NODE=machine)
        assert f"node/{machine} drained" in reader.follow(PAGE, DRAIN_TWO, NODE=machine)
        assert (
            namespace.get("pods", "-l", OUR_PODS, f"--field-selector=spec.nodeName={machine}")[
                "items"
            ]
            == []
        )
        assert namespace.ask(survivor, "/orders/during-the-drain", "PUT", {})["ok"]
        reader.follow(PAGE, UNCORDON, NODE=machine)
    assert [name for name in namespace.restarts() if name.startswith(tuple(pods))] == []
    assert namespace.ask(pods[0], "/orders/during-the-drain")["_id"] == "during-the-drain"
    assert len(namespace.shared_settings()) == 1
