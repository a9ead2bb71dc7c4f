"""Follows the steps of docs/how-to/volumes.md for a full disk.

The disk is a small tmpfs over the pod's volume, which only the cluster from packages can mount.
"""

import os
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.helm import ClusterRelease
from tests.support.pages.guide_reader import Reader
from tests.support.waiting import wait_until

PAGE = "docs/how-to/volumes.md"
DISK = "couchdiscover check"
REPLACE = 'couchdiscover volume replace "${POD:?}" --statefulset'
FIRST, FULL = "db-couchdb-0", "db-couchdb-1"
DOCUMENTS = 500


def shrink_disk(namespace: Namespace) -> None:
    """Restarts the pod with its files on a disk of 16 MiB."""
    volume = namespace.get("pvc", f"data-{FULL}")["spec"]["volumeName"]
    path = namespace.get("pv", volume)["spec"]["local"]["path"]
    worker = namespace.get("pod", FULL)["spec"]["nodeName"]
    pid = Path(os.environ["WORK"], "state", worker, "pid").read_text().strip()
    script = 'cd "$0" && mount -t tmpfs -o size=16m disk "$0" && cp -a . "$0"'
    subprocess.run(["nsenter", "--mount", "--target", pid, "sh", "-c", script, path], check=True)
    namespace.replace(FULL)


@pytest.mark.skipif(not os.getenv("E2E_POWER"), reason="needs the cluster from packages")
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.runs(PAGE, DISK, REPLACE)
def test_a_full_volume_is_replaced(
    namespace: Namespace, cluster: ClusterRelease, reader: Reader, restarts: bool
) -> None:
    cluster.succeed(*cluster.installation())
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    shrink_disk(namespace)
    namespace.bash(FULL, "cat /dev/zero >/opt/couchdb/data/filler || true")
    namespace.ask(FIRST, "/orders/_bulk_docs", "POST", {"docs": [{}] * DOCUMENTS})
    assert f"The disks of these pods are full: {FULL}" in reader.fail(PAGE, DISK)
    namespace.couchdiscover("run", "--statefulset=db-couchdb", "--timeout=15s")  # as the CronJob

    def says_so() -> bool:
        with suppress(AssertionError):  # until the container has started
            return "is full" in namespace.kubectl("logs", FULL, "--container=copy-config")
        return False

    if restarts:
        namespace.kubectl("delete", "pod", FULL)
        wait_until(says_so, 120, pause=1)
        wait_until(lambda: "aiting" in namespace.log_of_run(FULL), 120, pause=1)

    assert f"The other nodes have all ranges of {FULL}." in reader.follow(PAGE, REPLACE, POD=FULL)
    assert namespace.count_own_documents(FULL, "orders") == DOCUMENTS
