"""Follows the steps of docs/how-to/volumes.md for a full disk.

The disk is a small tmpfs over the pod's volume, which only the cluster from packages can mount.
"""

import json
import os
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.waiting import wait_until

PAGE = "docs/how-to/volumes.md"
DISK = "couchdiscover check --statefulset db-couchdb --write-test"
REPLACE = 'couchdiscover volume replace "${POD:?}" --statefulset'
FIRST, FULL = "db-couchdb-0", "db-couchdb-1"
DOCUMENTS = 500

FILL = "! head -c 32M /dev/zero >/opt/couchdb/data/filler"
"""Fails on a disk that is not the small one, instead of filling the machine's own."""


def reserve_small_disk(namespace):
    """Makes a free volume a disk of 16 MiB, and reserves it for the pod."""
    free = next(pv for pv in namespace.get("pv")["items"] if "claimRef" not in pv["spec"])
    (term,) = free["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    worker = term["matchExpressions"][0]["values"][0]
    pid = Path(os.environ["WORK"], "state", worker, "pid").read_text().strip()
    mount = ["mount", "-t", "tmpfs", "-o", "size=16m", "disk", free["spec"]["local"]["path"]]
    subprocess.run(["nsenter", "--mount", "--target", pid, *mount], check=True)
    claim = {"spec": {"claimRef": {"namespace": namespace.name, "name": f"data-{FULL}"}}}
    namespace.kubectl("patch", "pv", free["metadata"]["name"], f"--patch={json.dumps(claim)}")


@pytest.mark.skipif(not os.getenv("E2E_POWER"), reason="needs the cluster from packages")
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.runs(PAGE, DISK, REPLACE)
def test_a_full_volume_is_replaced(namespace, cluster, reader, restarts):
    reserve_small_disk(namespace)
    cluster.succeed(*cluster.installation())
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    namespace.bash(FULL, FILL)
    namespace.ask(FIRST, "/orders/_bulk_docs", "POST", {"docs": [{}] * DOCUMENTS})
    assert f"The disks of these pods are full: {FULL}" in reader.fail(PAGE, DISK)
    namespace.couchdiscover("run", "--statefulset=db-couchdb", "--timeout=15s")  # as the CronJob

    def says_so():
        with suppress(AssertionError):  # until the container has started
            return "is full" in namespace.kubectl("logs", FULL, "--container=copy-config")
        return False

    if restarts:
        namespace.kubectl("delete", "pod", FULL)
        wait_until(says_so, 120, pause=1)
        wait_until(lambda: "aiting" in namespace.log_of_run(FULL), 120, pause=1)

    assert f"The other nodes have all ranges of {FULL}." in reader.follow(PAGE, REPLACE, POD=FULL)
    assert namespace.count_own_documents(FULL, "orders") == DOCUMENTS
