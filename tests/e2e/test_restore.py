"""Follows docs/how-to/restore.md with one or two pods: backup, restore, clone and rename.

Only the snapshots themselves come from a stand-in (``tests/support/cluster/snapshots.py``).
``tests/commands/adopt/test_page.py`` restores several nodes.
"""

import base64
import json
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.kubectl import Namespace, statefulset_patch
from tests.support.cluster.snapshots import snapshot_api
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import ClusterRelease
from tests.support.pages.guide_reader import Reader
from tests.support.pages.remedies import copy_database
from tests.support.waiting import wait_until

PAGE = "docs/how-to/restore.md"
VERIFY = "couchdiscover check"
REPLACE_PVCS = "release="
WITHOUT_HELM = "./replace-pvcs.sh"
ADOPT = "couchdiscover adopt --statefulset"
ADOPT_NAMES = "couchdiscover adopt --replications"
NEW_COOKIE = "cookie="
FORGET_CHECKPOINTS = "kubectl port-forward"
CREATE_CLONE = 'kubectl --namespace "${CLONE:?}" apply'
WAIT_FOR_JOB = 'kubectl --namespace "${CLONE:?}" wait'
DELETE_CLONE = "kubectl get namespace"
PRINT_PASSWORD = 'kubectl --namespace "${NAMESPACE:?}" get'

PROBLEMS = "docs/reference/problems.md"
RESTART = "kubectl get pvc"
SCALE_WITH_HELM = "kubectl get statefulset db-couchdb"
SCALE_WITH_KUBECTL = "kubectl get statefulset STATEFULSET"

pytestmark = pytest.mark.timeout(2400)

POD, PVC = "db-couchdb-0", "data-db-couchdb-0"
NOTED = "Application databases: 2.", "Documents: 20"


@pytest.fixture
def reader(
    reader: Reader, cluster: ClusterRelease, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Reader]:
    """A reader with a stand-in for snapshots, who has filled in the page's variables."""
    namespace = reader.namespace
    monkeypatch.chdir("examples/restore")
    clone = f"{namespace.name}-copy"
    reader.follow(PROBLEMS, "couch() {")
    with snapshot_api(namespace):
        driver = (
            f"env PYTHONPATH={ROOT} {sys.executable} -m tests.support.cluster.snapshots {tmp_path}"
        )
        reader.variables |= {
            "NAMESPACE": namespace.name,
            "STATEFULSET": "db-couchdb",
            "PODS": "1",
            "COUCHDB_IMAGE": cluster.couchdb_image,
            "DATABASE": "orders",
            "CLONE": clone,
            "AFTER_CREATING": f"env -u AFTER_CREATING {driver} {cluster.couchdb_image} "
            f"{namespace.name} {clone}",
        }
        try:
            yield reader
        finally:
            print(replace(namespace, name=clone).describe())
            namespace.kubectl("delete", "namespace", clone, "--ignore-not-found", "--wait=false")


def write_orders(reader: Reader, pod: str = POD, secret: str = "db-couchdb") -> None:
    """Creates the databases and documents of ``NOTED``, and gives the reader the password."""
    namespace = reader.namespace
    for path, body in (("/orders", None), ("/archive", None), ("/orders/_local/own", {})):
        assert namespace.ask(pod, path, "PUT", body)["ok"]
    orders = [{"_id": f"order{number}"} for number in range(20)]
    namespace.ask(pod, "/orders/_bulk_docs", "POST", {"docs": orders})
    password = namespace.get("secret", secret)["data"]["COUCHDB_PASSWORD"]
    reader.variables["LOGIN"] = f"admin:{base64.b64decode(password).decode()}"


def take_snapshot(reader: Reader, pvc: str = PVC) -> None:
    fill_in("snapshots.yaml", {PVC: pvc})
    reader.follow(PAGE, "kubectl create -f")


def fill_in(name: str, replacements: dict[str, str], pods: int = 1) -> None:
    """Writes a file of the example with these replacements, and with entries for so many pods."""
    entries = (ROOT / "examples/restore" / name).read_text().split("---\n")
    text = "---\n".join(entries[: len(entries) // 3 * pods])
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    Path(name).write_text(text)


def assert_noted_numbers(reader: Reader, **variables: str) -> None:
    output = reader.follow(PAGE, VERIFY, **variables)
    assert [text for text in NOTED if text not in output] == []


def restore_in_place(reader: Reader) -> None:
    namespace = reader.namespace
    assert namespace.ask(POD, "/orders", "DELETE")["ok"]
    before = namespace.uids(POD), namespace.get("pvc", PVC)["metadata"]

    # Nothing is deleted if volumes.yaml names other PVCs or snapshots, or if the pods cannot stop.
    right = {"data-couchdb": "data-db-couchdb"}
    for mistake in (
        {},
        right | {"10Gi": "10GB"},
        right | {"    name: couchdb-0": "    name: no-snapshot"},
    ):
        fill_in("volumes.yaml", mistake)
        reader.fail(PAGE, REPLACE_PVCS)
    fill_in("volumes.yaml", right)
    reader.fail(PAGE, REPLACE_PVCS, PODS="2")
    reader.fail(PAGE, REPLACE_PVCS, NAMESPACE="another")
    reader.fail(PAGE, REPLACE_PVCS, FAILING="patch pv")
    # As a provisioner would set it. The script must keep the volume, and its snapshots with it.
    volume = namespace.get("pvc", PVC)["spec"]["volumeName"]
    policy = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})
    namespace.kubectl("patch", "pv", volume, "--patch", policy)
    reader.fail(PAGE, REPLACE_PVCS, FAILING="scale statefulset")
    assert (namespace.uids(POD), namespace.get("pvc", PVC)["metadata"]) == before

    # Without the restored PVCs, no pod may start. The same block can then be pasted again.
    reader.fail(PAGE, REPLACE_PVCS, FAILING="create -f volumes.yaml")
    assert (namespace.pods(), namespace.get("pvc")["items"]) == ([], [])
    assert namespace.get("pv", volume)["spec"]["persistentVolumeReclaimPolicy"] == "Retain"

    # A driver that leaves the volume empty makes no command fail. Only the numbers show it.
    reader.follow(PAGE, REPLACE_PVCS, ADOPT, AFTER_CREATING="")
    output = reader.follow(PAGE, VERIFY)
    assert "Application databases: 0." in output
    assert [text for text in NOTED if text in output] == []

    other_image = namespace.images[f"{OUR_IMAGE}/couchdb"]  # contains the same CouchDB
    reader.follow(PAGE, REPLACE_PVCS, ADOPT, COUCHDB_IMAGE=other_image)
    assert namespace.get("pod", POD)["spec"]["containers"][0]["image"] == other_image
    assert_noted_numbers(reader)
    assert namespace.get("pvc", "--selector=couchdiscover/statefulset=db-couchdb")["items"]
    fields = namespace.get("statefulset/db-couchdb", "--show-managed-fields")["metadata"]
    managers = {entry["manager"] for entry in fields["managedFields"]}
    assert managers == {"helm", "kube-controller-manager"}, "Helm 4 would report conflicts"


def replicate_to_archive(reader: Reader) -> int:
    """Replicates ``orders``, and returns how many documents the replication has looked at."""
    url = f"http://{reader.variables['LOGIN']}@127.0.0.1:5984"
    body = {"source": f"{url}/orders", "target": f"{url}/archive"}
    result = reader.namespace.ask(POD, "/_replicate", "POST", body)
    return 0 if result.get("no_changes") else int(result["history"][0]["missing_checked"])


def forget_checkpoints(reader: Reader) -> None:
    reader.fail(PAGE, FORGET_CHECKPOINTS, FAILING="port-forward")
    assert replicate_to_archive(reader) == 0, "the restored checkpoint must still exist"
    reader.follow(PAGE, FORGET_CHECKPOINTS)
    assert replicate_to_archive(reader) == 20
    assert reader.namespace.ask(POD, "/orders/_local/own")["_id"] == "_local/own"


def name_images(reader: Reader) -> None:
    """Edits the two files that the page names in the step before the clone is created."""
    name, _, tag = reader.namespace.images[OUR_IMAGE].rpartition(":")
    path = Path("../image/kustomization.yaml")
    images = [{"name": OUR_IMAGE, "newName": name, "newTag": tag}]
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | {"images": images}))
    path = Path("../statefulset/couchdb.yaml")
    *others, statefulset = yaml.safe_load_all(path.read_text())
    statefulset["spec"]["replicas"] = 1
    (couchdb,) = statefulset["spec"]["template"]["spec"]["containers"]
    couchdb |= {"image": reader.variables["COUCHDB_IMAGE"], "resources": {}}
    path.write_text(yaml.safe_dump_all([*others, statefulset]))


def prepare_clone(reader: Reader) -> Namespace:
    """Takes the steps before the clone is created, and returns its namespace."""
    clone = replace(reader.namespace, name=reader.variables["CLONE"])
    reader.follow(PAGE, "kubectl create namespace")
    *_, driver, handle = reader.follow(PAGE, "kubectl get volumesnapshotcontent").split()
    fill_in("import.yaml", {"copy": clone.name, "DRIVER": driver, "HANDLE-OF-COUCHDB-0": handle})
    fill_in("volumes.yaml", {})
    name_images(reader)
    return clone


def clone_and_rename_its_node(reader: Reader) -> None:
    original, clone = reader.namespace, prepare_clone(reader)
    reader.follow(PAGE, "ini=")
    reader.fail(PAGE, CREATE_CLONE, FAILING="volumes.yaml")
    assert clone.get("statefulsets")["items"] == []
    assert NOTED[0] in reader.follow(PAGE, CREATE_CLONE, WAIT_FOR_JOB)
    clone.wait_for_rollout()

    names = {"NAMESPACE": clone.name, "STATEFULSET": "couchdb"}
    names["LOGIN"] = f"admin:{reader.follow(PAGE, PRINT_PASSWORD, **names)}"
    assert_noted_numbers(reader, **names)
    assert clone.ask("couchdb-0", "/")["uuid"] == original.ask(POD, "/")["uuid"]

    # With OnDelete, only the page's block restarts the pod, although it is the only one.
    host = f"couchdb-0.couchdb.{clone.name}.svc"
    strategy = {"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}}
    clone.kubectl("patch", "statefulset/couchdb", "--patch", json.dumps(strategy))
    clone.kubectl("set", "env", "statefulset/couchdb", f"NODENAME={host}")
    reader.namespace = clone
    reader.filling_in(POD="couchdb-0").follow(PROBLEMS, RESTART)
    reader.follow(PAGE, ADOPT_NAMES, **names)
    reader.namespace = original
    assert clone.ask("couchdb-0", "/_node/_local")["name"] == f"couchdb@{host}"
    assert clone.ask("couchdb-0", "/orders")["doc_count"] == 20

    reader.fail(PAGE, DELETE_CLONE, CLONE=original.name)
    reader.fail(PAGE, DELETE_CLONE)  # with the UUID, it has become the original's replacement
    original.kubectl("label", "namespace", clone.name, "couchdiscover-clone=true")
    reader.follow(PAGE, DELETE_CLONE)
    assert len(original.get("volumesnapshotcontents")["items"]) == 1
    assert original.get("volumesnapshot", "couchdb-0")["status"]["readyToUse"]


def rename_the_release(reader: Reader) -> None:
    namespace = reader.namespace
    uuid, uids = namespace.ask(POD, "/")["uuid"], namespace.uids(POD)
    reader.fail(PAGE, "values=$(helm", FAILING="create -f")
    reader.fail(PAGE, "./rename-pvcs.sh")  # the old pod still runs
    assert namespace.uids(POD) == uids
    assert [pvc["metadata"]["name"] for pvc in namespace.get("pvc")["items"]] == [PVC]

    reader.follow(PAGE, "values=$(helm")
    reader.fail(PAGE, "values=$(helm")  # the release is gone, so the file has the only values
    assert "couchdiscover:" in Path("my-values.yaml").read_text()
    reader.fail(PAGE, "./rename-pvcs.sh", FAILING="claimRef")
    assert namespace.get("pvc", PVC)["status"]["phase"] == "Bound"
    # The old release's documented clean-up must not take anything from the new one.
    namespace.kubectl("delete", "secret/db-couchdb", "configmap/db-couchdb-uuid")
    reader.follow(PAGE, "./rename-pvcs.sh")
    assert namespace.get("pvc", "--selector=couchdiscover/statefulset=db-couchdb")["items"] == []
    assert_noted_numbers(reader, STATEFULSET="orders-couchdb")
    assert namespace.ask("orders-couchdb-0", "/")["uuid"] == uuid


@pytest.mark.runs(PAGE, VERIFY, "kubectl create -f", REPLACE_PVCS, ADOPT)
@pytest.mark.runs(PAGE, FORGET_CHECKPOINTS, "kubectl create namespace", "ini=", CREATE_CLONE)
@pytest.mark.runs(PAGE, "kubectl get volumesnapshotcontent", WAIT_FOR_JOB, PRINT_PASSWORD)
@pytest.mark.runs(PAGE, ADOPT_NAMES, DELETE_CLONE, "values=$(helm", "./rename-pvcs.sh")
def test_a_backup_is_restored_cloned_and_renamed(reader: Reader, cluster: ClusterRelease) -> None:
    cluster.succeed(*cluster.installation("replicas=1"))
    write_orders(reader)
    assert replicate_to_archive(reader) == 20
    assert_noted_numbers(reader)
    take_snapshot(reader)

    restore_in_place(reader)
    forget_checkpoints(reader)
    clone_and_rename_its_node(reader)
    rename_the_release(reader)


def install_with_index_pvc(namespace: Namespace) -> None:
    """Applies an example with one pod, whose first PVC is for the view indexes."""
    namespace.create_credentials()
    ini = namespace.get("configmap", "couchdb-uuid")["data"]["uuid.ini"]
    data = {"uuid.ini": f"{ini}\n[couchdb]\nview_index_dir = /views\n"}
    namespace.kubectl("patch", "configmap/couchdb-uuid", "--patch", json.dumps({"data": data}))
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = "add", "/spec/volumeClaimTemplates/0", {"metadata": {"name": "views"}, "spec": spec}
    mounts = "/spec/template/spec/initContainers/1/volumeMounts/-"
    mount = "add", mounts, {"name": "views", "mountPath": "/views"}
    namespace.apply("initcontainer", statefulset_patch("Parallel", 1, claim, mount))
    namespace.wait_for_rollout()


@pytest.mark.runs(PAGE, WITHOUT_HELM)
def test_a_restore_without_helm_discards_the_newer_indexes(reader: Reader) -> None:
    namespace, pod = reader.namespace, "couchdb-0"
    reader.variables["STATEFULSET"] = "couchdb"
    install_with_index_pvc(namespace)
    write_orders(reader, pod, "couchdb-admin")
    index = {"index": {"fields": ["day"]}, "ddoc": "days", "name": "all"}
    namespace.ask(pod, "/archive/_index", "POST", index)

    def archive_and_query(day: str) -> list[str]:
        namespace.ask(pod, "/archive/_bulk_docs", "POST", {"docs": [{"day": day}] * 10})
        rows = namespace.ask(pod, "/archive/_design/days/_view/all?reduce=false")["rows"]
        return [row["key"][0] for row in rows]

    take_snapshot(reader, f"data-{pod}")
    assert archive_and_query("undone") == ["undone"] * 10
    assert namespace.ask(pod, "/orders", "DELETE")["ok"]
    uids, indexes = namespace.uids(pod), namespace.get("pvc", f"views-{pod}")["metadata"]["uid"]

    fill_in("volumes.yaml", {})
    for mistake in ("", "mistyped", "data"):
        reader.replacements['"$PODS" &&'] = f'"$PODS" {mistake} &&'
        assert "several volumeClaimTemplates" in reader.fail(PAGE, WITHOUT_HELM)
    assert namespace.uids(pod) == uids

    reader.replacements['"$PODS" &&'] = '"$PODS" none &&'
    reader.fail(PAGE, WITHOUT_HELM, FAILING="set image")
    assert namespace.pods() == []
    assert namespace.get("pvc", f"views-{pod}")["metadata"]["uid"] == indexes

    reader.replacements['"$PODS" &&'] = '"$PODS" views &&'
    reader.follow(PAGE, WITHOUT_HELM, ADOPT)
    assert_noted_numbers(reader)
    assert namespace.get("pvc", f"views-{pod}")["metadata"]["uid"] != indexes
    assert archive_and_query("new") == ["new"] * 10


@pytest.mark.runs(PAGE, NEW_COOKIE)
@pytest.mark.runs(PROBLEMS, SCALE_WITH_KUBECTL)
def test_a_clone_is_separated_from_its_original(
    reader: Reader, cluster: ClusterRelease, other_namespace: Namespace
) -> None:
    original, third = reader.namespace, other_namespace
    for release in (cluster, replace(cluster, namespace=third.name)):
        release.succeed(*release.installation("replicas=1", "networkPolicy.enabled=false"))
    write_orders(reader)
    take_snapshot(reader)

    # The clone gets the original's cookie, and a policy without any effect.
    policy = Path("networkpolicy.yaml")
    policy.write_text(policy.read_text().replace("io/name: couchdb", "io/name: nothing"))
    clone = prepare_clone(reader)
    secret = original.get("secret", "db-couchdb") | {"metadata": {"name": "couchdb-admin"}}
    clone.kubectl("create", "--filename=-", text=json.dumps(secret))
    reader.follow(PAGE, CREATE_CLONE)
    clone.wait_for_job("couchdiscover").expect(6)
    wait_until(lambda: len(original.ask(POD, "/_membership")["cluster_nodes"]) == 2, 120)
    assert original.ask(POD, "/meanwhile?n=1&q=2", "PUT")["ok"]
    original.ask(POD, "/meanwhile/_bulk_docs", "POST", {"docs": [{}] * 30})
    assert original.count_own_documents(POD, "meanwhile") < 30

    copy_database("meanwhile", (original, POD), (third, POD))
    listed = reader.filling_in(POD=POD, DATABASE="meanwhile").follow(PROBLEMS, "pod=POD map=")
    reader.filling_in(REVISION=json.loads(listed)["_rev"]).follow(PROBLEMS, "revision=")
    wait_until(lambda: "meanwhile" not in clone.ask("couchdb-0", "/_all_dbs"), 60)

    host = f"couchdb-0.couchdb.{clone.name}.svc.cluster.local"
    in_clone = reader.filling_in(STATEFULSET="couchdb", NAMESPACE=clone.name, NUMBER="0")
    reader.filling_in(POD=POD, NAME=host).fail(PROBLEMS, "pod=POD member=")  # the clone still runs
    in_clone.follow(PROBLEMS, SCALE_WITH_KUBECTL)
    clone.wait_for_no_pods()
    reader.filling_in(POD=POD, NAME=host).follow(PROBLEMS, "pod=POD member=")
    copy_database("meanwhile", (third, POD), (original, POD))
    assert "Documents: 30" in reader.follow(PAGE, VERIFY, DATABASE="meanwhile")

    reader.fail(PAGE, NEW_COOKIE, FAILING="patch secret")
    assert clone.get("statefulset", "couchdb")["spec"]["replicas"] == 0
    reader.follow(PAGE, NEW_COOKIE)
    for side, pod in ((clone, "couchdb-0"), (original, POD)):
        assert len(side.ask(pod, "/_membership")["cluster_nodes"]) == 1
        assert side.ask(pod, "/orders")["doc_count"] == 20
        assert side.ask(pod, "/orders", "DELETE")["ok"]  # must not reach the other side
    reader.follow(PAGE, DELETE_CLONE)


@pytest.mark.runs(PROBLEMS, SCALE_WITH_HELM)
def test_one_snapshot_for_all_pods_of_a_release(reader: Reader, cluster: ClusterRelease) -> None:
    """Follows ``volume_duplicated`` in problems.md, which must leave Helm 4 without a conflict."""
    namespace, second = reader.namespace, "db-couchdb-1"
    cluster.succeed(*cluster.installation("replicas=2"))
    write_orders(reader)
    fill_in("snapshots.yaml", {f"data-{second}": PVC}, pods=2)
    reader.follow(PAGE, "kubectl create -f")

    # The restore notices one snapshot for two pods, but not two snapshots of one volume.
    names, uids = {"data-couchdb": "data-db-couchdb"}, namespace.uids(POD)
    fill_in("volumes.yaml", names | {"name: couchdb-1": "name: couchdb-0"}, pods=2)
    reader.fail(PAGE, REPLACE_PVCS, PODS="2")
    assert namespace.uids(POD) == uids
    fill_in("volumes.yaml", names, pods=2)
    reader.follow(PAGE, REPLACE_PVCS, PODS="2")
    wait_until(lambda: "volume_duplicated" in namespace.log_of_run(second), 180, pause=2)

    reader = reader.filling_in(POD=second, DATABASE="orders")
    reader.replacements["db charts/"] = "db ../../charts/"
    reader.variables["COUCHDISCOVER_STATEFULSET"] = "db-couchdb"
    reader.filling_in(NUMBER="1").fail(PROBLEMS, SCALE_WITH_HELM, FAILING="get statefulset")
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 2
    reader.filling_in(NUMBER="1").follow(PROBLEMS, SCALE_WITH_HELM)
    namespace.kubectl("wait", "--for=delete", f"pod/{second}", "--timeout=2m")
    assert namespace.couchdiscover("adopt", "--statefulset=db-couchdb")["exit_code"] == 0
    reader.follow(PROBLEMS, "set_aside()", "removed=")
    reader.filling_in(NUMBER="2").follow(PROBLEMS, SCALE_WITH_HELM, "couchdiscover run &&")

    assert [namespace.count_own_documents(pod, "orders") for pod in (POD, second)] == [20, 20]
    cluster.upgrade()
