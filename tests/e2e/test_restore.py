"""Follows docs/how-to/restore.md with a release of one pod: backup, restore, clone and rename.

Only the snapshots themselves come from a stand-in (``tests/support/snapshots.py``).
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

from tests.support.examples import OUR_IMAGE, ROOT
from tests.support.guide_reader import Reader
from tests.support.helm import ClusterRelease
from tests.support.kubectl import Namespace
from tests.support.snapshots import snapshot_api

PAGE = "docs/how-to/restore.md"
VERIFY = "couchdiscover check"
REPLACE_PVCS = "pvc="
FORGET_CHECKPOINTS = "kubectl port-forward"
CREATE_CLONE = 'kubectl --namespace "${CLONE:?}" apply'
WAIT_FOR_JOB = 'kubectl --namespace "${CLONE:?}" wait'
DELETE_CLONE = 'kubectl --namespace "${CLONE:?}" get'
PRINT_PASSWORD = 'kubectl --namespace "${NAMESPACE:?}" get'
POD, PVC = "db-couchdb-0", "data-db-couchdb-0"
NOTED = "Application databases: 2.", "Documents: 20"


@pytest.fixture
def reader(
    namespace: Namespace, cluster: ClusterRelease, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Reader]:
    """The owner of a cluster with two databases, who has filled in the page's variables."""
    reader = Reader(namespace, tmp_path, monkeypatch)
    monkeypatch.chdir("examples/restore")
    clone = f"{namespace.name}-copy"
    with snapshot_api(namespace):
        cluster.succeed(*cluster.installation("replicas=1"))
        for path, body in (("/orders", None), ("/archive", None), ("/orders/_local/own", {})):
            assert namespace.ask(POD, path, "PUT", body)["ok"]
        orders = [{"_id": f"order{number}"} for number in range(20)]
        namespace.ask(POD, "/orders/_bulk_docs", "POST", {"docs": orders})
        password = namespace.get("secret", "db-couchdb")["data"]["COUCHDB_PASSWORD"]
        driver = f"env PYTHONPATH={ROOT} {sys.executable} -m tests.support.snapshots {tmp_path}"
        reader.variables |= {
            "NAMESPACE": namespace.name,
            "STATEFULSET": "db-couchdb",
            "PODS": "1",
            "COUCHDB_IMAGE": cluster.couchdb_image,
            "DATABASE": "orders",
            "LOGIN": f"admin:{base64.b64decode(password).decode()}",
            "CLONE": clone,
            "AFTER_CREATING": f"env -u AFTER_CREATING {driver} {cluster.couchdb_image} "
            f"{namespace.name} {clone}",
        }
        try:
            yield reader
        finally:
            print(replace(namespace, name=clone).describe())
            namespace.kubectl("delete", "namespace", clone, "--ignore-not-found", "--wait=false")


def fill_in(name: str, replacements: dict[str, str]) -> None:
    """Writes a file of the example with these replacements, and with entries for only one pod."""
    entries = (ROOT / "examples/restore" / name).read_text().split("---\n")
    text = "---\n".join(entries[: len(entries) // 3])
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
    for mistake in ({}, right | {"    name: couchdb-0": "    name: no-snapshot"}):
        fill_in("volumes.yaml", mistake)
        reader.fail(PAGE, REPLACE_PVCS)
    fill_in("volumes.yaml", right)
    reader.fail(PAGE, REPLACE_PVCS, FAILING="delete statefulset")
    assert (namespace.uids(POD), namespace.get("pvc", PVC)["metadata"]) == before

    # A driver that leaves the volume empty makes no command fail. Only the numbers show it.
    reader.follow(PAGE, REPLACE_PVCS, "couchdiscover adopt", AFTER_CREATING="")
    output = reader.follow(PAGE, VERIFY)
    assert "Application databases: 0." in output
    assert [text for text in NOTED if text in output] == []

    reader.follow(PAGE, REPLACE_PVCS, "couchdiscover adopt")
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


def clone_and_rename_its_node(reader: Reader) -> None:
    original = reader.namespace
    clone = replace(original, name=reader.variables["CLONE"])
    reader.follow(PAGE, "kubectl create namespace", "ini=")
    *_, driver, handle = reader.follow(PAGE, "kubectl get volumesnapshotcontent").split()
    fill_in("import.yaml", {"copy": clone.name, "DRIVER": driver, "HANDLE-OF-COUCHDB-0": handle})
    fill_in("volumes.yaml", {})
    name_images(reader)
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
    reader.namespace, uids = clone, clone.uids("couchdb-0")
    reader.fail(PAGE, "kubectl get pvc", FAILING="get pvc", **names)
    assert clone.uids("couchdb-0") == uids
    reader.follow(PAGE, "kubectl get pvc", **names)
    reader.namespace = original
    assert clone.ask("couchdb-0", "/_node/_local")["name"] == f"couchdb@{host}"
    assert clone.ask("couchdb-0", "/orders")["doc_count"] == 20

    reader.fail(PAGE, DELETE_CLONE, CLONE=original.name)
    reader.follow(PAGE, DELETE_CLONE)
    assert len(original.get("volumesnapshotcontents")["items"]) == 1
    assert original.get("volumesnapshot", "couchdb-0")["status"]["readyToUse"]


def rename_the_release(reader: Reader) -> None:
    namespace = reader.namespace
    uuid, uids = namespace.ask(POD, "/")["uuid"], namespace.uids(POD)
    reader.fail(PAGE, "helm get values", FAILING="create -f")
    reader.fail(PAGE, "./rename-pvcs.sh")  # the old pod still runs
    assert namespace.uids(POD) == uids
    assert [pvc["metadata"]["name"] for pvc in namespace.get("pvc")["items"]] == [PVC]

    reader.follow(PAGE, "helm get values")
    reader.fail(PAGE, "./rename-pvcs.sh", FAILING="claimRef")
    assert namespace.get("pvc", PVC)["status"]["phase"] == "Bound"
    # The old release's documented clean-up must not take anything from the new one.
    namespace.kubectl("delete", "secret/db-couchdb", "configmap/db-couchdb-uuid")
    reader.follow(PAGE, "./rename-pvcs.sh")
    assert namespace.get("pvc", "--selector=couchdiscover/statefulset=db-couchdb")["items"] == []
    assert_noted_numbers(reader, STATEFULSET="orders-couchdb")
    assert namespace.ask("orders-couchdb-0", "/")["uuid"] == uuid


@pytest.mark.timeout(2400)
@pytest.mark.runs(PAGE, VERIFY, "kubectl create -f", REPLACE_PVCS, "couchdiscover adopt")
@pytest.mark.runs(PAGE, FORGET_CHECKPOINTS, "kubectl create namespace", "ini=", CREATE_CLONE)
@pytest.mark.runs(PAGE, "kubectl get volumesnapshotcontent", WAIT_FOR_JOB, PRINT_PASSWORD)
@pytest.mark.runs(PAGE, "kubectl get pvc", DELETE_CLONE, "helm get values", "./rename-pvcs.sh")
def test_a_backup_is_restored_cloned_and_renamed(reader: Reader) -> None:
    assert replicate_to_archive(reader) == 20
    assert_noted_numbers(reader)
    fill_in("snapshots.yaml", {})
    reader.follow(PAGE, "kubectl create -f")

    restore_in_place(reader)
    forget_checkpoints(reader)
    clone_and_rename_its_node(reader)
    rename_the_release(reader)
