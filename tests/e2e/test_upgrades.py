"""Follows docs/how-to/upgrades.md with the real Helm and kubectl, on one release of two pods.

The cluster has only one release of CouchDB, so the image with the postStart hook, which contains
the same CouchDB, stands in for the other release. tests/diagnose/test_rollback.py shows what
happens to the data with two real releases.
"""

from concurrent.futures import ThreadPoolExecutor
from subprocess import CalledProcessError

import pytest

from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import CLUSTER_CHART, ClusterRelease, assert_failed
from tests.support.pages.blocks import block_of
from tests.support.pages.guide_reader import cluster_shell, run_block
from tests.support.waiting import wait_until

PAGE = "docs/how-to/upgrades.md"
UPGRADE = (
    "couchdiscover check --statefulset db-couchdb &&\n"
    '  helm upgrade db charts/couchdb-cluster --set image="$NEW'
)
UPGRADE_FROM_33 = (
    "couchdiscover check --statefulset db-couchdb &&\n"
    "  helm upgrade db charts/couchdb-cluster --reuse-values"
)
GO_BACK = (
    "couchdiscover check --statefulset db-couchdb &&\n"
    '  helm upgrade db charts/couchdb-cluster --set image="$OLD'
)
VERIFY = "couchdiscover run"
REMOVE_SETTINGS = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values"
GO_FORWARD = "helm upgrade db charts/couchdb-cluster --server-side"
DELETE_PODS = "image="
PREPARE_VOLUMES = "kubectl get pod"
REPLACE_ONE_OF_TWO = "couchdiscover check --statefulset db-couchdb --all-copies"
RESET_STRATEGY = "if kubectl get statefulset"

CHEAP_HASHES = "config.chttpd_auth.iterations=10"
"""Saves the time that CouchDB spends on the password at each of the many restarts."""

FIRST, LAST = PODS = ("db-couchdb-0", "db-couchdb-1")
STATEFULSET = "statefulset/db-couchdb"
SETTINGS = ("couchdb/write_xxhash_checksums", "chttpd_auth/upgrade_hash_on_auth")


def paste(namespace: Namespace, start: str, **variables: str) -> None:
    print(run_block(namespace, ROOT / PAGE, start, **variables))


def assert_serves(namespace: Namespace, image: str) -> None:
    """Verifies the cluster as the page says, and reads the order through each pod."""
    paste(namespace, VERIFY)
    for pod in PODS:
        assert namespace.get("pod", pod)["spec"]["containers"][0]["image"] == image
        assert namespace.ask(pod, "/shop/order")["items"] == 7


def count_settings(namespace: Namespace) -> int:
    paths = [f"/_node/_local/_config/{setting}" for setting in SETTINGS]
    return sum(namespace.ask(pod, path) == "false" for pod in PODS for path in paths)


def volumes(namespace: Namespace) -> set[str]:
    return {pvc["metadata"]["uid"] for pvc in namespace.get("pvc")["items"]}


def upgrade_from_33(namespace: Namespace, new: str) -> None:
    paste(namespace, UPGRADE_FROM_33, NEW_IMAGE=new)
    assert count_settings(namespace) == len(PODS) * len(SETTINGS)
    paste(namespace, REMOVE_SETTINGS)
    assert count_settings(namespace) == 0
    assert_serves(namespace, new)


def recover_from_a_rollback(namespace: Namespace, cluster: ClusterRelease, new: str) -> None:
    """A missing image keeps the last pod Pending, as a real 3.3 would.

    Like ``kubectl rollout undo``, ``kubectl set image`` makes kubectl the owner of the field.
    """
    namespace.kubectl("set", "image", STATEFULSET, "couchdb=localhost/missing:3.3.3")
    wait_until(lambda: "ImagePull" in namespace.kubectl("get", "pods"), 240, pause=2)
    uids = namespace.uids(*PODS)
    for start in (UPGRADE, UPGRADE_FROM_33):  # `check` fails
        with pytest.raises(CalledProcessError):
            paste(namespace, start, NEW_IMAGE=new)
    assert cluster.succeed("history", "db").count("\n") == 4, "a heading and three revisions"
    impatient = block_of(ROOT / PAGE, DELETE_PODS).replace("5m", "1s")
    with pytest.raises(CalledProcessError):
        cluster_shell(namespace).paste(impatient, NEW_IMAGE=new).check()
    assert namespace.uids(*PODS) == uids
    unforced = cluster.helm("upgrade", "db", str(CLUSTER_CHART), "--reuse-values", "--no-hooks")
    assert_failed(unforced, "conflict")

    with ThreadPoolExecutor(1) as pool:
        helm = pool.submit(paste, namespace, GO_FORWARD, NEW_IMAGE=new)
        paste(namespace, DELETE_PODS, NEW_IMAGE=new)
        helm.result()
    assert namespace.uids(FIRST) == uids[:1]
    assert_serves(namespace, new)


def replace_the_volumes(namespace: Namespace, old: str) -> None:
    uids, previous = namespace.uids(*PODS), volumes(namespace)
    with pytest.raises(CalledProcessError):  # the hook refuses, so no pod needs this image
        paste(namespace, GO_BACK, OLD_IMAGE="localhost/missing:3.3.3")
    assert "Going back could lose" in namespace.kubectl("logs", "job/db-couchdiscover-before")
    paste(namespace, PREPARE_VOLUMES, OLD_IMAGE=old)
    assert namespace.uids(*PODS) == uids

    paste(namespace, REPLACE_ONE_OF_TWO, POD=LAST)
    assert "Nothing was changed" in run_block(namespace, ROOT / PAGE, RESET_STRATEGY)
    assert namespace.get(STATEFULSET)["spec"]["updateStrategy"] == {"type": "OnDelete"}
    paste(namespace, REPLACE_ONE_OF_TWO, POD=FIRST)
    paste(namespace, RESET_STRATEGY)
    assert "partition" in namespace.get(STATEFULSET)["spec"]["updateStrategy"]["rollingUpdate"]
    assert volumes(namespace).isdisjoint(previous)
    assert_serves(namespace, old)


@pytest.mark.timeout(2400)
@pytest.mark.runs(PAGE, UPGRADE, UPGRADE_FROM_33, VERIFY, REMOVE_SETTINGS, GO_FORWARD, DELETE_PODS)
@pytest.mark.runs(PAGE, GO_BACK, PREPARE_VOLUMES, REPLACE_ONE_OF_TWO, RESET_STRATEGY)
def test_the_whole_page(namespace: Namespace, cluster: ClusterRelease) -> None:
    old, new = cluster.couchdb_image, namespace.images[f"{OUR_IMAGE}/couchdb"]
    cluster.succeed(*cluster.installation("replicas=2", CHEAP_HASHES))
    assert namespace.ask(FIRST, "/shop", "PUT")["ok"]
    assert namespace.ask(FIRST, "/shop/order", "PUT", {"items": 7})["ok"]

    upgrade_from_33(namespace, new)
    recover_from_a_rollback(namespace, cluster, new)
    replace_the_volumes(namespace, old)
    paste(namespace, UPGRADE, NEW_IMAGE=new)  # Helm has no conflict after the patches
    assert_serves(namespace, new)
