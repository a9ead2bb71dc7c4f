"""Follows docs/how-to/restore.md with one or two pods: backup, restores, clone and rename.

Only the snapshots themselves come from a stand-in (``tests/support/cluster/snapshots.py``).
``tests/commands/adopt/test_page.py`` restores several nodes.
"""

import base64
import json
import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.kubectl import statefulset_patch
from tests.support.cluster.snapshots import RESTORE_SIZE, snapshot_api
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.pages.remedies import copy_database
from tests.support.waiting import wait_until

PAGE = "docs/how-to/restore.md"
VERIFY = "couchdiscover check"
REPLACE_PVCS = "release="
WITHOUT_HELM = ': "${STATEFULSET:?}"'
START_AFTER_UNDO = "PODS="
SAVE_FILES = "mkdir"
SAVE_HANDLES = "fields="
CREATE_NAMESPACE = "kubectl config set-context"
IMPORT = "kubectl apply -f import.yaml"
COPY_CREDENTIALS = "jq '.metadata.name"
UNINSTALL = "values=$(helm"
ATTACH = "couchdiscover volume attach --statefulset"
ATTACH_SURVIVORS = "couchdiscover volume attach VOLUMES"
PREPARE_CLONE = 'kubectl create namespace "${CLONE'
ALLOW_COPY = "kubectl apply --namespace"
ADOPT = "couchdiscover adopt -n"
ADOPT_NAMES = "couchdiscover adopt --replications"
FORGET_CHECKPOINTS = "kubectl port-forward"
CREATE_CLONE = 'kubectl --namespace "${CLONE:?}" apply'
WAIT_FOR_JOB = 'kubectl --namespace "${CLONE:?}" wait'
DELETE_CLONE = "if kubectl get namespace"
PRINT_PASSWORD = 'kubectl --namespace "${NAMESPACE:?}" get'

PROBLEMS = "docs/reference/problems.md"
REPAIRS = "docs/how-to/repairs.md"
RESTART = "kubectl get pvc"
SCALE_WITH_HELM = "kubectl get statefulset db-couchdb"


pytestmark = pytest.mark.timeout(2400)

POD, PVC = "db-couchdb-0", "data-db-couchdb-0"
NOTED = "Application databases: 2.", "Documents: 20"


@pytest.fixture
def reader(reader, cluster, tmp_path, monkeypatch):
    """A reader with a stand-in for snapshots, who has filled in the page's variables."""
    namespace = reader.namespace
    monkeypatch.chdir("examples/restore")
    clone = f"{namespace.name}-copy"
    reader.follow(REPAIRS, "couch() {")
    with snapshot_api(namespace):
        driver = (
            f"env PYTHONPATH={ROOT} {sys.executable} -m tests.support.cluster.snapshots {tmp_path}"
        )
        reader.variables |= {
            "NAMESPACE": namespace.name,
            "STATEFULSET": "db-couchdb",
            "BACKUP": "monday",
            "FOLDER": str(tmp_path / "backup"),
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


def write_orders(reader, pod=POD, secret="db-couchdb"):
    """Creates the databases and documents of ``NOTED``, and gives the reader the password."""
    namespace = reader.namespace
    for path, body in (("/orders", None), ("/archive", None), ("/orders/_local/own", {})):
        assert namespace.ask(pod, path, "PUT", body)["ok"]
    orders = [{"_id": f"order{number}"} for number in range(20)]
    namespace.ask(pod, "/orders/_bulk_docs", "POST", {"docs": orders})
    password = namespace.get("secret", secret)["data"]["COUCHDB_PASSWORD"]
    reader.variables["LOGIN"] = f"admin:{base64.b64decode(password).decode()}"


def take_snapshot(reader, pvc=PVC):
    fill_in("snapshots.yaml", {PVC: pvc, "name: couchdb-": "name: monday-"})
    reader.follow(PAGE, "kubectl create -f")


def take_backup(reader):
    take_snapshot(reader)
    reader.follow(PAGE, SAVE_FILES, SAVE_HANDLES)
    Path("snapshots.yaml").unlink()  # it is no part of the backup


def fill_in_import(reader, namespace):
    *_, driver, handle = Path(reader.variables["FOLDER"], "handles.txt").read_text().split()
    fill_in("import.yaml", {"copy": namespace, "DRIVER": driver, "HANDLE-OF-COUCHDB-0": handle})


def fill_in(name, replacements, pods=1):
    """Writes a file of the example with these replacements, and with entries for so many pods."""
    entries = (ROOT / "examples/restore" / name).read_text().split("---\n")
    text = "---\n".join(entries[: len(entries) // 3 * pods])
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    Path(name).write_text(text)


def assert_noted_numbers(reader, **variables):
    output = reader.follow(PAGE, VERIFY, **variables)
    assert [text for text in NOTED if text not in output] == []


def restore_in_place(reader):
    """Returns the command that undoes the restore."""
    namespace = reader.namespace
    uids = namespace.uids(POD)
    reader.fail(PAGE, REPLACE_PVCS, COUCHDB_IMAGE="")
    assert "Cannot find VolumeSnapshot monday-1" in reader.fail(PAGE, REPLACE_PVCS, PODS="2")
    assert namespace.uids(POD) == uids

    # As a provisioner would set it. The undo needs the volume nevertheless.
    volume = namespace.get("pvc", PVC)["spec"]["volumeName"]
    policy = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})
    namespace.kubectl("patch", "pv", volume, "--patch", policy)
    other_image = namespace.images[f"{OUR_IMAGE}/couchdb"]  # contains the same CouchDB
    output = reader.follow(PAGE, REPLACE_PVCS, COUCHDB_IMAGE=other_image)
    reader.follow(PAGE, ADOPT)
    assert_noted_numbers(reader)
    assert namespace.ask(POD, "/archive/later")["error"] == "not_found"
    assert namespace.couchdb_container(POD)["image"] == other_image
    assert namespace.get("pvc", PVC)["spec"]["resources"]["requests"]["storage"] == RESTORE_SIZE
    return str(re.findall(r"To undo, run `(.*)`", output)[-1])


def assert_helm_manages_the_release(namespace, cluster):
    """``volume restore`` has written to the StatefulSet, which must not take it from Helm."""
    refusal = namespace.couchdiscover("scale", "--statefulset=db-couchdb", "--replicas=2")
    assert "`helm upgrade`" in refusal["message"]
    # Helm 4 reports a conflict only for a field whose value it would change.
    fields = namespace.get("statefulset/db-couchdb", "--show-managed-fields")["metadata"]
    owners = {each["manager"] for each in fields["managedFields"] if "f:spec" in each["fieldsV1"]}
    assert owners == {"helm"}
    cluster.upgrade()


def undo_the_restore(reader, command):
    reader.paste(command)
    assert reader.namespace.pods() == []
    reader.fail(PAGE, START_AFTER_UNDO)  # the backup's values are still set
    image = reader.variables["COUCHDB_IMAGE"]
    reader.follow(PAGE, START_AFTER_UNDO, ADOPT, PODS_BEFORE="1", IMAGE_BEFORE=image)
    assert reader.namespace.ask(POD, "/archive/later")["_id"] == "later"
    assert "orders" not in reader.namespace.ask(POD, "/_all_dbs")


def replicate_to_archive(reader):
    """Replicates ``orders``, and returns how many documents the replication has looked at."""
    url = f"http://{reader.variables['LOGIN']}@127.0.0.1:5984"
    body = {"source": f"{url}/orders", "target": f"{url}/archive"}
    result = reader.namespace.ask(POD, "/_replicate", "POST", body)
    return 0 if result.get("no_changes") else int(result["history"][0]["missing_checked"])


def forget_checkpoints(reader):
    reader.fail(PAGE, FORGET_CHECKPOINTS, FAILING="port-forward")
    assert replicate_to_archive(reader) == 0, "the restored checkpoint must still exist"
    reader.follow(PAGE, FORGET_CHECKPOINTS)
    assert replicate_to_archive(reader) == 20
    assert reader.namespace.ask(POD, "/orders/_local/own")["_id"] == "_local/own"


def name_images(reader):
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


def prepare_clone(reader):
    """Takes the steps before the clone is created, and returns its namespace."""
    clone = replace(reader.namespace, name=reader.variables["CLONE"])
    reader.follow(PAGE, PREPARE_CLONE)
    fill_in_import(reader, clone.name)
    name_images(reader)
    return clone


def copy_orders_from_a_clone(reader):
    original, clone = reader.namespace, prepare_clone(reader)
    reader.fail(PAGE, CREATE_CLONE, PODS="2")  # there is no second snapshot
    assert clone.get("statefulsets")["items"] == []
    assert NOTED[0] in reader.follow(PAGE, CREATE_CLONE, WAIT_FOR_JOB)
    clone.wait_for_rollout()

    names = {"NAMESPACE": clone.name, "STATEFULSET": "couchdb"}
    names["LOGIN"] = f"admin:{reader.follow(PAGE, PRINT_PASSWORD, **names)}"
    assert_noted_numbers(reader, **names)

    reader.follow(PAGE, ALLOW_COPY)
    copy_database("orders", (clone, "couchdb-0"), (original, POD))
    assert_noted_numbers(reader)
    assert original.ask(POD, "/archive/later")["_id"] == "later"
    assert len(original.ask(POD, "/_membership")["all_nodes"]) == 1
    return clone


def rename_the_node_and_delete(reader, clone):
    original, names = reader.namespace, {"NAMESPACE": clone.name, "STATEFULSET": "couchdb"}
    # With OnDelete, only the page's block restarts the pod, although it is the only one.
    host = f"couchdb-0.couchdb.{clone.name}.svc"
    strategy = {"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}}
    clone.kubectl("patch", "statefulset/couchdb", "--patch", json.dumps(strategy))
    clone.kubectl("set", "env", "statefulset/couchdb", f"NODENAME={host}")
    in_clone = reader.filling_in(POD="couchdb-0")
    in_clone.replacements = {"kubectl ": f"kubectl --namespace={clone.name} "}
    in_clone.follow(REPAIRS, RESTART)
    reader.follow(PAGE, ADOPT_NAMES, **names)
    assert clone.ask("couchdb-0", "/_node/_local")["name"] == f"couchdb@{host}"
    assert clone.ask("couchdb-0", "/orders")["doc_count"] == 20

    assert "Nothing was deleted" in reader.follow(PAGE, DELETE_CLONE, CLONE=original.name)
    reader.follow(PAGE, DELETE_CLONE)
    assert clone.name not in original.kubectl("get", "namespaces,volumesnapshotcontents")
    assert original.get("volumesnapshot", "monday-0")["status"]["readyToUse"]


@pytest.mark.runs(PAGE, VERIFY, "kubectl create -f", REPLACE_PVCS, ADOPT, FORGET_CHECKPOINTS)
@pytest.mark.runs(PAGE, START_AFTER_UNDO, PREPARE_CLONE, CREATE_CLONE, WAIT_FOR_JOB)
@pytest.mark.runs(PAGE, PRINT_PASSWORD, ALLOW_COPY, ADOPT_NAMES, DELETE_CLONE)
def test_a_deleted_database_returns_with_a_restore_and_from_a_clone(reader, cluster):
    namespace = reader.namespace
    cluster.succeed(*cluster.installation("replicas=1"))
    write_orders(reader)
    assert replicate_to_archive(reader) == 20
    take_backup(reader)
    assert namespace.ask(POD, "/archive/later", "PUT", {})["ok"]
    assert namespace.ask(POD, "/orders", "DELETE")["ok"]

    undo = restore_in_place(reader)
    forget_checkpoints(reader)
    assert_helm_manages_the_release(namespace, cluster)
    undo_the_restore(reader, undo)
    rename_the_node_and_delete(reader, copy_orders_from_a_clone(reader))


def rename_the_release(reader):
    namespace = reader.namespace
    assert "still uses PVC" in reader.fail(PAGE, ATTACH)
    reader.follow(PAGE, COPY_CREDENTIALS, UNINSTALL)
    reader.fail(PAGE, UNINSTALL)  # the release is gone, and its values must stay in the file
    assert "couchdiscover:" in Path("my-values.yaml").read_text()
    # The old release's documented clean-up must not take anything from the new one.
    namespace.kubectl("delete", "secret/db-couchdb", "configmap/db-couchdb-uuid")
    reader.follow(PAGE, ATTACH)
    assert namespace.get("pvc", "--selector=couchdiscover/statefulset=db-couchdb")["items"] == []


@pytest.mark.runs(PAGE, SAVE_FILES, SAVE_HANDLES, COPY_CREDENTIALS, UNINSTALL, ATTACH)
@pytest.mark.runs(PAGE, CREATE_NAMESPACE, IMPORT, "helm install")
def test_documents_password_and_uuid_survive_a_rename_and_the_loss_of_the_namespace(
    reader, cluster
):
    namespace = reader.namespace
    cluster.succeed(*cluster.installation("replicas=1"))
    write_orders(reader)
    uuid = namespace.ask(POD, "/")["uuid"]
    take_backup(reader)
    reader.fail(PAGE, SAVE_FILES)  # it must not overwrite a backup

    rename_the_release(reader)
    assert_noted_numbers(reader, STATEFULSET="orders-couchdb")  # logs in with the first password
    assert namespace.ask("orders-couchdb-0", "/")["uuid"] == uuid

    # A new Kubernetes cluster would not have the VolumeSnapshotContent either.
    content = namespace.get("volumesnapshot/monday-0")["status"]["boundVolumeSnapshotContentName"]
    namespace.kubectl("delete", f"namespace/{namespace.name}", f"volumesnapshotcontent/{content}")
    fill_in_import(reader, namespace.name)
    reader.follow(PAGE, CREATE_NAMESPACE, IMPORT, "helm install")
    assert_noted_numbers(reader)
    assert namespace.ask(POD, "/")["uuid"] == uuid


@pytest.mark.runs(PAGE, CREATE_NAMESPACE, ATTACH_SURVIVORS, "helm install")
def test_a_volume_that_has_survived_its_namespace_has_more_than_the_backup(reader, cluster):
    namespace = reader.namespace
    cluster.succeed(*cluster.installation("replicas=1"))
    write_orders(reader)
    take_backup(reader)
    assert namespace.ask(POD, "/archive/later", "PUT", {})["ok"]
    volume = namespace.get("pvc", PVC)["spec"]["volumeName"]
    policy = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
    namespace.kubectl("patch", "pv", volume, "--patch", policy)
    namespace.kubectl("delete", f"namespace/{namespace.name}")

    namespace.kubectl("create", "namespace", namespace.name)  # which must not stop the block
    reader.filling_in(VOLUMES=volume).follow(
        PAGE, CREATE_NAMESPACE, ATTACH_SURVIVORS, "helm install"
    )
    assert_noted_numbers(reader)
    assert namespace.ask(POD, "/archive/later")["_id"] == "later"


def install_with_index_pvc(namespace):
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
def test_a_restore_without_helm_discards_the_newer_indexes(reader):
    namespace, pod = reader.namespace, "couchdb-0"
    reader.variables["STATEFULSET"] = "couchdb"
    install_with_index_pvc(namespace)
    write_orders(reader, pod, "couchdb-admin")
    index = {"index": {"fields": ["day"]}, "ddoc": "days", "name": "all"}
    namespace.ask(pod, "/archive/_index", "POST", index)

    def archive_and_query(day):
        namespace.ask(pod, "/archive/_bulk_docs", "POST", {"docs": [{"day": day}] * 10})
        rows = namespace.ask(pod, "/archive/_design/days/_view/all?reduce=false")["rows"]
        return [row["key"][0] for row in rows]

    take_snapshot(reader, f"data-{pod}")
    assert archive_and_query("undone") == ["undone"] * 10
    assert namespace.ask(pod, "/orders", "DELETE")["ok"]
    uids, indexes = namespace.uids(pod), namespace.get("pvc", f"views-{pod}")["metadata"]["uid"]

    reader.fail(PAGE, WITHOUT_HELM, COUCHDB_IMAGE="")
    assert "--index-template" in reader.fail(PAGE, WITHOUT_HELM)
    assert namespace.uids(pod) == uids

    reader.replacements["volume restore"] = "volume restore --index-template views"
    reader.follow(PAGE, WITHOUT_HELM, ADOPT)
    assert_noted_numbers(reader)
    assert namespace.get("pvc", f"views-{pod}")["metadata"]["uid"] != indexes
    assert archive_and_query("new") == ["new"] * 10


@pytest.mark.runs(PROBLEMS, SCALE_WITH_HELM)
def test_one_snapshot_for_all_pods_of_a_release(reader, cluster):
    """Follows ``volume_duplicated`` in problems.md, which must leave Helm 4 without a conflict."""
    namespace, second = reader.namespace, "db-couchdb-1"
    cluster.succeed(*cluster.installation("replicas=2"))
    write_orders(reader)
    fill_in("snapshots.yaml", {f"data-{second}": PVC, "name: couchdb-": "name: monday-"}, pods=2)
    reader.follow(PAGE, "kubectl create -f")

    # The restore cannot notice that both snapshots are of the same volume.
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
    reader.replacements["db-couchdb-3"] = second
    reader.follow("docs/how-to/volumes.md", "couchdiscover volume replace db-couchdb-3")
    reader.filling_in(NUMBER="2").follow(PROBLEMS, SCALE_WITH_HELM, "couchdiscover run &&")

    assert [namespace.count_own_documents(pod, "orders") for pod in (POD, second)] == [20, 20]
    cluster.upgrade()
