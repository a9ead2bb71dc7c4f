"""Stands in for a CSI driver and the snapshot controller, which the test clusters lack.

The API server stores VolumeSnapshots and their contents as usual, but nothing acts on them. So a
test runs this module after each command that creates objects:

    python -m tests.support.cluster.snapshots FOLDER IMAGE NAMESPACE...

A snapshot is a tar file in FOLDER, and its handle is the file's name. A pod with IMAGE unpacks it
into each new PVC that has the snapshot as its ``dataSource``.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import Json, Namespace

GROUP, DRIVER = "snapshot.storage.k8s.io", "tar.example.org"
SCOPES = {"VolumeSnapshot": "Namespaced", "VolumeSnapshotContent": "Cluster"}
DATA = "/opt/couchdb/data"
RESTORE_SIZE = "11Gi"
"""The size of each snapshot. It differs from the templates', so a test sees which one was used."""


@contextmanager
def snapshot_api(namespace: Namespace) -> Iterator[None]:
    """Defines both kinds, without their schemas. Skips the test if the cluster has them."""
    names = [f"{kind.lower()}s.{GROUP}" for kind in SCOPES]
    if namespace.kubectl("get", "crd", *names, "--ignore-not-found"):
        pytest.skip("the cluster has a snapshot API, whose controller would compete with ours")
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for name, (kind, scope) in zip(names, SCOPES.items(), strict=True):
        metadata = {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}}
        spec = {
            "group": GROUP,
            "scope": scope,
            "names": {"kind": kind, "plural": name.partition(".")[0]},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        kind_of_crd = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        _create(namespace, kind_of_crd | {"metadata": metadata, "spec": spec})
    try:
        namespace.kubectl("wait", "--for=condition=Established", "crd", *names)
        yield
    finally:
        namespace.kubectl("delete", "crd", *names)


def _create(namespace: Namespace, content: Json) -> None:
    namespace.kubectl("create", "--filename=-", text=json.dumps(content))


def _exec(namespace: Namespace, pod: str, *command: str, data: bytes = b"") -> bytes:
    words = ["kubectl", "-n", namespace.name, "exec", "-i", pod, "-c", "couchdb", "--", *command]
    return subprocess.check_output(words, input=data, timeout=120)


def _take(namespace: Namespace, name: str, pvc: str) -> str:
    """Copies the files of the pod that uses a PVC, and returns the name of the new content."""
    content, handle = f"snapcontent-{namespace.name}-{name}", f"{name}.tar"
    # tar exits with 1 if a file has changed meanwhile, which CouchDB's files tolerate.
    script = f"tar -C {DATA} -c . || [ $? = 1 ]"
    files = _exec(namespace, pvc.removeprefix("data-"), "sh", "-c", script)
    (namespace.folder / handle).write_bytes(files)
    reference = {"name": name, "namespace": namespace.name}
    spec = {"driver": DRIVER, "deletionPolicy": "Retain", "volumeSnapshotRef": reference}
    fields = {"metadata": {"name": content}, "spec": spec, "status": {"snapshotHandle": handle}}
    _create(namespace, {"apiVersion": f"{GROUP}/v1", "kind": "VolumeSnapshotContent"} | fields)
    return content


def _file_of(namespace: Namespace, snapshot: str, content_name: str) -> Path | None:
    """Returns a snapshot's file, or None unless the content points back to the snapshot."""
    content = namespace.get("volumesnapshotcontent", content_name)
    spec = content["spec"]
    is_bound = spec["volumeSnapshotRef"] == {"name": snapshot, "namespace": namespace.name}
    file: Path = namespace.folder / (content.get("status") or spec["source"])["snapshotHandle"]
    return file if is_bound and spec["driver"] == DRIVER and file.exists() else None


def _fill(namespace: Namespace, pvc: str, file: Path, image: str) -> None:
    container = {
        "name": "couchdb",
        "image": image,
        "command": ["tini", "sleep", "600"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "data", "mountPath": DATA}],
    }
    user = {"runAsNonRoot": True, "runAsUser": 5984, "fsGroup": 5984}
    spec = {
        "containers": [container],
        "securityContext": user | {"seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": pvc}}],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "fill"}, "spec": spec}
    _create(namespace, pod)
    namespace.kubectl("wait", "--for=condition=Ready", "pod/fill", "--timeout=180s")
    unpack = "tar", "-C", DATA, "-x", "--strip-components=1"  # the top folder is not ours to change
    _exec(namespace, "fill", *unpack, data=file.read_bytes())
    namespace.kubectl("delete", "pod/fill")


def reconcile(namespace: Namespace, image: str) -> None:
    """Takes or imports the new snapshots, and fills the new PVCs."""
    files = dict[str, Path]()
    for snapshot in namespace.get("volumesnapshots")["items"]:
        name, source = snapshot["metadata"]["name"], snapshot["spec"]["source"]
        content = (
            snapshot.get("status", {}).get("boundVolumeSnapshotContentName")
            or source.get("volumeSnapshotContentName")
            or _take(namespace, name, source["persistentVolumeClaimName"])
        )
        if file := _file_of(namespace, name, content):
            files[name] = file
            status = {"readyToUse": True, "restoreSize": RESTORE_SIZE}
            patch = {"status": status | {"boundVolumeSnapshotContentName": content}}
            namespace.kubectl(
                "patch", "volumesnapshot", name, "--type=merge", "-p", json.dumps(patch)
            )
    for pvc in namespace.get("pvc")["items"]:
        if (source := pvc["spec"].get("dataSource")) and "volumeName" not in pvc["spec"]:
            _fill(namespace, pvc["metadata"]["name"], files[source["name"]], image)


if __name__ == "__main__":
    folder, couchdb_image, *namespaces = sys.argv[1:]
    for each in namespaces:
        reconcile(Namespace(each, Path(folder), {}), couchdb_image)
