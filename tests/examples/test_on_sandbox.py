"""Guards against examples that are valid YAML, but whose commands do not work.

The containers and scripts of ``examples/`` run in the sandbox, so no Kubernetes cluster is needed.
"""

import pytest
import yaml

from tests.support.manifests.examples import containers, documents
from tests.support.running.processes import PASSWORD
from tests.support.running.runs import fork_server, form_cluster, run
from tests.support.setups.nodes import (
    ask,
    assert_ready,
    intercept,
    pretend_uptime,
    put,
    start_in_order,
)
from tests.support.setups.starts import is_open

CREDENTIALS = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": PASSWORD}


def credentials(sandbox):
    """Returns the variables that the examples set with ``secretKeyRef``."""
    return CREDENTIALS | {"COUCHDB_PASSWORD": sandbox.deployment.password}


def play(sandbox, folder, pod=None):
    """Runs couchdiscover with the arguments in a folder, and with the permissions of its Role."""
    (role, *_) = (each.content for each in documents(folder) if each.content["kind"] == "Role")
    sandbox.api.allow_only(role["rules"])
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
    file = tmp_path / "couchdb.yaml"
    manifests = [each.content for each in documents(folder)]
    file.write_text(yaml.safe_dump_all([*manifests, *({"apiVersion": "v1", **o} for o in objects)]))
    words = ["demo", "--manifest", str(file)]
    ended = fork_server().start(*words, environment={}, verbose=False).wait()
    assert ended.code == 0, ended.out + ended.err


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_drained_pod_that_returns_stays_closed_until_it_has_joined(make_sandbox):
    """Its old volume has the shard maps of the time when it was drained."""
    sandbox = form_cluster(make_sandbox(4))
    assert run(sandbox, "drain", "--replicas", "3").code == 0
    volume = sandbox.volume("couchdb-3")
    sandbox.scale(3)
    assert run(sandbox).code == 0
    put(sandbox, "couchdb-0", "/later")
    sandbox.scale(4, running=False)
    sandbox.restore("couchdb-3", volume)
    sandbox.starts_closed = True
    sandbox.initialize("couchdb-3")
    sandbox.start("couchdb-3")
    statuses = []

    def note_membership_at_opening(pod, request):
        if request.path.endswith("/couchdb/maintenance_mode") and b"false" in request.body:
            statuses.append(len(sandbox.ask("couchdb-0", "GET", "/_membership")["cluster_nodes"]))
            statuses.append(sandbox.node(pod).map_of("later") is not None)

    intercept(sandbox, note_membership_at_opening)
    assert not is_open(sandbox, "couchdb-3")
    assert play(sandbox, "initcontainer", "couchdb-3").code == 0
    assert statuses == [4, True]
