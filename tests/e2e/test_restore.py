"""Follows docs/how-to/restore.md: a backup, restores, copies, a rename and disasters.

Only the snapshots themselves come from a stand-in (``tests/support/cluster/snapshots.py``). One pod
is enough, because ``tests/commands/adopt/test_page.py`` restores several nodes. The client writes
nothing between the backup and the last restore from it, so all of its documents must return.
"""

import base64
import json
import re
import sys
from contextlib import chdir, suppress
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.snapshots import RESTORE_SIZE, snapshot_api
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import CLUSTER_CHART, to_install
from tests.support.pages.remedies import copy_database
from tests.support.waiting import wait_until

PAGE = "docs/how-to/restore.md"
VERIFY = "couchdiscover check"
REPLACE_PVCS = "release="
WITHOUT_HELM = ': "${STATEFULSET:?}"'
START_AFTER_UNDO = "PODS="
TAKE_SNAPSHOTS = "kubectl create -f"
SAVE_FILES = "mkdir"
SAVE_HANDLES = "fields="
CREATE_NAMESPACE = "kubectl config set-context"
IMPORT = "kubectl apply -f import.yaml"
INSTALL = "helm install"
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
SCALE_WITH_HELM = "kubectl get statefulset db-couchdb"

POD, SECOND, PVC = "db-couchdb-0", "db-couchdb-1", "data-db-couchdb-0"
OUR_PODS = "--selector=couchdiscover/statefulset=db-couchdb"
ORDERS = 20
NOTED = "Application databases: 3.", f"Documents: {ORDERS}"
"""What the reader has counted before the backup."""


@pytest.fixture(scope="module")
def reader(reader, cluster, folder, other_namespace):
    """A reader with a stand-in for snapshots, who has filled in the page's variables."""
    namespace, clone = reader.namespace, f"{reader.namespace.name}-clone"
    driver = f"PYTHONPATH={ROOT} {sys.executable} -m tests.support.cluster.snapshots {folder}"
    reader.variables |= {
        "NAMESPACE": namespace.name,
        "STATEFULSET": "db-couchdb",
        "BACKUP": "monday",
        "FOLDER": str(folder / "backup"),
        "PODS": "1",
        "COUCHDB_IMAGE": cluster.couchdb_image,
        "DATABASE": "orders",
        "CLONE": clone,
        "AFTER_CREATING": f"env -u AFTER_CREATING {driver} {cluster.couchdb_image} "
        f"{namespace.name} {other_namespace.name} {clone}",
    }
    with snapshot_api(namespace), chdir("examples/restore"):
        yield reader
    namespace.kubectl("delete", "namespace", clone, "--ignore-not-found", "--wait=false")


@pytest.fixture
def clone(reader):
    namespace = replace(reader.namespace, name=reader.variables["CLONE"])
    yield namespace
    print(namespace.describe())


def saved_secrets(reader):
    """Returns the values of the Secret in the backup."""
    text = Path(reader.variables["FOLDER"], "credentials.json").read_text()
    secret, _ = json.JSONDecoder().raw_decode(text)
    return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}


def login(reader):
    return f"admin:{saved_secrets(reader)['COUCHDB_PASSWORD']}"


def assert_noted_numbers(reader, **variables):
    """By default, it logs in with the password of the first installation."""
    output = reader.follow(PAGE, VERIFY, **{"LOGIN": login(reader)} | variables)
    assert [text for text in NOTED if text not in output] == []


def assert_saved_uuid(reader, pod):
    saved = Path(reader.variables["FOLDER"], "credentials.json").read_text()
    assert f"uuid = {reader.namespace.ask(pod, '/')['uuid']}" in saved


def fill_in(name, replacements, pods=1):
    """Writes a file of the example with these replacements, and with entries for so many pods."""
    entries = (ROOT / "examples/restore" / name).read_text().split("---\n")
    text = "---\n".join(entries[: len(entries) // 3 * pods])
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    Path(name).write_text(text)


def fill_in_import(reader, namespace):
    *_, driver, handle = Path(reader.variables["FOLDER"], "handles.txt").read_text().split()
    fill_in("import.yaml", {"copy": namespace, "DRIVER": driver, "HANDLE-OF-COUCHDB-0": handle})


def create_orders(namespace):
    assert namespace.ask(POD, "/orders", "PUT")["ok"]
    orders = [{"_id": f"order{number}"} for number in range(ORDERS)]
    namespace.ask(POD, "/orders/_bulk_docs", "POST", {"docs": orders})


def replicate_to_archive(reader):
    """Replicates ``orders``, and returns how many documents the replication has looked at."""
    password = reader.namespace.bash(POD, 'printf %s "$COUCHDB_PASSWORD"')
    url = f"http://admin:{password}@127.0.0.1:5984"
    body = {"source": f"{url}/orders", "target": f"{url}/archive"}
    result = reader.namespace.ask(POD, "/_replicate", "POST", body)
    return 0 if result.get("no_changes") else result["history"][0]["missing_checked"]


def set_reclaim_policy(namespace, policy):
    """Sets the policy of the pod's volume, and returns the volume's name."""
    volume = namespace.get("pvc", PVC)["spec"]["volumeName"]
    change = json.dumps({"spec": {"persistentVolumeReclaimPolicy": policy}})
    namespace.kubectl("patch", "pv", volume, "--patch", change)
    return volume


def assert_budget_allows_a_drain(namespace):
    """The disruption budget must allow an eviction with fewer than three pods too."""
    namespace.kubectl("wait", "pdb", "--all", "--for=jsonpath={.status.disruptionsAllowed}=1")


@pytest.mark.runs(PAGE, TAKE_SNAPSHOTS, SAVE_FILES, SAVE_HANDLES, VERIFY)
def test_a_backup_is_taken(namespace, cluster, reader, client):
    cluster.succeed(*cluster.installation("replicas=1", "networkPolicy.enabled=false"))
    assert_budget_allows_a_drain(namespace)
    client.start(databases=["events"])
    create_orders(namespace)
    assert namespace.ask(POD, "/orders/_local/own", "PUT", {})["ok"]
    assert namespace.ask(POD, "/archive", "PUT")["ok"]
    assert replicate_to_archive(reader) == ORDERS

    client.stop()
    fill_in("snapshots.yaml", {"name: couchdb-": "name: monday-"})
    reader.follow(PAGE, TAKE_SNAPSHOTS, SAVE_FILES, SAVE_HANDLES)
    Path("snapshots.yaml").unlink()  # it is no part of the backup
    reader.fail(PAGE, SAVE_FILES)  # it must not overwrite a backup
    assert_noted_numbers(reader)


def test_no_log_contains_a_secret(namespace, reader):
    secrets = saved_secrets(reader) | {"rotated": "a-rotated-secret"}
    del secrets["COUCHDB_USER"]
    namespace.ask(POD, "/_node/_local/_config/_reload", "POST", {})  # briefly closes the node
    wait_until(lambda: namespace.ask(POD, "/_up")["status"] == "ok", 120, pause=1)
    namespace.ask(POD, "/_node/_local/_config/chttpd_auth/secret", "PUT", secrets["rotated"])
    logs = namespace.kubectl("logs", OUR_PODS, "--all-containers", "--tail=-1")
    assert "chttpd_auth" in logs
    assert [key for key, value in secrets.items() if value in logs] == []


@pytest.mark.runs(PAGE, REPLACE_PVCS, ADOPT, FORGET_CHECKPOINTS)
def test_a_deleted_database_returns_with_a_restore_in_place(namespace, cluster, reader, folder):
    assert namespace.ask(POD, "/archive/later", "PUT", {})["ok"]
    assert namespace.ask(POD, "/orders", "DELETE")["ok"]
    uids = namespace.uids(POD)
    reader.fail(PAGE, REPLACE_PVCS, COUCHDB_IMAGE="")
    assert "Cannot find VolumeSnapshot monday-1" in reader.fail(PAGE, REPLACE_PVCS, PODS="2")
    assert namespace.uids(POD) == uids

    set_reclaim_policy(namespace, "Delete")  # as a provisioner would, but the undo needs the volume
    other_image = namespace.images[f"{OUR_IMAGE}/couchdb"]  # contains the same CouchDB
    output = reader.follow(PAGE, REPLACE_PVCS, COUCHDB_IMAGE=other_image)
    (folder / "undo").write_text(re.findall(r"To undo, run `(.*)`", output)[-1])
    reader.follow(PAGE, ADOPT)
    assert_noted_numbers(reader)
    assert namespace.ask(POD, "/archive/later")["error"] == "not_found"
    assert namespace.couchdb_container(POD)["image"] == other_image
    assert namespace.get("pvc", PVC)["spec"]["resources"]["requests"]["storage"] == RESTORE_SIZE

    reader.fail(PAGE, FORGET_CHECKPOINTS, LOGIN=login(reader), FAILING="port-forward")
    assert replicate_to_archive(reader) == 0, "the restored checkpoint must still exist"
    reader.follow(PAGE, FORGET_CHECKPOINTS, LOGIN=login(reader))
    assert replicate_to_archive(reader) == ORDERS
    assert namespace.ask(POD, "/orders/_local/own")["_id"] == "_local/own"


def test_helm_still_manages_the_restored_statefulset(namespace):
    refusal = namespace.couchdiscover("scale", "--statefulset=db-couchdb", "--replicas=2")
    assert "`helm upgrade`" in refusal["message"]
    # Helm 4 reports a conflict only for a field whose value it would change.
    fields = namespace.get("statefulset/db-couchdb", "--show-managed-fields")["metadata"]
    owners = {each["manager"] for each in fields["managedFields"] if "f:spec" in each["fieldsV1"]}
    assert owners == {"helm"}


@pytest.mark.runs(PAGE, START_AFTER_UNDO, ADOPT)
def test_the_restore_is_undone(namespace, cluster, reader, folder):
    reader.paste((folder / "undo").read_text())
    assert namespace.pods() == []
    reader.fail(PAGE, START_AFTER_UNDO)  # the backup's values are still set
    before = {"PODS_BEFORE": "1", "IMAGE_BEFORE": cluster.couchdb_image}
    reader.follow(PAGE, START_AFTER_UNDO, ADOPT, **before)
    assert namespace.ask(POD, "/archive/later")["_id"] == "later"
    assert "orders" not in namespace.ask(POD, "/_all_dbs")


def edit_the_clones_files(reader):
    """Names the images, as the page says, and gives the view indexes a PVC of their own."""
    name, _, tag = reader.namespace.images[OUR_IMAGE].rpartition(":")
    path = Path("../image/kustomization.yaml")
    images = [{"name": OUR_IMAGE, "newName": name, "newTag": tag}]
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | {"images": images}))

    path = Path("../statefulset/couchdb.yaml")
    text = re.sub(
        r"docker.io/library/couchdb:\S+", reader.variables["COUCHDB_IMAGE"], path.read_text()
    )
    *others, settings, statefulset = yaml.safe_load_all(text)
    settings["data"]["settings.ini"] += "[couchdb]\nview_index_dir = /views\n"
    spec = statefulset["spec"]
    spec["replicas"] = 1
    (data,) = spec["volumeClaimTemplates"]
    spec["volumeClaimTemplates"] = [data | {"metadata": {"name": "views"}}, data]
    couchdb, _ = spec["template"]["spec"]["containers"]
    couchdb["resources"] = {}
    couchdb["volumeMounts"].append({"name": "views", "mountPath": "/views"})
    path.write_text(yaml.safe_dump_all([*others, settings, statefulset]))


@pytest.mark.runs(PAGE, PREPARE_CLONE, CREATE_CLONE, WAIT_FOR_JOB, PRINT_PASSWORD, ALLOW_COPY)
def test_the_deleted_database_is_copied_from_a_clone(namespace, reader, clone):
    reader.follow(PAGE, PREPARE_CLONE)
    fill_in_import(reader, clone.name)
    edit_the_clones_files(reader)
    reader.fail(PAGE, CREATE_CLONE, PODS="2")  # there is no second snapshot
    assert clone.get("statefulsets")["items"] == []
    assert NOTED[0] in reader.follow(PAGE, CREATE_CLONE, WAIT_FOR_JOB)
    clone.wait_for_rollout()
    names = {"NAMESPACE": clone.name, "STATEFULSET": "couchdb"}
    password = reader.follow(PAGE, PRINT_PASSWORD, **names)
    assert_noted_numbers(reader, **names, LOGIN=f"admin:{password}")

    reader.follow(PAGE, ALLOW_COPY)
    copy_database("orders", (clone, "couchdb-0"), (namespace, POD))
    assert_noted_numbers(reader)
    assert namespace.ask(POD, "/archive/later")["_id"] == "later"
    assert len(namespace.ask(POD, "/_membership")["all_nodes"]) == 1


@pytest.mark.runs(PAGE, WITHOUT_HELM, ADOPT_NAMES)
def test_a_restore_without_helm_discards_the_newer_indexes(reader, clone):
    """It restores the clone, whose snapshot also brings back the original's node name."""
    pod = "couchdb-0"

    def archive_and_query(day):
        index = {"index": {"fields": ["day"]}, "ddoc": "days", "name": "all"}
        clone.ask(pod, "/archive/_index", "POST", index)
        clone.ask(pod, "/archive/_bulk_docs", "POST", {"docs": [{"day": day}] * 10})
        rows = clone.ask(pod, "/archive/_design/days/_view/all?reduce=false")["rows"]
        return [row["key"][0] for row in rows]

    assert archive_and_query("undone") == ["undone"] * 10
    assert clone.ask(pod, "/orders", "DELETE")["ok"]
    uids, indexes = clone.uids(pod), clone.get("pvc", f"views-{pod}")["metadata"]["uid"]
    there = reader.filling_in()
    there.replacements = {"kubectl s": f"kubectl --namespace={clone.name} s"}
    there.variables = reader.variables | {"STATEFULSET": "couchdb", "BACKUP": "couchdb"}
    there.variables |= {"NAMESPACE": clone.name, "COUCHDISCOVER_NAMESPACE": clone.name}
    there.fail(PAGE, WITHOUT_HELM, COUCHDB_IMAGE="")
    assert "--index-template" in there.fail(PAGE, WITHOUT_HELM)
    assert clone.uids(pod) == uids

    there.replacements["volume restore"] = "volume restore --index-template views"
    there.follow(PAGE, WITHOUT_HELM, ADOPT_NAMES)
    assert clone.ask(pod, "/orders")["doc_count"] == ORDERS
    assert clone.get("pvc", f"views-{pod}")["metadata"]["uid"] != indexes
    assert archive_and_query("new") == ["new"] * 10


@pytest.mark.runs(PAGE, DELETE_CLONE)
def test_only_the_clone_is_deleted(namespace, reader):
    clone = reader.variables["CLONE"]
    fill_in_import(reader, clone)
    assert "Nothing was deleted" in reader.follow(PAGE, DELETE_CLONE, CLONE=namespace.name)
    reader.follow(PAGE, DELETE_CLONE)
    assert clone not in namespace.kubectl("get", "namespaces,volumesnapshotcontents")
    assert namespace.get("volumesnapshot", "monday-0")["status"]["readyToUse"]


def test_a_copy_of_the_volumes_and_the_secret_does_not_reach_the_original(
    namespace, other_namespace, cluster, reader
):
    """Neither release has a NetworkPolicy, and both have the same Erlang cookie."""
    copy, backup = other_namespace, reader.variables["FOLDER"]
    fill_in_import(reader, copy.name)
    reader.paste(
        f"kubectl -n {copy.name} create -f {backup}/credentials.json -f import.yaml &&\n"
        f"couchdiscover volume restore -n {copy.name} -s db-couchdb couchdb-0"
    )
    release = replace(cluster, namespace=copy.name)
    chart = str(to_install(CLUSTER_CHART))
    release.succeed("install", "db", chart, "--no-hooks", f"--values={backup}/values.yaml")

    def members():
        with suppress(AssertionError, ValueError):  # until CouchDB has started
            return copy.ask(POD, "/_membership")
        return {}

    (original,) = namespace.ask(POD, "/_membership")["cluster_nodes"]
    wait_until(lambda: original in members().get("cluster_nodes", ()), 180, pause=2)
    copy.bash(POD, "sleep 10")  # CouchDB connects to its members at once
    assert original not in members()["all_nodes"]
    copy.ask(POD, "/orders", "DELETE")
    assert namespace.ask(POD, "/_membership")["all_nodes"] == [original]
    assert namespace.ask(POD, "/orders")["doc_count"] == ORDERS
    release.succeed("uninstall", "db", "--no-hooks")


@pytest.mark.runs(PAGE, COPY_CREDENTIALS, UNINSTALL, ATTACH)
def test_a_renamed_release_keeps_documents_password_and_uuid(namespace, reader, client):
    assert "still uses PVC" in reader.fail(PAGE, ATTACH)
    reader.follow(PAGE, COPY_CREDENTIALS, UNINSTALL)
    reader.fail(PAGE, UNINSTALL)  # the release is gone, and its values must stay in the file
    assert "couchdiscover:" in Path("my-values.yaml").read_text()
    # The old release's documented clean-up must not take anything from the new one.
    namespace.kubectl("delete", "secret/db-couchdb", "configmap/db-couchdb-uuid")
    reader.follow(PAGE, ATTACH)
    client.pod = "orders-couchdb-0"
    assert namespace.get("pvc", OUR_PODS)["items"] == []
    assert_noted_numbers(reader, STATEFULSET="orders-couchdb")
    assert_saved_uuid(reader, client.pod)


@pytest.mark.runs(PAGE, CREATE_NAMESPACE, IMPORT, INSTALL)
def test_a_lost_namespace_returns_from_the_backup(namespace, reader, client):
    # A new Kubernetes cluster would not have the VolumeSnapshotContent either.
    content = namespace.get("volumesnapshot/monday-0")["status"]["boundVolumeSnapshotContentName"]
    namespace.kubectl("delete", f"namespace/{namespace.name}", f"volumesnapshotcontent/{content}")
    fill_in_import(reader, namespace.name)
    reader.follow(PAGE, CREATE_NAMESPACE, IMPORT, INSTALL)
    assert_noted_numbers(reader)
    assert_saved_uuid(reader, POD)
    client.start(databases=["events"])


@pytest.mark.runs(PAGE, CREATE_NAMESPACE, ATTACH_SURVIVORS, INSTALL)
def test_a_volume_that_survives_its_namespace_has_more_than_the_backup(namespace, reader, client):
    volume = set_reclaim_policy(namespace, "Retain")
    client.stop()
    namespace.kubectl("delete", "namespace", namespace.name)
    namespace.kubectl("create", "namespace", namespace.name)  # which must not stop the block
    reader.filling_in(VOLUMES=volume).follow(PAGE, CREATE_NAMESPACE, ATTACH_SURVIVORS, INSTALL)
    assert_noted_numbers(reader)


def test_after_the_loss_of_all_volumes_only_a_new_installation_starts_empty(
    namespace, cluster, client
):
    client.forget()
    cluster.upgrade("labels.changed=yes")  # an upgrade keeps the record that there is a cluster
    namespace.kubectl("delete", "pvc", "--all", "--wait=false")
    namespace.kubectl("delete", "pods", OUR_PODS)
    wait_until(lambda: "there should be a cluster" in namespace.log_of_run(POD), 300, pause=2)
    assert not namespace.get("statefulset", "db-couchdb")["status"].get("readyReplicas")

    cluster.succeed("uninstall", "db")
    namespace.wait_for_no_pods()
    cluster.succeed(*cluster.installation("replicas=2"))
    assert_budget_allows_a_drain(namespace)
    client.start(databases=["events"])


@pytest.mark.runs(PROBLEMS, SCALE_WITH_HELM)
def test_one_snapshot_for_all_pods_is_reported_and_repaired(namespace, cluster, reader, client):
    """Follows ``volume_duplicated`` in problems.md, which must leave Helm 4 without a conflict."""
    client.stop()
    fill_in("snapshots.yaml", {f"data-{SECOND}": PVC, "name: couchdb-": "name: friday-"}, pods=2)
    # The restore cannot notice that both snapshots are of the same volume.
    reader.follow(PAGE, TAKE_SNAPSHOTS, REPLACE_PVCS, BACKUP="friday", PODS="2")
    wait_until(lambda: "volume_duplicated" in namespace.log_of_run(SECOND), 180, pause=2)

    reader.replacements = {"db charts/": "db ../../charts/", "db-couchdb-3": SECOND}
    reader.filling_in(NUMBER="1").fail(PROBLEMS, SCALE_WITH_HELM, FAILING="get statefulset")
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 2
    reader.filling_in(NUMBER="1").follow(PROBLEMS, SCALE_WITH_HELM)
    namespace.kubectl("wait", "--for=delete", f"pod/{SECOND}", "--timeout=2m")
    assert namespace.couchdiscover("adopt", "--statefulset=db-couchdb")["exit_code"] == 0
    reader.follow("docs/how-to/volumes.md", "couchdiscover volume replace db-couchdb-3")
    reader.filling_in(NUMBER="2").follow(PROBLEMS, SCALE_WITH_HELM)
    namespace.wait_for_rollout("statefulset/db-couchdb")
    assert len(namespace.ask(POD, "/_membership")["all_nodes"]) == 2
