"""Follows docs/how-to/volumes.md against the real controllers of PVCs and volumes.

``volume restore`` is in ``test_restore.py``, and handing PVCs over is in ``test_migrations.py``.
"""

import json
import re
from contextlib import contextmanager

import pytest

PAGE = "docs/how-to/volumes.md"
LIST = "couchdiscover volume list"
REPLACE = 'couchdiscover volume replace "${POD:?}" --statefulset'
REPLACE_ANYWAY = 'couchdiscover volume replace "${POD:?}" --accept-data-loss'
PRUNE = "couchdiscover volume prune --statefulset"
PRUNE_ALL = "couchdiscover volume prune --delete --"
ATTACH = "couchdiscover volume attach"
DESTROY = 'couchdiscover volume prune --delete "'
REMOVE = "couchdiscover volume replace db-couchdb-3"
DISK = "couchdiscover check --statefulset db-couchdb --write-test"
ENLARGE = "kubectl patch"
START = "kubectl scale"
RECREATE = "kubectl get storageclass"
FIRST, POD, LAST = "db-couchdb-0", "db-couchdb-1", "db-couchdb-3"
DOCUMENTS = 200


def install_with_orders(namespace, cluster, *values):
    cluster.succeed(*cluster.installation(*values))
    write(namespace, "/orders")


def write(namespace, database, options=""):
    assert namespace.ask(FIRST, database + options, "PUT")["ok"]
    namespace.ask(FIRST, f"{database}/_bulk_docs?w=3", "POST", {"docs": [{}] * DOCUMENTS})


def count(namespace, database):
    return len(namespace.ask(FIRST, f"{database}/_all_docs")["rows"])


def volume_of(namespace, pod):
    return str(namespace.get("pvc", f"data-{pod}")["spec"]["volumeName"])


def policy_of(namespace, volume):
    """Returns a volume's reclaim policy. One that is gone must have had the policy Delete."""
    field = "--output=jsonpath={.spec.persistentVolumeReclaimPolicy}"
    return namespace.kubectl("get", "pv", volume, "--ignore-not-found", field) or "Delete"


@contextmanager
def second_class(namespace):
    """Copies the default StorageClass. If it has no provisioner, each machine gives up a volume."""
    name, default = namespace.name, namespace.get("storageclass")["items"][0]
    namespace.kubectl(
        "create", "--filename=-", text=json.dumps(default | {"metadata": {"name": name}})
    )
    free = (pv for pv in namespace.get("pv")["items"] if "claimRef" not in pv["spec"])
    by_machine = {json.dumps(pv["spec"].get("nodeAffinity")): pv["metadata"]["name"] for pv in free}
    for volume in by_machine.values():
        namespace.kubectl(
            "patch", "pv", volume, "-p", json.dumps({"spec": {"storageClassName": name}})
        )
    try:
        yield name
    finally:
        namespace.kubectl("delete", "storageclass", name)


@pytest.mark.runs(PAGE, LIST, REPLACE, REPLACE_ANYWAY, ATTACH, DISK)
def test_a_volume_is_replaced_and_brought_back(namespace, cluster, reader):
    install_with_orders(namespace, cluster)
    write(namespace, "/single", "?n=1&q=3")
    old, reader.variables["POD"] = volume_of(namespace, POD), POD
    assert "The write test passed on 3 nodes." in reader.follow(PAGE, DISK)
    assert f"These databases depend on {POD}: single." in reader.fail(PAGE, REPLACE)

    replaced = reader.follow(PAGE, REPLACE_ANYWAY)
    assert f"volume attach {old} " in replaced
    assert "machine is dead" not in replaced
    assert namespace.count_own_documents(POD, "orders") == DOCUMENTS > count(namespace, "/single")
    assert re.search(rf"{POD} +- +{old} .* kept by replace", reader.follow(PAGE, LIST))

    assert "--accept-data-loss" in reader.fail(PAGE, ATTACH, VOLUME=old)
    reader.replacements = {ATTACH: f"{ATTACH} --accept-data-loss"}
    reader.follow(PAGE, ATTACH, VOLUME=old)
    assert volume_of(namespace, POD) == old
    assert count(namespace, "/single") == DOCUMENTS


@pytest.mark.runs(PAGE, ENLARGE, RECREATE, REPLACE, ATTACH, START, DESTROY)
def test_a_pod_moves_to_a_larger_volume_of_another_class_and_back(namespace, cluster, reader):
    install_with_orders(namespace, cluster)
    old, pods = volume_of(namespace, POD), namespace.uids(FIRST, POD)
    smaller = json.dumps({"spec": {"capacity": {"storage": "10Gi"}}})
    namespace.kubectl("patch", "pv", old, "--patch", smaller)
    reader.variables |= {"POD": POD, "PODS": "3", "SIZE": "12Gi"}
    reader.replacements = {"--patch": "--dry-run=client --output=yaml --patch"}
    assert "storage: 12Gi" in reader.follow(PAGE, ENLARGE)  # our class cannot expand volumes

    with second_class(namespace) as name:
        reader.fail(PAGE, RECREATE, CLASS=name)
        reader.follow(PAGE, RECREATE, CLASS=name, COUCHDB_IMAGE=cluster.couchdb_image)
        assert namespace.uids(FIRST, POD) == pods
        assert f"The other nodes have all ranges of {POD}." in reader.follow(PAGE, REPLACE)
    new = namespace.get("pvc", f"data-{POD}")["spec"]
    assert (new["storageClassName"], new["resources"]["requests"]["storage"]) == (name, "12Gi")
    assert namespace.count_own_documents(POD, "orders") == DOCUMENTS

    assert "Start StatefulSet db-couchdb with 3 pods" in reader.follow(PAGE, ATTACH, VOLUME=old)
    reader.follow(PAGE, START)
    assert volume_of(namespace, POD) == old
    assert namespace.count_own_documents(POD, "orders") == DOCUMENTS
    assert policy_of(namespace, new["volumeName"]) == "Retain"
    reader.follow(PAGE, DESTROY, VOLUME=new["volumeName"])
    assert policy_of(namespace, new["volumeName"]) == "Delete"


@pytest.mark.runs(PAGE, LIST, START)
def test_three_deleted_pvcs_are_rescued(namespace, cluster, reader):
    install_with_orders(namespace, cluster)
    write(namespace, "/single", "?n=1&q=3")
    pods = [f"db-couchdb-{number}" for number in range(3)]
    volumes = [volume_of(namespace, pod) for pod in pods]
    policy = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Delete"}})
    namespace.kubectl("patch", "pv", *volumes, "--patch", policy)
    namespace.kubectl("delete", "pvc", "--all", "--wait=false")
    assert namespace.couchdiscover("check", "-s", "db-couchdb")["reason"] == "pvc_deleted"

    (rescue,) = re.findall(r"To rescue their volumes, run `(.*)`", reader.follow(PAGE, LIST))
    assert "Start StatefulSet db-couchdb with 3 pods" in reader.paste(rescue)
    reader.follow(PAGE, START, PODS="3")

    assert [volume_of(namespace, pod) for pod in pods] == volumes
    assert count(namespace, "/orders") == count(namespace, "/single") == DOCUMENTS
    cluster.upgrade("replicas=4")  # Helm has no conflict


@pytest.mark.runs(PAGE, PRUNE, PRUNE_ALL, REMOVE)
def test_only_a_pvc_that_the_drain_hook_has_emptied_is_pruned(namespace, cluster, reader):
    install_with_orders(namespace, cluster, "replicas=4")
    old = volume_of(namespace, LAST)
    cluster.upgrade("replicas=3")
    assert re.search(rf"data-{LAST} .* no: its pod was drained", reader.follow(PAGE, LIST))
    assert f"volume attach {old} " in reader.follow(PAGE, PRUNE)
    assert (len(namespace.get("pvc")["items"]), policy_of(namespace, old)) == (3, "Retain")
    reader.follow(PAGE, PRUNE_ALL)
    assert policy_of(namespace, old) == "Delete"

    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": spec}
    namespace.kubectl(
        "create", "-f", "-", text=json.dumps(pvc | {"metadata": {"name": f"data-{LAST}"}})
    )
    assert "There is nothing to prune." in reader.follow(PAGE, PRUNE_ALL)
    reader.follow(PAGE, REMOVE)
    assert (len(namespace.get("pvc")["items"]), count(namespace, "/orders")) == (3, DOCUMENTS)
