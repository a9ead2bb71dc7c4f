"""Guards against examples that are valid YAML, but whose commands do not work.

The containers and scripts of ``examples/`` run in the sandbox, so no Kubernetes cluster is needed.
"""

import subprocess

import pytest
import yaml

from tests.support.manifests.examples import EXAMPLES, container, containers, documents, find
from tests.support.running.processes import PASSWORD
from tests.support.running.runs import fork_server, form_cluster, run
from tests.support.setups.nodes import (
    ask,
    assert_ready,
    fail_requests,
    intercept,
    pretend_uptime,
    put,
    start_in_order,
)

CREDENTIALS = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": PASSWORD}


def credentials(sandbox):
    """Returns the variables that the examples set with ``secretKeyRef``."""
    return CREDENTIALS | {"COUCHDB_PASSWORD": sandbox.deployment.password}


def play(sandbox, folder, pod=None):
    """Runs couchdiscover with the arguments in a folder, and with the permissions of its Role."""
    sandbox.api.allow_only(find(folder, "Role")["rules"])
    (arguments,) = (
        container.get("args", [])
        for document in documents(folder)
        for container in (containers(document.pod) if document.pod else ())
        if "/couchdiscover:" in container["image"] and container["name"] != "reopen"
    )
    ended = run(sandbox, *arguments, pod=pod, **credentials(sandbox), COUCHDISCOVER_STATEFULSET="")
    assert not [request for request in sandbox.api.requests if request.status in (401, 403)]
    return ended


@pytest.mark.parametrize("folder", ["job", "initcontainer"])
def test_examples_that_form_a_cluster(make_sandbox, folder):
    sandbox = start_in_order(make_sandbox(3))
    for pod in sandbox.pods if folder == "initcontainer" else [None]:
        assert play(sandbox, folder, pod).code == 0
    assert_ready(sandbox)


@pytest.mark.parametrize("folder", ["cronjob", "app", "ci"])
def test_examples_that_need_a_cluster(make_sandbox, folder):
    assert play(form_cluster(make_sandbox(3)), folder).code == 0


def test_the_cron_job_forms_no_cluster(make_sandbox):
    """After the loss of all volumes, an empty new cluster would hide the loss."""
    ended = play(make_sandbox(3), "cronjob")
    assert ended.code == 6
    assert ended.written == set()


@pytest.mark.in_ci
def test_restored_volumes(newest_or_real):
    sandbox = form_cluster(newest_or_real(3))
    put(sandbox, "couchdb-0", "/orders")
    put(sandbox, "couchdb-0", "/orders/first", {"amount": 1})
    sandbox.rename(namespace="restored")
    pretend_uptime(sandbox, sandbox.pods)
    assert play(sandbox, "restore").code == 0
    assert {ask(sandbox, pod, "/orders/first")["amount"] for pod in sandbox.pods} == {1}


@pytest.mark.parametrize(
    "folder",
    [
        "initcontainer",
        *(pytest.param(name, marks=pytest.mark.slow) for name in ("job", "poststart")),
    ],
)
def test_a_rehearsal_of_the_files(folder, tmp_path):
    """Adds the Secret and the ConfigMap that the Job in ``credentials`` would create."""
    secrets = {"COUCHDB_SECRET": "a secret of the test", "COUCHDB_ERLANG_COOKIE": "a-cookie"}
    uuid = {"uuid.ini": f"[couchdb]\nuuid = {'0123456789abcdef' * 2}\n"}
    objects: list[dict[str, object]] = [
        {
            "kind": "Secret",
            "metadata": {"name": "couchdb-admin"},
            "stringData": CREDENTIALS | secrets,
        },
        {"kind": "ConfigMap", "metadata": {"name": "couchdb-uuid"}, "data": uuid},
    ]
    file = tmp_path / "credentials.yaml"
    file.write_text(yaml.safe_dump_all([{"apiVersion": "v1", **obj} for obj in objects]))
    words = ["demo", "--manifest", str(file), str(EXAMPLES / folder)]
    if folder == "job":
        words += [str(EXAMPLES / "job" / "couchdiscover"), str(EXAMPLES / "statefulset")]
    ended = fork_server().start(*words, environment={}, verbose=False).wait()
    assert ended.code == 0, ended.out + ended.err


def is_ready(sandbox, pod, folder):
    """Runs the script of the readinessProbe, which writes a file in the container."""
    couchdb = container(find("job", "StatefulSet")["spec"]["template"], "couchdb")
    *shell, script = couchdb["readinessProbe"]["exec"]["command"]
    host, port = sandbox.address(pod)
    script = script.replace("localhost/5984", f"{host}/{port}")
    script = script.replace("/tmp/joined", str(folder / pod))
    variables = {**credentials(sandbox), "NODENAME": sandbox.nodes[pod].name.partition("@")[2]}
    return subprocess.run([*shell, script], env=variables, check=False).returncode == 0


def test_pods_become_ready_when_they_have_joined(newest_or_real, tmp_path):
    sandbox = newest_or_real(2)
    assert not any(is_ready(sandbox, pod, tmp_path) for pod in sandbox.pods)
    form_cluster(sandbox)
    assert all(is_ready(sandbox, pod, tmp_path) for pod in sandbox.pods)
    sandbox.stop("couchdb-1")
    assert [is_ready(sandbox, pod, tmp_path) for pod in sandbox.pods] == [True, False]


@pytest.mark.parametrize("status", [404, 500])
def test_a_pod_is_not_ready_before_its_membership_is_known(make_sandbox, tmp_path, status):
    """An error response also lacks ``decom``, so its absence alone does not prove membership."""
    sandbox = form_cluster(make_sandbox(2))
    intercept(sandbox, fail_requests("couchdb-1", path="/_node/_local/_nodes/", status=status))
    assert [is_ready(sandbox, pod, tmp_path) for pod in sandbox.pods] == [True, False]
    sandbox.intercept = None
    assert is_ready(sandbox, "couchdb-1", tmp_path)


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_drained_pod_that_returns_is_not_ready_before_it_has_joined(make_sandbox, tmp_path):
    """Its old volume has the shard maps of the time when it was drained."""
    sandbox = form_cluster(make_sandbox(4))
    assert run(sandbox, "drain", "--replicas", "3").code == 0
    volume = sandbox.volume("couchdb-3")
    sandbox.scale(3)
    assert run(sandbox).code == 0
    sandbox.scale(4, running=False)
    sandbox.restore("couchdb-3", volume)
    sandbox.start("couchdb-3")
    assert not is_ready(sandbox, "couchdb-3", tmp_path)
    assert run(sandbox).code == 0
    assert is_ready(sandbox, "couchdb-3", tmp_path)
