"""Follows the advice of docs/how-to/helm.md after mistakes, timeouts and a killed Helm.

A fault in these commands or in the hooks could replace the Secret, stop all pods at once, or remove
a pod with its data. tests/examples/test_skipped_hooks.py has all cases in which hooks are skipped.
This journey adds what only real Helm shows: revision numbers, and a rollback's stored hooks.
"""

import base64
import json
import shlex
import signal
from contextlib import contextmanager
from dataclasses import replace

import pytest

from tests.e2e.cluster.programs import HELM_3
from tests.support.manifests.deployments import values_file
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import CLUSTER_CHART, TIMED_OUT, assert_failed, to_install
from tests.support.pages.blocks import block_of
from tests.support.pages.terminal import Terminal
from tests.support.waiting import wait_until

PAGE = "docs/how-to/helm.md"
CORRECT_IMAGE = "helm upgrade --install db charts/couchdb-cluster --reuse-values"
DELETE_PODS = "kubectl get statefulset"
RUN_ALL = "kubectl delete configmap"
ROLL_BACK = "helm rollback"
REMOVE_UNREAD = "unread="

FIRST, SECOND, THIRD = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
FOURTH = "db-couchdb-3"
MISSING = "localhost/missing:3.5"
DOCUMENTS = 40
ALL_HOOKS = ("secrets", "before", "after")

CREATE_USERS = """
until curl -sf localhost:5984/_up >/dev/null; do sleep 0.2; done
curl -s -o /dev/null -w '%{http_code}\\n' -u "admin:$PASSWORD" -X PUT localhost:5984/_users
trap exit TERM
sleep infinity & wait
"""
"""Does what Budibase's image does, and prints the status of its request."""


@pytest.fixture(scope="module")
def terminal(namespace, folder):
    terminal = Terminal(namespace, folder)
    terminal.install_helm_and_couchdiscover()
    return terminal


def upgrade(*options):
    """Returns Helm's arguments for an upgrade that keeps the other values."""
    return ["upgrade", "db", str(to_install(CLUSTER_CHART)), "--reuse-values", *options]


def deployed_revision(cluster):
    history = json.loads(cluster.succeed("history", "db", "--output=json"))
    (revision,) = (entry["revision"] for entry in history if entry["status"] == "deployed")
    return str(revision)


def replicas(namespace):
    return namespace.get("statefulset", "db-couchdb")["spec"]["replicas"]


@contextmanager
def running_only(namespace, *suffixes):
    """Asserts that the block starts exactly the hooks whose names end with these words."""

    def hooks():
        found = (job["metadata"] for job in namespace.get("jobs")["items"])
        return {job["uid"]: job["name"].removeprefix("db-couchdiscover-") for job in found}

    earlier = hooks()
    yield
    assert {name for uid, name in hooks().items() if uid not in earlier} == {*suffixes}


def with_eager_sidecar(namespace, folder):
    """Returns the option for a container that creates ``_users`` as soon as ``/_up`` succeeds."""
    password = {"secretKeyRef": {"name": "db-couchdb", "key": "COUCHDB_PASSWORD"}}
    eager = {
        "name": "eager",
        "restartPolicy": "Always",
        # The page would take CouchDB's own image in this container for the corrected one.
        "image": namespace.images[f"{OUR_IMAGE}/couchdb"],
        "command": ["bash", "-c", CREATE_USERS],
        "env": [{"name": "PASSWORD", "valueFrom": password}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    return values_file(folder, {"extraInitContainers": [eager]})


def correct_the_image(namespace, terminal, mistake, key, image):
    """Runs a Helm command with a missing image in the value ``key``, and then the page's steps."""

    def has_right_template():
        statefulsets = namespace.get("statefulsets")["items"]
        return bool(statefulsets) and MISSING not in str(statefulsets)

    helm = terminal.start(shlex.join(["exec", "helm", *mistake, f"--set={key}={MISSING}"]))
    wait_until(lambda: "ImagePullBackOff" in namespace.kubectl("get", "pods"), 240, pause=2)
    helm.send_signal(signal.SIGINT)
    assert helm.wait(60) != 0
    if not has_right_template():  # a hook with the wrong image leaves the StatefulSet alone
        uids = namespace.uids(*PODS)
        terminal.fail(PAGE, DELETE_PODS, {"CORRECTED": image})
        assert namespace.uids(*PODS) == uids
    correction = block_of(ROOT / PAGE, CORRECT_IMAGE)
    helm = terminal.start(correction.replace("couchdiscover.image=IMAGE", f"{key}={image}"))
    wait_until(has_right_template, 240, pause=2)  # the page's minute
    terminal.follow(PAGE, DELETE_PODS, {"CORRECTED": image})
    assert helm.wait(600) == 0


@pytest.mark.runs(PAGE, CORRECT_IMAGE, DELETE_PODS)
def test_an_installation_with_a_wrong_image(namespace, cluster, terminal, client, folder):
    """A new pod gets no data in this journey, so that a drain has little to move."""
    mistake = cluster.installation("couchdiscover.rebalance=false")
    mistake.append(with_eager_sidecar(namespace, folder))
    correct_the_image(namespace, terminal, mistake, "image", cluster.couchdb_image)
    client.start()


def test_no_couchdb_serves_before_it_has_joined_or_in_a_copied_pod(namespace):
    for pod in PODS:
        assert namespace.kubectl("logs", pod, "--container=eager") == "412\n", pod
    namespace.assert_copy_is_refused(FIRST)


@pytest.mark.parametrize("key", ["couchdiscover.image", "image"])
def test_an_upgrade_with_a_wrong_image_stops_at_most_one_pod(namespace, cluster, terminal, key):
    def what_must_stay():
        return namespace.uids(FIRST, SECOND), namespace.get("secret", "db-couchdb")["data"]

    before, image = what_must_stay(), cluster.couchdb_image if key == "image" else cluster.image
    correct_the_image(namespace, terminal, upgrade("--wait"), key, image)
    has_stayed = what_must_stay() == before
    assert has_stayed


@pytest.mark.runs(PAGE, RUN_ALL)
def test_only_hooks_with_work_run(namespace, cluster, terminal):
    with running_only(namespace):
        cluster.succeed(*upgrade("--dry-run=server"))
        cluster.succeed(*upgrade())
        refused_by_kubernetes = cluster.helm(*upgrade("--set=storage.size=20Gi"))
        assert_failed(refused_by_kubernetes, "updates to statefulset spec")
    with running_only(namespace, *ALL_HOOKS):  # after the failed upgrade
        cluster.succeed(*upgrade())
    with running_only(namespace, *ALL_HOOKS):
        terminal.follow(PAGE, RUN_ALL)
    with running_only(namespace):
        replace(cluster, version=HELM_3).succeed(*upgrade())

    records = cluster.succeed("get", "all", "db")
    password = namespace.get("secret", "db-couchdb")["data"]["COUCHDB_PASSWORD"]
    assert "db-couchdiscover-receipt" in records
    has_leaked = password in records or base64.b64decode(password).decode() in records
    assert not has_leaked


def test_a_lost_secret_is_not_generated_again(namespace, cluster, client):
    """It follows the message, and creates a new Secret."""
    revision, keys = deployed_revision(cluster), namespace.get("secret", "db-couchdb")["data"]
    namespace.kubectl("delete", "secret", "db-couchdb")
    assert_failed(
        cluster.helm(*upgrade()), "changes the password, session secret and Erlang cookie"
    )
    assert_failed(cluster.helm("rollback", "db", revision), "Secret db-couchdb is missing")
    assert "db-couchdiscover-secrets" not in namespace.kubectl("get", "roles,rolebindings")

    client.expect_outage()
    namespace.create_secret("db-couchdb", "COUCHDB_USER", *keys.keys() - {"COUCHDB_USER"})
    namespace.kubectl("delete", "pod", *PODS)
    with running_only(namespace, *ALL_HOOKS):  # although that revision itself has run none
        cluster.succeed("rollback", "db", revision)  # after a refused one, Helm allows only this


def test_a_scale_up_is_repeated_after_a_timeout(namespace, cluster):
    """The quota makes the scale-up longer than Helm's timeout."""
    namespace.kubectl("create", "quota", "three", "--hard=persistentvolumeclaims=3")
    impatient = cluster.helm(*upgrade("--set=replicas=4", "--timeout=30s"))
    assert_failed(impatient, "Even if it succeeds, repeat the command")
    namespace.kubectl("delete", "quota", "three")
    assert namespace.wait_for_job("db-couchdiscover-after").succeeded
    cluster.upgrade("replicas=4")
    cluster.upgrade()  # without the repeat, this would scale down
    assert replicas(namespace) == 4
    assert namespace.kubectl("logs", FOURTH, "--container=eager") == "412\n"
    assert namespace.ask(FIRST, "/everywhere?q=4", "PUT")["ok"]
    assert namespace.ask(FOURTH, "/everywhere/_bulk_docs?w=3", "POST", {"docs": [{}] * DOCUMENTS})


def is_draining(namespace):
    members = namespace.ask(FIRST, "/_node/_local/_nodes/_all_docs?include_docs=true")["rows"]
    return any(row["doc"].get("decom") for row in members)


def assert_the_drain_is_cancelled(namespace):
    """The moves that have begun are finished, so the pod can be left without data."""
    assert not is_draining(namespace)
    assert [len(nodes) for nodes in namespace.ask(FIRST, "/_membership").values()] == [4, 4]
    assert len(namespace.ask(FOURTH, "/everywhere/_all_docs")["rows"]) == DOCUMENTS


def test_all_hooks_run_after_helm_was_killed_during_a_drain(namespace, cluster, terminal):
    """People then delete the Secret of the pending revision, so its number is used again."""
    helm = terminal.start(shlex.join(["exec", "helm", *upgrade("--set=replicas=3")]))
    wait_until(lambda: is_draining(namespace), 180, pause=1)
    helm.kill()
    helm.wait()
    namespace.kubectl("delete", "secret", "--selector=owner=helm,status=pending-upgrade")
    with running_only(namespace, *ALL_HOOKS):
        cluster.upgrade()
    assert_the_drain_is_cancelled(namespace)


@pytest.mark.runs(PAGE, ROLL_BACK)
def test_a_rollback_to_fewer_pods_removes_none_before_its_drain(namespace, cluster, terminal):
    """The revision with three pods is the rollback after the lost Secret."""
    history = json.loads(cluster.succeed("history", "db", "--output=json"))
    *_, smaller = (each["revision"] for each in history if "Rollback to" in each["description"])
    revision, uids = deployed_revision(cluster), namespace.uids(FOURTH)
    assert namespace.ask(FIRST, "/to-be-moved?q=4", "PUT")["ok"]
    assert_failed(cluster.helm("rollback", "db", str(smaller), "--timeout=30s"), TIMED_OUT)
    wait_until(lambda: is_draining(namespace), 180, pause=1)
    assert_failed(cluster.helm(*upgrade()), "another operation")
    terminal.follow(PAGE, ROLL_BACK, {"REVISION": revision})
    assert namespace.uids(FOURTH) == uids
    assert_the_drain_is_cancelled(namespace)


@pytest.mark.runs(PAGE, REMOVE_UNREAD)
def test_a_pod_is_removed_unread_only_if_others_have_its_ranges(namespace, cluster, terminal):
    assert namespace.ask(FIRST, "/single?n=1&q=4", "PUT")["ok"]
    namespace.break_volume(FOURTH)
    assert "single" in terminal.fail(PAGE, REMOVE_UNREAD)
    assert replicas(namespace) == 4

    namespace.ask(FIRST, "/single", "DELETE")
    terminal.follow(PAGE, REMOVE_UNREAD)
    assert FOURTH not in cluster.succeed("get", "values", "db")
    assert "deletionTimestamp" not in namespace.get("pvc", f"data-{FOURTH}")["metadata"]
    namespace.assert_data_on(FIRST, 3)
    assert [namespace.count_own_documents(pod, "everywhere") for pod in PODS] == [DOCUMENTS] * 3


def test_fewer_nodes_than_copies_are_refused(namespace, cluster):
    uids = namespace.uids(*PODS)
    assert_failed(cluster.helm(*upgrade("--set=replicas=2")), r"\[cluster\] n")
    refused = namespace.couchdiscover("scale", "--statefulset=db-couchdb", "--replicas=4")
    assert (refused["exit_code"], refused["message"].split()[0]) == (2, "Helm")
    assert (replicas(namespace), namespace.uids(*PODS)) == (3, uids)
