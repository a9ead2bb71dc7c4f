"""Forms a cluster in each way of docs/how-to/manifests.md: initContainer, postStart hook, and Job.

The three examples use the same names, so each one begins by deleting the earlier one with its data.
"""

import json
import shutil

import pytest
import yaml

from tests.support.cluster.counting import DOCUMENTS, counting, create, fill
from tests.support.cluster.kubectl import patch
from tests.support.manifests.examples import EXAMPLES
from tests.support.manifests.helm import OFFICIAL_CHART, plain_official_values
from tests.support.pages.example_copies import copy_example, copy_for_workflow
from tests.support.pages.terminal import Terminal
from tests.support.waiting import wait_until

PAGE = "docs/how-to/manifests.md"
INSTALL = "kubectl delete job couchdiscover"
CREATE_SECRET = "! kubectl get secret"
CHANGE_IMAGE = "kubectl delete job couchdb-credentials"
AGAIN = "kubectl replace"
UNINSTALL = "kubectl delete -k"
TROUBLESHOOTING = "docs/how-to/troubleshooting.md"

FIRST, SECOND, THIRD = PODS = [f"couchdb-{ordinal}" for ordinal in range(3)]
SERVICE = "couchdb-http"
MISSING = "localhost/missing:3.5"


@pytest.fixture(scope="module", autouse=True)
def terminal(namespace, folder, client):
    """A shell in a folder with copies of the examples, which name the images to test."""
    client.pod = FIRST
    terminal = Terminal(namespace, folder)
    terminal.install_helm_and_couchdiscover()
    copy_for_workflow(terminal.folder)
    copy_example("job", terminal.folder)
    for name in ("initcontainer", "poststart", "cronjob"):
        shutil.copytree(EXAMPLES / name, terminal.folder / "examples" / name)
    for parent in ("examples", "deploy"):
        terminal.name_images(parent)
    return terminal


def edit(path, old, new):
    path.write_text(path.read_text().replace(old, new))


def succeed(namespace, command):
    """Runs couchdiscover outside of Kubernetes, and returns its message."""
    result = namespace.couchdiscover(*command.split())
    assert result["exit_code"] == 0, result["message"]
    return result["message"]


def assert_one_cluster(namespace, size):
    """Asserts that a document which is written through the last node can be read through all."""
    namespace.wait_for_rollout()
    namespace.assert_ready(size)
    *others, last = namespace.pods()
    written = namespace.ask(last, "/orders", "POST", {})
    for pod in others:
        assert namespace.ask(pod, f"/orders/{written['id']}")["_rev"] == written["rev"]
    assert namespace.restarts() == {}


def wait_for_the_missing_image(namespace):
    wait_until(lambda: "ImagePullBackOff" in namespace.kubectl("get", "pods"), 240, pause=2)


def delete_with_the_data(namespace, terminal, client, example):
    client.forget()
    assert terminal.run(f"kubectl delete -k examples/{example} --ignore-not-found")
    namespace.kubectl("delete", "pvc,secret,cronjob,job", "--all")
    # Without the Secret, the page's commands must not create other passwords for old data.
    terminal.fail(PAGE, CREATE_SECRET)
    assert namespace.get("secrets")["items"] == []
    namespace.kubectl("delete", "configmap", "couchdb-uuid")


@pytest.mark.in_ci
def test_init_containers_form_a_cluster(namespace, terminal, client):
    assert terminal.run("kubectl apply -k examples/initcontainer")
    namespace.wait_for_rollout()
    client.start(FIRST, SERVICE)
    assert_one_cluster(namespace, 3)


@pytest.mark.in_ci
def test_the_image_contains_nothing_of_the_demo(namespace):
    script = (
        "from importlib.util import find_spec; "
        "print(*filter(find_spec, ['couchdiscover.cli', 'couchdiscover_sandbox', 'rattler']))"
    )
    python = ["exec", FIRST, "--container=reopen", "--", "/opt/couchdiscover/bin/python3"]
    assert namespace.kubectl(*python, "-c", script) == "couchdiscover.cli\n"


@pytest.mark.in_ci
def test_a_new_pod_joins_by_itself(namespace):
    succeed(namespace, "scale --replicas=4 --no-rebalance")
    assert_one_cluster(namespace, 4)


def test_commands_from_outside_the_cluster(namespace):
    """The fourth pod has no data, so its removal moves none."""
    for command in ("run", "plan", "check --wait --write-test", "adopt"):
        succeed(namespace, command)
    assert "unused PVCs: data-couchdb-3." in succeed(namespace, "scale --replicas=3")
    assert_one_cluster(namespace, 3)


@pytest.mark.runs(TROUBLESHOOTING, "kubectl exec couchdb-0", "kubectl debug")
def test_a_pod_can_be_inspected_but_not_copied(namespace, terminal):
    namespace.assert_copy_is_refused(FIRST)
    assert "_dbs.couch" in terminal.follow(TROUBLESHOOTING, "kubectl exec couchdb-0")
    keyboard = "<(echo 'ls /proc/1/root/opt/couchdb/data; exit'; sleep 600)"  # it stays open
    image = namespace.images["docker.io/library/couchdb"]
    tools = {"TOOLS": image, "-it -- sh": f"-i -- sh < {keyboard}"}
    assert "_dbs.couch" in terminal.follow(TROUBLESHOOTING, "kubectl debug", tools)


@pytest.mark.runs(PAGE, "kubectl kustomize", "couchdiscover demo", "kubectl apply")
@pytest.mark.runs(PAGE, "helm template", "kubectl get")
def test_rehearsals(terminal):
    terminal.follow(PAGE, "kubectl kustomize")
    assert "Verified: 3 nodes" in terminal.follow(PAGE, "couchdiscover demo")
    assert "statefulset.apps/couchdb" in terminal.follow(PAGE, "kubectl apply")
    assert "Verified: 3 nodes" in terminal.follow(PAGE, "kubectl get")

    # Helm reads couchdb/couchdb as a folder if there is one, so it needs no repository.
    shutil.copytree(OFFICIAL_CHART, terminal.folder / "couchdb" / "couchdb")
    (terminal.folder / "values.yaml").write_text(json.dumps(plain_official_values()))
    terminal.follow(PAGE, "helm template")
    assert "kind: StatefulSet" in (terminal.folder / "couchdb.yaml").read_text()


@pytest.mark.runs(PAGE, CHANGE_IMAGE)
def test_a_wrong_image_stops_only_one_pod(namespace, terminal):
    def what_must_stay():
        return namespace.uids(FIRST, SECOND), namespace.get("secret", "couchdb-admin")["data"]

    before, own_example = what_must_stay(), {"examples/job": "examples/initcontainer"}
    terminal.name_images("examples", MISSING)
    terminal.fail(PAGE, CHANGE_IMAGE, own_example | {"10m": "1s"})
    wait_until(lambda: "Init:ImagePullBackOff" in namespace.kubectl("get", "pods"), 240, pause=2)
    terminal.name_images("examples")
    pending = namespace.uids(THIRD)
    terminal.fail(PAGE, CHANGE_IMAGE, {"examples/job": "examples/mistyped"})
    assert namespace.uids(THIRD) == pending
    terminal.follow(PAGE, CHANGE_IMAGE, own_example)
    has_stayed = what_must_stay() == before
    assert has_stayed
    assert_one_cluster(namespace, 3)


def test_no_count_is_low_after_all_nodes_were_killed(namespace, client):
    client.expect_outage()
    create(namespace, FIRST, "missed")
    namespace.signal_couchdb(SECOND, "STOP")
    fill(namespace, FIRST, "missed", copies=2)
    namespace.kill_couchdb(*PODS, becomes_ready=False)
    with counting(namespace, FIRST, SERVICE, "missed", has_outage=True):
        namespace.kubectl("wait", "--for=condition=Ready", "pod", *PODS, "--timeout=300s")
        assert namespace.count_own_documents(SECOND, "missed") == DOCUMENTS + 1  # with the view
    assert namespace.restarts().keys() == {f"{pod}/couchdb" for pod in PODS}

    # After a scheduled run, the controller would delete the test's Job.
    namespace.apply("cronjob", patch("CronJob", ("add", "/spec/suspend", True)))
    namespace.kubectl("create", "job", "now", "--from=cronjob/couchdiscover")
    namespace.wait_for_job("now").expect(0)
    assert len(namespace.shared_settings()) == 1
    namespace.assert_sessions_work(*PODS)


@pytest.mark.runs(PAGE, CREATE_SECRET, CHANGE_IMAGE)
def test_post_start_hooks_form_a_cluster_after_a_wrong_image(namespace, terminal, client):
    """This example starts its pods with OrderedReady."""

    def versions():
        objects = namespace.get("secret/couchdb-admin", "configmap/couchdb-uuid")["items"]
        return [obj["metadata"]["resourceVersion"] for obj in objects]

    delete_with_the_data(namespace, terminal, client, "initcontainer")
    terminal.name_images("examples", MISSING)
    assert terminal.run("kubectl apply -k examples/poststart")
    wait_for_the_missing_image(namespace)
    terminal.name_images("examples")
    assert not terminal.run("kubectl apply -k examples/poststart")  # "field is immutable"
    terminal.follow(PAGE, CREATE_SECRET)
    own = versions()
    terminal.follow(PAGE, CHANGE_IMAGE, {"examples/job": "examples/poststart"})
    terminal.fail(PAGE, CREATE_SECRET)
    assert versions() == own

    client.start(FIRST, SERVICE)
    assert_one_cluster(namespace, 3)
    assert f"{THIRD} is a member" in namespace.kubectl("logs", THIRD)  # the hook's output


@pytest.mark.runs(PAGE, INSTALL, "kubectl rollout status")
def test_a_job_forms_a_cluster_for_a_waiting_application(namespace, terminal, client):
    delete_with_the_data(namespace, terminal, client, "poststart")
    namespace.apply("app")
    terminal.follow(PAGE, INSTALL)
    password = terminal.follow(PAGE, "kubectl rollout status").splitlines()[-1]
    is_the_password = password == namespace.bash(FIRST, 'printf %s "$COUCHDB_PASSWORD"')
    assert is_the_password
    namespace.wait_for_rollout("deployment/app")
    client.start(FIRST, SERVICE)
    assert_one_cluster(namespace, 3)


@pytest.mark.runs(PAGE, INSTALL, AGAIN)
def test_the_job_adds_a_node_and_runs_again(namespace, terminal):
    for parent in ("examples", "deploy"):
        edit(terminal.folder / parent / "statefulset/couchdb.yaml", "replicas: 3", "replicas: 4")
    terminal.follow(PAGE, INSTALL)
    namespace.assert_ready(4, seconds=0)
    assert_one_cluster(namespace, 4)
    for _ in range(2):
        terminal.follow(PAGE, AGAIN)
        namespace.wait_for_job("couchdiscover-again").expect(0)


def test_a_wrong_password_fails_the_job_without_a_retry(namespace):
    wrong = {"name": "COUCHDB_PASSWORD", "value": "wrong"}
    variable = patch("Job", ("replace", "/spec/template/spec/containers/0/env/1", wrong))
    run = namespace.run_job(variable, example="job/couchdiscover")
    run.expect(5)
    assert run.result["reason"] == "credentials_refused"


@pytest.mark.runs(PAGE, UNINSTALL)
def test_the_workflow_finds_the_data_after_an_uninstallation(namespace, terminal, client):
    client.expect_outage()
    terminal.fail(PAGE, UNINSTALL, {"examples/cronjob": "examples/mistyped"})
    assert namespace.get("statefulset", "couchdb")["status"]["readyReplicas"] == 4
    terminal.follow(PAGE, UNINSTALL)
    namespace.wait_for_no_pods()

    workflow = yaml.safe_load((terminal.folder / ".github/workflows/couchdb.yaml").read_text())
    steps = {step.get("name"): step.get("run") for step in workflow["jobs"]["couchdb"]["steps"]}
    assert [name for name, script in steps.items() if script and not terminal.run(script)] == []
    assert_one_cluster(namespace, 4)

    # The smoke test must not report its earlier result.
    edit(terminal.folder / "deploy/ci/check.yaml", "--timeout=5m", "--timeout=5s")
    namespace.signal_couchdb(THIRD, "STOP")
    assert not terminal.run(steps["The smoke test"])
    namespace.signal_couchdb(THIRD, "CONT")
    namespace.wait_for_job("couchdiscover-check").expect(4)
