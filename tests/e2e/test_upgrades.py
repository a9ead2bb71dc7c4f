"""Upgrades a cluster of the last release, and follows the pages on upgrades and rotations.

The journey begins with that release's CouchDB, if the cluster has it. In later steps, the image
with the postStart hook, which contains the present CouchDB, stands in for another release.
tests/diagnose/test_rollback.py shows what a real rollback to 3.3 does to the data.

Each rotation first runs with a failing program, after which nothing may have changed. A mistake in
these commands could store an empty password, or stop all pods for nothing.
"""

import base64
import json
import os
import re
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import GET, LOG_IN
from tests.support.manifests.deployments import values_on
from tests.support.manifests.examples import OUR_IMAGE, ROOT, container
from tests.support.manifests.helm import CLUSTER_CHART, assert_failed, options_for
from tests.support.pages.blocks import block_of
from tests.support.waiting import wait_until

UPGRADES = "docs/how-to/upgrades.md"
UPGRADE = (
    "couchdiscover check --statefulset db-couchdb &&\n  helm upgrade db charts/couchdb-cluster --s"
)
UPGRADE_FROM_33 = (
    "couchdiscover check --statefulset db-couchdb &&\n  helm upgrade db charts/couchdb-cluster --r"
)
REMOVE_SETTINGS = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values \\\n  --wait"
UPGRADE_THE_CHART = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values \\\n  --set"
GO_BACK = "helm upgrade db charts/couchdb-cluster --set image"
END_A_HANGING_ROLLOUT = "helm upgrade db charts/couchdb-cluster --reuse-values --no-hooks"
GO_FORWARD = "helm upgrade db charts/couchdb-cluster --server-side"

ROTATION = "docs/how-to/rotation.md"
NEW_PASSWORD = "couchdiscover check"
ADD_ALICE = 'curl_as "$ADMIN"'
FORGET_ALICE = "helm upgrade"
VERIFY = "couchdiscover run"

FIRST, LAST = PODS = ("db-couchdb-0", "db-couchdb-1")
STATEFULSET = "statefulset/db-couchdb"
UPGRADE_AS_IT_IS = ("upgrade", "db", str(CLUSTER_CHART), "--reuse-values")
CHEAP_HASHES = "config.chttpd_auth.iterations=10"
"""Saves the time that CouchDB spends on the password at each of the many restarts."""

TELL_PEERS_THE_SECRET = r"""
while sleep 1; do
  curl --config <(echo "user = \"$COUCHDB_USER:$COUCHDB_PASSWORD\"") --request PUT --data @- \
    localhost:5984/_node/_local/_config/chttpd_auth/secret <<<"\"$COUCHDB_SECRET\""
done </dev/null &>/dev/null &
"""
"""Makes certain what otherwise happens by chance: a restarted peer learns this pod's secret."""


@pytest.fixture
def other_image(namespace):
    return namespace.images[f"{OUR_IMAGE}/couchdb"]


@pytest.fixture
def released_image(cluster):
    return os.getenv("E2E_RELEASED_COUCHDB_IMAGE", cluster.couchdb_image)


def assert_all_run(namespace, image):
    assert {namespace.couchdb_container(pod)["image"] for pod in PODS} == {image}
    for pod in PODS:
        namespace.assert_data_on(pod, len(PODS))


def setting(namespace, name):
    """Returns each node's value."""
    return [namespace.ask(pod, f"/_node/_local/_config/{name}") for pod in PODS]


def secret(namespace, key):
    return base64.b64decode(namespace.get("secret", "db-couchdb")["data"][key]).decode()


def basic(login):
    return f"Authorization: Basic {base64.b64encode(login.encode()).decode()}"


def accepting(namespace, header):
    """Returns the pods through which a request with this header can read a database."""
    return [
        pod for pod in PODS if "doc_count" in namespace.bash(pod, GET, "5984", "/orders", header)
    ]


def verify_rotation(reader):
    assert "Application databases: 3." in reader.follow(ROTATION, VERIFY)
    login = f"admin:{secret(reader.namespace, 'COUCHDB_PASSWORD')}"
    assert accepting(reader.namespace, basic(login)) == [*PODS]


def assert_no_change_if_failing(reader, program, *starts):
    """Pastes blocks of the page on rotations while a program fails."""

    def state():
        objects = reader.namespace.get("secrets,configmaps,pods,statefulsets")["items"]
        return setting(reader.namespace, ""), [
            (each["metadata"]["uid"], each.get("data"), each.get("spec"))
            for each in objects
            if "job-name" not in each["metadata"].get("labels", {})
        ]

    folder = reader.clone / f"failing-{program}"
    folder.mkdir(exist_ok=True)
    reader.install(f"{folder.name}/{program}", "#!/bin/sh\nexit 1\n")
    before = state()
    for start in starts:
        with suppress(subprocess.CalledProcessError):
            reader.follow(ROTATION, start, PATH=f"{folder}:{reader.variables['PATH']}")
    assert state() == before


@contextmanager
def logged_in(reader, pod=FIRST, password=None):
    """Takes step 1 of "Other administrators", with a free local port."""
    reader.follow(ROTATION, "curl_as()")
    password = password or secret(reader.namespace, "COUCHDB_PASSWORD")
    reader.variables["ADMIN"] = f"admin:{password}"
    command = block_of(ROOT / ROTATION, "kubectl port-forward").replace("15984", "")
    words = [*command.replace(FIRST, pod).split(), f"--namespace={reader.namespace.name}"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as forward:
        try:
            reader.replacements["15984"] = re.findall(r":(\d+) ->", forward.stdout.readline())[0]
            yield
        finally:
            forward.terminate()


def test_a_deployer_needs_more_than_the_role_edit_to_install_the_last_release(
    namespace, cluster, client, released_image
):
    if not (released := os.getenv("E2E_RELEASED")):
        pytest.fail("E2E_RELEASED is not set. Use `nox -s e2e` in a clone with the whole history.")
    values = "replicas=2", CHEAP_HASHES, f"couchdiscover.image={cluster.image}-released"
    chart = str(Path(released, "charts", CLUSTER_CHART.name))
    installation = ["upgrade", "--install", "db", chart, "--wait", "--kube-as-user=deployer"]
    installation += options_for([*cluster.values, *values, f"image={released_image}"])
    namespace.kubectl("create", "rolebinding", "edit", "--clusterrole=edit", "--user=deployer")
    assert_failed(cluster.helm(*installation), r"roles\.rbac\.authorization\.k8s\.io .*forbidden")

    role = values_on(ROOT / "docs/reference/security.md", "manage-roles")
    namespace.kubectl("create", "--filename=-", text=json.dumps(role))
    namespace.kubectl("create", "rolebinding", "roles", "--role=manage-roles", "--user=deployer")
    cluster.succeed(*installation)
    client.start()


@pytest.mark.runs(UPGRADES, UPGRADE_THE_CHART, VERIFY)
def test_the_upgrade_to_this_chart_does_not_split_the_cluster(
    namespace, cluster, reader, released_image
):
    def identity():
        return setting(namespace, "couchdb/uuid"), namespace.get("secret", "db-couchdb")["data"]

    before = identity()
    reader.follow(UPGRADES, UPGRADE_THE_CHART, IMAGE=cluster.image, HELM_KUBEASUSER="deployer")
    assert_all_run(namespace, released_image)  # before `run`, which could repair it
    assert identity() == before
    for pod in PODS:
        assert container(namespace.get("pod", pod), "reopen")["image"] == cluster.image
    reader.follow(UPGRADES, VERIFY)
    cluster.succeed("test", "db", "--logs", "--kube-as-user=deployer")


@pytest.mark.runs(UPGRADES, UPGRADE, VERIFY)
def test_couchdb_is_upgraded_after_couchdiscover(namespace, cluster, reader):
    reader.follow(UPGRADES, UPGRADE, VERIFY, NEW_IMAGE=cluster.couchdb_image)
    assert_all_run(namespace, cluster.couchdb_image)


@pytest.mark.runs(ROTATION, "secret=", VERIFY)
def test_a_new_session_secret_ends_all_sessions(namespace, reader):
    """The changelog asks for this after the upgrade."""
    session = "Cookie: " + re.findall(r"AuthSession=[^;]+", namespace.bash(FIRST, LOG_IN))[0]
    assert FIRST in accepting(namespace, session)
    assert_no_change_if_failing(reader, "openssl", "secret=")
    namespace.bash(FIRST, TELL_PEERS_THE_SECRET)
    reader.follow(ROTATION, "secret=")
    verify_rotation(reader)
    assert set(setting(namespace, "chttpd_auth/secret")) == {secret(namespace, "COUCHDB_SECRET")}
    assert accepting(namespace, session) == []
    namespace.assert_sessions_work(*PODS)


@pytest.mark.runs(UPGRADES, UPGRADE_FROM_33, REMOVE_SETTINGS)
def test_the_upgrade_from_33_sets_and_removes_two_settings(namespace, reader, other_image):
    names = "couchdb/write_xxhash_checksums", "chttpd_auth/upgrade_hash_on_auth"
    reader.follow(UPGRADES, UPGRADE_FROM_33, NEW_IMAGE=other_image)
    assert all(setting(namespace, name) == ["false", "false"] for name in names)
    reader.follow(UPGRADES, REMOVE_SETTINGS)
    assert all("false" not in setting(namespace, name) for name in names)
    assert_all_run(namespace, other_image)


def test_a_pod_does_not_start_an_old_release_on_a_newer_volume(namespace, cluster):
    """A folder makes the image look like 3.3. As after `rollout undo`, kubectl owns the image."""
    mount = {"name": "old", "mountPath": "/opt/couchdb/lib/couch-3.3.3"}
    containers = [
        {"name": "copy-config", "volumeMounts": [mount]},
        {"name": "couchdb", "image": cluster.couchdb_image},
    ]
    pod = {"volumes": [{"name": "old", "emptyDir": {}}], "initContainers": containers}
    patch = json.dumps({"spec": {"template": {"spec": pod}}})
    namespace.kubectl("patch", STATEFULSET, f"--patch={patch}")
    refusal = "CouchDB 3.3 would empty the files"
    wait_until(
        lambda: refusal in str([p["status"] for p in namespace.get("pods")["items"]]), 240, 2
    )
    statuses = namespace.get("pod", LAST)["status"]["initContainerStatuses"]
    assert "waiting" in next(each for each in statuses if each["name"] == "couchdb")["state"]


@pytest.mark.runs(UPGRADES, "kubectl get statefulset", GO_FORWARD)
def test_all_pods_stop_and_go_forward_after_a_rollback(
    namespace, cluster, reader, client, other_image
):
    before = namespace.uids(*PODS), cluster.succeed("history", "db")
    for start in (UPGRADE, UPGRADE_FROM_33):  # `check` fails
        reader.fail(UPGRADES, start, NEW_IMAGE=other_image)
    assert (namespace.uids(*PODS), cluster.succeed("history", "db")) == before

    client.expect_outage()
    reader.follow(UPGRADES, "kubectl get statefulset")
    assert namespace.get(STATEFULSET)["status"]["replicas"] == 0
    # A new image would remove the folder that imitates 3.3.
    mount = {"mountPath": "/opt/couchdb/lib/couch-3.3.3", "$patch": "delete"}
    pod = {"initContainers": [{"name": "copy-config", "volumeMounts": [mount]}]}
    namespace.kubectl("patch", STATEFULSET, "-p", json.dumps({"spec": {"template": {"spec": pod}}}))
    assert_failed(cluster.helm(*UPGRADE_AS_IT_IS, "--no-hooks"), "conflict")
    reader.follow(UPGRADES, GO_FORWARD, NEW_IMAGE=other_image, PODS="2")
    assert_all_run(namespace, other_image)


@pytest.mark.runs(UPGRADES, GO_BACK)
def test_going_back_is_refused_only_if_it_is_unsafe(namespace, cluster, reader):
    reader.fail(UPGRADES, GO_BACK, OLD_IMAGE="localhost/missing:3.3.3")
    assert "Going back could lose" in namespace.kubectl("logs", "job/db-couchdiscover-before")
    reader.follow(UPGRADES, GO_BACK, OLD_IMAGE=cluster.couchdb_image)
    assert_all_run(namespace, cluster.couchdb_image)


@pytest.mark.runs(UPGRADES, END_A_HANGING_ROLLOUT, UPGRADE)
def test_an_upgrade_succeeds_after_a_hanging_rollout(namespace, cluster, reader, other_image):
    cluster.succeed(*UPGRADE_AS_IT_IS, "--no-hooks", "--set=image=localhost/missing:3.5.2")
    wait_until(lambda: "ImagePull" in namespace.kubectl("get", "pods"), 240, pause=2)
    reader.follow(UPGRADES, END_A_HANGING_ROLLOUT, OLD_IMAGE=cluster.couchdb_image, PODS="2")
    assert_all_run(namespace, cluster.couchdb_image)
    reader.follow(UPGRADES, UPGRADE, NEW_IMAGE=other_image)
    assert_all_run(namespace, other_image)


@pytest.mark.runs(UPGRADES, "kubectl patch statefulset")
def test_a_rollout_stops_no_pod_while_another_is_down(namespace, cluster, reader):
    before = namespace.uids(*PODS)
    namespace.ask(FIRST, "/_node/_local/_config/couchdb/maintenance_mode", "PUT", "true")
    namespace.kubectl("wait", "--for=condition=Ready=false", f"pod/{FIRST}", "--timeout=2m")
    values = "--set=config.log.level=notice,couchdiscover.timeout=10s"
    assert_failed(cluster.helm(*UPGRADE_AS_IT_IS, values), f"would stop another one: {FIRST}")
    assert namespace.uids(*PODS) == before

    Path("repair.yaml").write_text("config: {log: {level: notice}}")
    image = cluster.couchdb_image
    reader.follow(UPGRADES, "kubectl patch statefulset", POD=FIRST, PODS="2", NEW_IMAGE=image)
    first, last = (namespace.get("pod", pod)["status"]["startTime"] for pod in PODS)
    assert first < last
    assert_all_run(namespace, image)


@pytest.mark.runs(ROTATION, NEW_PASSWORD, "kubectl rollout restart", "kubectl get secret")
def test_a_new_password_replaces_the_previous_one(namespace, reader):
    previous = secret(namespace, "COUCHDB_PASSWORD")
    assert_no_change_if_failing(reader, "openssl", NEW_PASSWORD)
    reader.follow(ROTATION, NEW_PASSWORD)
    assert "refused the credentials" in reader.fail(ROTATION, NEW_PASSWORD)  # pasted twice
    reader.follow(ROTATION, "kubectl rollout restart")
    verify_rotation(reader)
    assert reader.follow(ROTATION, "kubectl get secret") == secret(namespace, "COUCHDB_PASSWORD")
    assert secret(namespace, "COUCHDB_FORMER_PASSWORD") == previous
    assert accepting(namespace, basic(f"admin:{previous}")) == []


@pytest.mark.runs(ROTATION, "curl_as()", "kubectl port-forward", ADD_ALICE, "hash=")
@pytest.mark.runs(ROTATION, FORGET_ALICE, "for node")
def test_an_administrator_is_added_and_deleted(namespace, reader):
    """Helm also shows here that it accepts the StatefulSet after `kubectl rollout restart`."""
    with logged_in(reader):
        assert_no_change_if_failing(reader, "curl", ADD_ALICE, "hash=")
        reader.follow(ROTATION, ADD_ALICE, "hash=")
    assert accepting(namespace, basic("alice:her-password")) == [*PODS]
    reader.follow(ROTATION, FORGET_ALICE)
    with logged_in(reader):
        assert_no_change_if_failing(reader, "jq", "for node")
        assert reader.follow(ROTATION, "for node", "for node").count("not_found") == len(PODS)
    assert accepting(namespace, basic("alice:her-password")) == []


@pytest.mark.runs(ROTATION, "uuid=", "stored=", "cookie=")
def test_a_new_uuid_and_password_outlast_the_restart_for_a_new_cookie(namespace, reader, client):
    previous_uuid = namespace.ask(FIRST, "/")["uuid"]
    with logged_in(reader):
        for program in ("openssl", "kubectl"):
            assert_no_change_if_failing(reader, program, "uuid=")
        reader.follow(ROTATION, "uuid=")
    (uuid,) = set(setting(namespace, "couchdb/uuid"))
    assert uuid != previous_uuid

    # Leaving out the restart has the same effect as a local.d that survives it.
    previous_password = secret(namespace, "COUCHDB_PASSWORD")
    reader.follow(ROTATION, NEW_PASSWORD)
    for pod in PODS:
        with logged_in(reader, pod, previous_password):
            if pod == FIRST:  # later, the test could no longer log in to compare the settings
                assert_no_change_if_failing(reader, "jq", "stored=")
            reader.follow(ROTATION, "stored=")
    verify_rotation(reader)

    previous_cookie = secret(namespace, "COUCHDB_ERLANG_COOKIE")
    client.expect_outage()
    reader.follow(ROTATION, "cookie=")
    verify_rotation(reader)
    cookies = {namespace.bash(pod, "printenv COUCHDB_ERLANG_COOKIE").strip() for pod in PODS}
    assert cookies == {secret(namespace, "COUCHDB_ERLANG_COOKIE")} != {previous_cookie}
    assert setting(namespace, "couchdb/uuid") == [uuid, uuid]


@pytest.mark.runs(ROTATION, "values=", "new_password=")
def test_a_lost_secret_is_recovered_or_replaced(namespace, reader, client):
    values, uids = namespace.get("secret", "db-couchdb")["data"], namespace.uids(*PODS)
    reader.fail(ROTATION, "new_password=")  # the Secret still exists
    namespace.kubectl("delete", "secret", "db-couchdb")
    reader.fail(ROTATION, "cookie=")  # there is no Secret to patch
    assert_no_change_if_failing(reader, "grep", "values=")
    assert_no_change_if_failing(reader, "openssl", "new_password=")
    reader.follow(ROTATION, "values=")
    recovered = namespace.get("secret", "db-couchdb")["data"]
    assert recovered == {key: value for key, value in values.items() if "FORMER" not in key}
    assert namespace.uids(*PODS) == uids

    client.expect_outage()
    namespace.kubectl("delete", "secret", "db-couchdb")
    namespace.kubectl("delete", "pod", *PODS)
    reader.follow(ROTATION, "new_password=")
    verify_rotation(reader)
