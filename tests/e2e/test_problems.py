"""Guards against remedies that need Kubernetes, and that fail or lose data when they are pasted.

One small cluster goes through troubleshooting.md, "Setting a volume aside" in problems.md, and the
way out of ``OrderedReady`` in pod-start.md. tests/diagnose/test_remedies.py has the other remedies.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.examples import ROOT
from tests.support.kubectl import Namespace, overlay, statefulset_patch
from tests.support.pages import block_of, shell
from tests.support.remedies import filled_in
from tests.support.waiting import wait_until

PROBLEMS = "docs/reference/problems.md"
TROUBLESHOOTING = "docs/how-to/troubleshooting.md"
POD_START = "docs/reference/pod-start.md"

KEEP_VOLUME = "claim="
DELETE_POD = "kubectl delete pod"
LIST_PODS = "kubectl get pods"
READ_LOG = "kubectl logs"
CHECK = "couchdiscover check --statefulset couchdb\n"
WAIT = "couchdiscover check --statefulset couchdb --wait"
DEFINE_COUCH = "couch() {"
CALL_COUCH = "couch couchdb-0"
FORWARD = "password="
REPLACE_STATEFULSET = "kubectl create --dry-run"

FIRST, SECOND = "couchdb-0", "couchdb-1"
EXISTING = (
    "add",
    "/spec/template/spec/initContainers/1/env/-",
    {"name": "COUCHDISCOVER_CLUSTER_STATE", "value": "existing"},
)


def manifest(namespace: Namespace, policy: str, *operations: tuple[str, str, object]) -> str:
    patches = [statefulset_patch(policy, 2, *operations)]
    folder = overlay(namespace.folder, "initcontainer", patches, namespace.images)
    return namespace.kubectl("kustomize", str(folder))


def supply_curl(namespace: Namespace, pod: str) -> None:
    """Copies this machine's curl into a pod, because our stand-in for CouchDB's image has none."""
    if namespace.bash(pod, "command -v curl || true"):
        return
    curl = shutil.which("curl") or "curl"
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", curl], text=True))
    (loader,) = (Path(path).name for path in libraries if "/ld-" in path)
    files = " ".join([curl, *libraries])
    unpack = f"kubectl -n {namespace.name} exec -i {pod} -c couchdb -- tar -x -C /tmp"
    pack = f"tar -chP --transform='s|.*/|libraries/|' {files}"
    subprocess.run(["bash", "-o", "pipefail", "-c", f"{pack} | {unpack}"], check=True)
    script = f'#!/bin/sh\ncd /tmp/libraries && exec ./{loader} --library-path . ./curl "$@"'
    namespace.bash(pod, 'echo "$1" >/tmp/curl && chmod +x /tmp/curl', script)


def log_of_run(namespace: Namespace, pod: str) -> str:
    with suppress(AssertionError):  # the container has not started yet
        return namespace.kubectl("logs", pod, "--container=couchdiscover")
    return ""


@pytest.mark.runs(PROBLEMS, KEEP_VOLUME, DELETE_POD)
@pytest.mark.runs(TROUBLESHOOTING, LIST_PODS, READ_LOG, CHECK, WAIT)
@pytest.mark.runs(TROUBLESHOOTING, DEFINE_COUCH, CALL_COUCH, FORWARD)
@pytest.mark.runs(POD_START, REPLACE_STATEFULSET)
def test_a_pod_with_a_new_volume_gets_out_of_ordered_ready(
    namespace: Namespace, tmp_path: Path
) -> None:
    # Aliases, because `kill $!` would not reach the child of a function.
    prelude = f"""
        set +o pipefail; cd {tmp_path}; shopt -s expand_aliases
        alias kubectl='kubectl --namespace={namespace.name}'
        alias couchdiscover='{sys.executable} -P -m couchdiscover'
    """
    variables = {"COUCHDISCOVER_NAMESPACE": namespace.name, "COUCHDISCOVER_VIA": "port-forward"}
    couch = block_of(ROOT / TROUBLESHOOTING, DEFINE_COUCH)
    couch = couch.replace("-- sh -c", "-- env PATH=/usr/bin:/tmp sh -c")  # see supply_curl

    def paste(page: str, start: str, before: str = "", **values: str) -> str:
        block = filled_in(block_of(ROOT / page, start), values)
        return shell(f"{prelude}\n{couch}{before}\n{block}", os.environ | variables)

    def claim() -> dict[str, str]:
        pvc = namespace.get("pvc", f"data-{FIRST}")
        return {"volume": pvc["spec"]["volumeName"], **pvc["metadata"]}

    namespace.create_credentials()
    namespace.kubectl("apply", "--filename=-", text=manifest(namespace, "OrderedReady"))
    namespace.wait_for_rollout()
    assert namespace.ask(FIRST, "/orders?n=2", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/first?w=2", "PUT", {"amount": 1})["ok"]
    # Without the variable, an empty pod would take this young StatefulSet for a first installation.
    on_delete = {"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}}
    namespace.kubectl("patch", "statefulset/couchdb", f"--patch={json.dumps(on_delete)}")
    changed = manifest(namespace, "OrderedReady", EXISTING)
    namespace.kubectl("apply", "--filename=-", text=changed)

    node = json.loads(paste(TROUBLESHOOTING, FORWARD, SECRET="couchdb-admin"))
    assert node["name"].startswith(f"couchdb@{FIRST}.")
    wait_until(lambda: socket.socket().connect_ex(("127.0.0.1", 5984)) != 0, 30)

    # A user who may not change volumes must not delete the PVC.
    volume = claim()["volume"]
    forbidden = 'function kubectl { [ "$2" != patch ] && command kubectl "$@"; }'
    with pytest.raises(subprocess.CalledProcessError):
        paste(PROBLEMS, KEEP_VOLUME, forbidden, POD=FIRST)
    assert "deletionTimestamp" not in claim()
    try:
        paste(PROBLEMS, KEEP_VOLUME, POD=FIRST)
        paste(PROBLEMS, DELETE_POD, POD=f"{FIRST} {SECOND}")
        wait_until(lambda: "could have a cluster" in log_of_run(namespace, FIRST), 180)
        assert claim()["volume"] != volume
        assert namespace.get("pv", volume)["status"]["phase"] == "Released"
    finally:
        delete = {"spec": {"persistentVolumeReclaimPolicy": "Delete"}}
        namespace.kubectl("patch", "pv", volume, f"--patch={json.dumps(delete)}")

    assert "Init:1/2" in paste(TROUBLESHOOTING, LIST_PODS)
    assert "could have a cluster" in paste(TROUBLESHOOTING, READ_LOG)
    with pytest.raises(AssertionError, match="Pending"):
        namespace.kubectl("port-forward", FIRST, ":5984")
    supply_curl(namespace, FIRST)
    assert json.loads(paste(TROUBLESHOOTING, CALL_COUCH))["all_nodes"] == [node["name"]]

    (tmp_path / "couchdb.yaml").write_text("a mistake")
    with pytest.raises(subprocess.CalledProcessError):
        paste(POD_START, REPLACE_STATEFULSET)
    assert namespace.get("statefulset", "couchdb")["spec"]["podManagementPolicy"] == "OrderedReady"
    (tmp_path / "couchdb.yaml").write_text(manifest(namespace, "Parallel", EXISTING))
    paste(POD_START, REPLACE_STATEFULSET)

    paste(TROUBLESHOOTING, WAIT)
    paste(TROUBLESHOOTING, CHECK)
    assert namespace.count_copies(FIRST) == namespace.count_copies(SECOND)
    assert namespace.ask(FIRST, "/orders/first")["amount"] == 1
