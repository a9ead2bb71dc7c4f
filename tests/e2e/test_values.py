"""Guards against files in ``examples/values`` that render but do not work.

Each file is installed on a real Kubernetes cluster.
"""

import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import yaml

from tests.support.cluster.clients import reaches, writing_client
from tests.support.cluster.kubectl import GET
from tests.support.manifests.helm import (
    CLUSTER_CHART,
    assert_failed,
    example_values,
    options_for,
    render,
)
from tests.support.pages.terminal import Terminal
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)

FIRST, *_ = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
KEYS = ("COUCHDB_USER", "COUCHDB_PASSWORD", "COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE")
UUID = "0123456789abcdef" * 2
GITOPS = "docs/how-to/gitops.md"


def write_notes(namespace, database):
    design = {"_id": "_design/app", "views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
    documents = [design, *({"_id": f"note{number}"} for number in range(20))]
    rows = namespace.ask(FIRST, f"/{database}/_bulk_docs", "POST", {"docs": documents})
    assert all(row["ok"] for row in rows)


def assert_notes(namespace, database):
    for pod in PODS:
        assert len(namespace.ask(pod, f"/{database}/_design/app/_view/all")["rows"]) == 20


def test_one_node_for_notes_becomes_three(namespace, cluster):
    namespace.create_secret("notes-admin", "username", "password")
    secret = namespace.get("secret", "notes-admin")
    cluster.succeed(*cluster.installation(example_values("notes"), "--wait-for-jobs"))
    write_notes(namespace, "notes")
    anonymous = namespace.bash(FIRST, GET, "5984", "/", "Origin: https://notes.example.org")
    assert "401 Unauthorized" in anonymous
    assert "Access-Control-Allow-Origin: https://notes.example.org" in anonymous
    assert namespace.get("ingress", "db-couchdb")["spec"]["rules"][0]["host"] == "db.example.org"

    cluster.upgrade("replicas=3")
    shards = namespace.ask(FIRST, "/notes/_shards")["shards"]
    assert {len(names) for names in shards.values()} == {3}
    assert_notes(namespace, "notes")
    assert namespace.get("secret", "notes-admin") == secret


def test_a_secret_from_a_vault_and_metrics(namespace, cluster):
    """The Secret comes while the first hook waits. Then CouchDB is killed."""
    keys = ["login", "password", "sessions", "cookie"]

    def hook_waits():
        time.sleep(1)
        with suppress(AssertionError):  # the hook has not started yet
            return "Secret from-vault" in namespace.kubectl("logs", "job/db-couchdiscover-secrets")
        return False

    with ThreadPoolExecutor(1) as pool:
        installation = pool.submit(cluster.succeed, *cluster.installation(example_values("vault")))
        wait_until(hook_waits, 300)
        namespace.create_secret("from-vault", *keys)
        installation.result()
    assert "couchdb_uptime" in namespace.bash(FIRST, GET, "17986", "/_node/_local/_prometheus")
    annotations = namespace.get("pvc", f"data-{FIRST}")["metadata"]["annotations"]
    assert annotations["backup.example.org/schedule"] == "daily"

    with writing_client(namespace, FIRST, "db-couchdb"):  # its namespace is not "monitoring"
        assert not reaches(namespace, FIRST, 17986)

    namespace.kill_couchdb(PODS[1])
    namespace.assert_sessions_work(*PODS)
    namespace.kubectl("create", "job", "--from=cronjob/db-couchdiscover", "run-1")
    assert namespace.wait_for_job("run-1").succeeded
    cluster.succeed("test", "db")


@pytest.mark.runs(GITOPS, "size=3")
def test_without_hooks(namespace, cluster, tmp_path):
    namespace.create_secret("couchdb-admin", *KEYS)
    values = [example_values("no-hooks"), "--no-hooks", f"config.couchdb.uuid={UUID}", "replicas=4"]
    objects = render(CLUSTER_CHART, *values, *cluster.values, namespace=namespace.name)
    namespace.kubectl("apply", "--filename=-", text=yaml.safe_dump_all(objects.values()))
    namespace.wait_for_rollout("statefulset/db-couchdb")
    (job,) = (name.removeprefix("Job/") for name in objects if name.startswith("Job/"))
    assert namespace.wait_for_job(job).succeeded
    write_notes(namespace, "orders")
    assert_notes(namespace, "orders")
    assert namespace.ask(FIRST, "/orders")["cluster"]["n"] == 3
    assert namespace.ask(FIRST, "/")["uuid"] == UUID

    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    my_values = {"--values my-values.yaml": shlex.join(options_for([*values, *cluster.values]))}
    terminal.fail(GITOPS, "size=3", my_values | {"size=3": "size=2"})  # too few for three copies
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 4
    terminal.follow(GITOPS, "size=3", my_values)
    namespace.assert_data_on(FIRST, 3)
    assert_notes(namespace, "orders")


def test_data_in_a_subfolder(namespace, cluster):
    """With a sidecar that reads the volume, and an initContainer that writes to it."""
    extra = {
        "image": cluster.couchdb_image,
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    sidecar = extra | {"name": "backup", "command": ["tini", "sleep", "infinity"]}
    init = extra | {"name": "prepare", "command": ["touch", "/data/prepared"]}
    containers = (
        f"--set-json=sidecars=[{json.dumps(sidecar)}],extraInitContainers=[{json.dumps(init)}]"
    )
    values = "replicas=1,databases={notes},storage.subPath=old/db"
    cluster.succeed(*cluster.installation(values, containers, "--wait-for-jobs"))
    write_notes(namespace, "notes")
    namespace.kubectl(
        "exec", FIRST, "-c", "backup", "--", "ls", "/data/prepared", "/data/old/db/_dbs.couch"
    )

    upgrade = ["upgrade", "db", str(CLUSTER_CHART), "--reuse-values", "--no-hooks"]
    cluster.succeed(*upgrade, "--set=storage.subPath=")
    advice = 'Set storage.subPath to "old/db"'
    wait_until(lambda: advice in namespace.kubectl("describe", "pods"), 180)
    cluster.succeed(*upgrade, "--set=storage.subPath=old/db")
    namespace.replace(FIRST)
    assert namespace.ask(FIRST, "/notes")["doc_count"] == 21

    namespace.ask(FIRST, "/_node/_local/_config/chttpd/require_valid_user", "PUT", "true")
    assert_failed(cluster.helm("test", "db", "--logs"), "into the chart's `config`")
