"""Follows docs/how-to/upgrades.md with the real Helm and kubectl, on one release of two pods.

The cluster has only one release of CouchDB, so the image with the postStart hook, which contains
the same CouchDB, stands in for the other release. tests/diagnose/test_rollback.py shows what
happens to the data with two real releases.
"""

from subprocess import CalledProcessError

import pytest

from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import CLUSTER_CHART, assert_failed
from tests.support.pages.guide_reader import run_block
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
GO_BACK = "helm upgrade db charts/couchdb-cluster --set image"
END_A_HANGING_ROLLOUT = "helm upgrade db charts/couchdb-cluster --reuse-values --no-hooks"
VERIFY = "couchdiscover run"
REMOVE_SETTINGS = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values \\\n  --wait"
UPGRADE_THE_CHART = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values \\\n  --set"
GO_FORWARD = "helm upgrade db charts/couchdb-cluster --server-side"
STOP_PODS = "kubectl get statefulset"

CHEAP_HASHES = "config.chttpd_auth.iterations=10"
"""Saves the time that CouchDB spends on the password at each of the many restarts."""

FIRST, LAST = PODS = ("db-couchdb-0", "db-couchdb-1")
STATEFULSET = "statefulset/db-couchdb"
SETTINGS = ("couchdb/write_xxhash_checksums", "chttpd_auth/upgrade_hash_on_auth")


def paste(namespace, start, **variables):
    print(run_block(namespace, ROOT / PAGE, start, **variables))


def assert_serves(namespace, image):
    """Verifies the cluster as the page says, and reads the order through each pod."""
    paste(namespace, VERIFY)
    for pod in PODS:
        assert namespace.couchdb_container(pod)["image"] == image
        assert namespace.ask(pod, "/shop/order")["items"] == 7


def count_settings(namespace):
    paths = [f"/_node/_local/_config/{setting}" for setting in SETTINGS]
    return sum(namespace.ask(pod, path) == "false" for pod in PODS for path in paths)


def upgrade_from_33(namespace, new):
    paste(namespace, UPGRADE_FROM_33, NEW_IMAGE=new)
    assert count_settings(namespace) == len(PODS) * len(SETTINGS)
    paste(namespace, REMOVE_SETTINGS)
    assert count_settings(namespace) == 0
    assert_serves(namespace, new)


def recover_from_a_rollback(namespace, cluster, new):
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
    assert namespace.uids(*PODS) == uids

    paste(namespace, STOP_PODS)
    assert namespace.get(STATEFULSET)["status"]["replicas"] == 0
    unforced = cluster.helm("upgrade", "db", str(CLUSTER_CHART), "--reuse-values", "--no-hooks")
    assert_failed(unforced, "conflict")
    paste(namespace, GO_FORWARD, NEW_IMAGE=new, PODS="2")
    assert_serves(namespace, new)


def go_back(namespace, cluster, old, new):
    with pytest.raises(CalledProcessError):  # the hook refuses, so no pod needs this image
        paste(namespace, GO_BACK, OLD_IMAGE="localhost/missing:3.3.3")
    assert "Going back could lose" in namespace.kubectl("logs", "job/db-couchdiscover-before")
    paste(namespace, GO_BACK, OLD_IMAGE=old)
    assert_serves(namespace, old)

    upgrade = "upgrade", "db", str(CLUSTER_CHART), "--reuse-values", "--wait", "--timeout=30s"
    assert cluster.helm(*upgrade, "--set=image=localhost/missing:3.5.2").returncode
    wait_until(lambda: "ImagePull" in namespace.kubectl("get", "pods"), 240, pause=2)
    paste(namespace, END_A_HANGING_ROLLOUT, OLD_IMAGE=old, PODS="2")
    assert_serves(namespace, old)
    paste(namespace, UPGRADE, NEW_IMAGE=new)
    assert_serves(namespace, new)


@pytest.mark.timeout(2400)
@pytest.mark.runs(PAGE, UPGRADE, UPGRADE_FROM_33, VERIFY, REMOVE_SETTINGS, STOP_PODS, GO_FORWARD)
@pytest.mark.runs(PAGE, GO_BACK, END_A_HANGING_ROLLOUT, UPGRADE_THE_CHART)
def test_the_whole_page(namespace, cluster):
    old, new = cluster.couchdb_image, namespace.images[f"{OUR_IMAGE}/couchdb"]
    cluster.succeed(*cluster.installation("replicas=2", CHEAP_HASHES))
    assert namespace.ask(FIRST, "/shop", "PUT")["ok"]
    assert namespace.ask(FIRST, "/shop/order", "PUT", {"items": 7})["ok"]

    upgrade_from_33(namespace, new)
    recover_from_a_rollback(namespace, cluster, new)
    go_back(namespace, cluster, old, new)
    paste(namespace, UPGRADE_THE_CHART, IMAGE=cluster.image)
    assert_serves(namespace, new)
