"""Checks that the documented recovery from a nonexistent image works and does no harm.

On a cluster with data, a mistake in these commands could replace the Secret, or stop all pods at
once.
"""

import re
import shlex
import signal
import time
from pathlib import Path

import pytest

from couchdiscover.credentials.job import SAME_INSTALLATION
from tests.e2e.cluster.programs import HELM, HELM_3
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import program
from tests.support.pages.blocks import block_of
from tests.support.pages.example_copies import copy_example
from tests.support.pages.terminal import Terminal
from tests.support.waiting import wait_until

MISSING = "localhost/missing:3.5"

MANIFESTS = "docs/how-to/manifests.md"
CREATE_SECRET = "! kubectl get secret"
APPLY = "kubectl delete job couchdb-credentials"

CHART = "docs/how-to/helm.md"
UPGRADE = "helm upgrade --install db charts/couchdb-cluster --reuse-values"
DELETE_PODS = "kubectl get statefulset"


def wait_for_the_error(namespace):
    wait_until(lambda: "ImagePullBackOff" in namespace.kubectl("get", "pods"), 240, pause=2)


def write_order(namespace, pod):
    assert namespace.ask(pod, "/orders", "PUT")["ok"]
    assert namespace.ask(pod, "/orders/first", "PUT", {"items": 7})["ok"]


@pytest.mark.runs(MANIFESTS, CREATE_SECRET, APPLY)
def test_the_example(namespace, tmp_path):
    terminal, image = Terminal(namespace, tmp_path), namespace.images[OUR_IMAGE]
    copy_example("initcontainer", terminal.folder)

    own_example = {"examples/job": "examples/initcontainer"}

    def change_to(image):
        terminal.name_images("examples", image)
        terminal.follow(MANIFESTS, APPLY, own_example)
        namespace.assert_ready(3)
        for pod in namespace.pods():
            assert namespace.get("pod", pod)["spec"]["initContainers"][-1]["image"] == image

    terminal.name_images("examples", MISSING)
    assert terminal.run("kubectl apply -k examples/initcontainer")
    wait_for_the_error(namespace)
    assert [pvc["status"]["phase"] for pvc in namespace.get("pvc")["items"]] == ["Bound"] * 3
    time.sleep(SAME_INSTALLATION.total_seconds())
    terminal.name_images("examples", image)
    assert not terminal.run("kubectl apply -k examples/initcontainer")  # "field is immutable"
    pending = namespace.uids("couchdb-0")
    terminal.fail(MANIFESTS, APPLY, {"examples/job": "examples/mistyped"})
    assert namespace.uids("couchdb-0") == pending
    terminal.follow(MANIFESTS, CREATE_SECRET)
    change_to(image)

    write_order(namespace, "couchdb-0")
    secret = namespace.get("secret", "couchdb-admin")["data"]
    uuid, uids = namespace.ask("couchdb-0", "/")["uuid"], namespace.uids("couchdb-0", "couchdb-1")
    terminal.name_images("examples", MISSING)
    terminal.fail(MANIFESTS, APPLY, own_example | {"10m": "1s"})
    wait_until(lambda: "Init:ImagePullBackOff" in namespace.kubectl("get", "pods"), 240, pause=2)
    change_to(image)
    assert namespace.uids("couchdb-0", "couchdb-1") == uids

    change_to(f"{image}-newer")
    assert namespace.get("secret", "couchdb-admin")["data"] == secret
    assert namespace.ask("couchdb-2", "/")["uuid"] == uuid
    assert namespace.ask("couchdb-2", "/orders/first")["items"] == 7

    namespace.kubectl("delete", "secret", "couchdb-admin")
    terminal.fail(MANIFESTS, CREATE_SECRET)
    assert "couchdb-admin" not in namespace.kubectl("get", "secrets"), "a lost Secret is replaced"


@pytest.mark.runs(CHART, UPGRADE, DELETE_PODS)
@pytest.mark.parametrize("version", [HELM_3, HELM], ids=["helm3", "helm4"])
@pytest.mark.parametrize("key", ["couchdiscover.image", "image"])
def test_the_chart(namespace, cluster, tmp_path, key, version):
    terminal = Terminal(namespace, tmp_path)
    terminal.install(Path(program(version)))
    (terminal.folder / "charts").symlink_to(ROOT / "charts")
    upgrade = block_of(ROOT / CHART, UPGRADE)
    right = cluster.couchdb_image if key == "image" else cluster.image

    def upgrade_to(image):
        return re.sub(r"couchdiscover\.image=\S+", f"{key}={image}", upgrade)

    def has_right_template():
        statefulsets = namespace.get("statefulsets")["items"]
        return bool(statefulsets) and MISSING not in str(statefulsets)

    def take_way_out_of(mistake):
        helm = terminal.start(f"exec {mistake}")
        wait_for_the_error(namespace)
        helm.send_signal(signal.SIGINT)
        assert helm.wait(60) != 0
        if not has_right_template():  # a hook with the wrong image leaves the StatefulSet alone
            uids = namespace.uids(*namespace.pods())
            terminal.fail(CHART, DELETE_PODS, {"CORRECTED": right})
            assert namespace.uids(*namespace.pods()) == uids
        helm = terminal.start(upgrade_to(right))
        wait_until(has_right_template, 240, pause=2)  # the page's minute
        terminal.follow(CHART, DELETE_PODS, {"CORRECTED": right})
        assert helm.wait(600) == 0

    take_way_out_of(shlex.join(["helm", *cluster.installation(f"{key}={MISSING}")]))
    write_order(namespace, "db-couchdb-0")
    secret = namespace.get("secret", "db-couchdb")["data"]
    uids = namespace.uids("db-couchdb-0", "db-couchdb-1")

    take_way_out_of(upgrade_to(MISSING))
    assert namespace.uids("db-couchdb-0", "db-couchdb-1") == uids
    assert namespace.get("secret", "db-couchdb")["data"] == secret
    assert namespace.ask("db-couchdb-2", "/orders/first")["items"] == 7
