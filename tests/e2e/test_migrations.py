"""Guards against losing data or clients on the way from another setup into our chart.

The tests run the commands of docs/how-to/migrate.md for the official chart and for Compose. They
use the real official chart if E2E_COUCHDB_CHART is set.
"""

import base64
import json
import re
import secrets
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.kubectl import Json
from tests.support.manifests.examples import EXAMPLES, ROOT
from tests.support.manifests.helm import OFFICIAL_CHART, assert_failed
from tests.support.pages.blocks import block_of
from tests.support.setups.nodes import ANN, USER
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)

PAGE = "docs/how-to/migrate.md"
UNINSTALL = 'if [ "$volumes"'
ATTACH = "couchdiscover volume attach --statefulset db-couchdb \\\n  $(seq -f 'database-storage"
ATTACH_COPIES = "couchdiscover volume attach --statefulset db-couchdb \\\n  $(seq -f 'data-"
GO_ON = "Create StatefulSet db-couchdb"
COPY_FOLDERS = "(for"
START_OVER = "kubectl get pvc"
FIRST, *_ = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
UUID = "0123456789abcdef" * 2
NOTES = 20
SECURITY = {"members": {"names": ["ann"]}}

OLD_VALUES = EXAMPLES / "helm" / "values.yaml"
"""Its section ``couchdb`` has values with which the official chart runs in a test's namespace."""

DOCKER = """#!/bin/bash
set -e
case $2 in
stop)
  for pod in $(kubectl -n $NAMESPACE get pods -o name); do
    kubectl -n $NAMESPACE exec $pod -c couchdb -- sh -c 'kill $(grep -ls beam /proc/[0-9]*/comm | cut -d/ -f3)' || true
    kubectl -n $NAMESPACE wait $pod --for=jsonpath='{.status.containerStatuses[0].state.terminated}'
  done;;
cp) kubectl -n $NAMESPACE cp -c files "$3" "$4";;
esac
"""  # noqa: E501
"""Stands in for ``docker compose``, with the pods of ``start_foreign_nodes`` as its services."""


def write_notes(namespace, pod):
    """Creates a database that only the user ann and the administrator can read."""
    for path, body in {"/notes": None, "/notes/_security": SECURITY, ANN: USER}.items():
        assert namespace.ask(pod, path, "PUT", body)["ok"]
    documents = [{"_id": f"note{number}"} for number in range(NOTES)]
    rows = namespace.ask(pod, "/notes/_bulk_docs", "POST", {"docs": documents})
    assert all(row["ok"] for row in rows)


def assert_three_copies(namespace):
    for pod in PODS:
        assert namespace.ask(pod, "/")["uuid"] == UUID
        assert namespace.ask(pod, "/notes/_security") == SECURITY
        assert namespace.ask(pod, ANN)["name"] == "ann"
        assert namespace.count_own_documents(pod, "notes") == NOTES, pod


def start_pod(namespace, name, *containers):
    """Starts a pod whose containers do not restart, and share CouchDB's data folder."""
    old = yaml.safe_load(OLD_VALUES.read_text())["couchdb"]
    shared = {
        "securityContext": old["containerSecurityContext"],
        "volumeMounts": [{"name": "data", "mountPath": "/opt/couchdb/data"}],
    }
    spec = {
        "containers": [container | shared for container in containers],
        "securityContext": old["podSecurityContext"],
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "data", "emptyDir": {}}],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    namespace.kubectl("create", "--filename=-", text=json.dumps(pod))


def install_official_chart(cluster, **values):
    old = yaml.safe_load(OLD_VALUES.read_text())["couchdb"]
    repository, _, tag = cluster.couchdb_image.rpartition(":")
    old["image"] = {"repository": repository, "tag": tag}
    old["initImage"] |= old["image"]
    old["resources"] = {}
    old["createAdminSecret"] = True  # the default, even beside an extraSecretName
    Path("old.yaml").write_text(json.dumps(old | values))  # in YAML, Helm reads n as false
    cluster.succeed("install", "db", str(OFFICIAL_CHART), "--wait", "--values=old.yaml")


def edited_example(cluster, replicas):
    """Returns ``from-official-chart.yaml`` with what every reader has to fill in."""
    values: Json = yaml.safe_load((EXAMPLES / "values" / "from-official-chart.yaml").read_text())
    values["config"]["couchdb"]["uuid"] = UUID
    values["resources"]["requests"] = {"cpu": "20m"}
    images = {"image": cluster.couchdb_image, "couchdiscover": {"image": cluster.image}}
    return values | images | {"replicas": replicas}


def start_client(clients):
    with_curl = clients.images["docker.io/library/couchdb"]
    client = {"name": "client", "image": with_curl, "command": ["sleep", "3600"]}
    start_pod(clients, "client", client)
    clients.kubectl("wait", "--for=condition=Ready", "pod/client", "--timeout=120s")


def read_as_client(clients, namespace, login):
    """Runs the page's curl command in the client's pod, with the official chart's address."""
    url = f"http://db-svc-couchdb.{namespace.name}:5984"
    user, _, password = login.partition(":")
    script = f"URL={url} USER_NAME={user} DATABASE=notes\n{block_of(ROOT / PAGE, 'curl')}"
    # Without a terminal, curl reads the answer to its prompt from the standard input.
    words = "exec", "--stdin", "client", "--", "bash", "-c", script
    answer = clients.kubectl(*words, text=f"{password}\n")
    assert json.loads(answer)["total_rows"] == NOTES
    return answer


def admin_login(namespace, secret):
    password = namespace.get("secret", secret)["data"]["adminPassword"]
    return f"admin:{base64.b64decode(password).decode()}"


@pytest.mark.runs(PAGE, "helm template", "curl", "volumes=", UNINSTALL)
@pytest.mark.runs(PAGE, ATTACH, "helm install", "helm test")
def test_three_nodes_of_the_official_chart(namespace, other_namespace, cluster, reader):
    """With an Ingress and an ``extraSecretName``, and two attempts that skip the page's steps."""
    keys = "adminUsername", "adminPassword", "cookieAuthSecret", "erlangCookie"
    namespace.create_secret("own", *keys)
    ingress = {"enabled": True, "hosts": ["db.example.org"]}
    config = {"couchdb": {"uuid": UUID}}
    install_official_chart(cluster, extraSecretName="own", ingress=ingress, couchdbConfig=config)
    assert namespace.couchdiscover("run", "--statefulset=db-couchdb")["exit_code"] == 0
    write_notes(namespace, FIRST)
    start_client(other_namespace)
    logins = "ann:x", admin_login(namespace, "own")

    values = edited_example(cluster, replicas=3)
    values["ingress"]["enabled"] = True
    values["ingress"]["hosts"][0]["host"] = "db.example.org"
    Path("my-values.yaml").write_text(yaml.safe_dump(values))
    shortcut = cluster.installation("--values=my-values.yaml")
    service = namespace.get("service", "db-couchdb")
    assert_failed(cluster.helm(*shortcut), "is not from this chart")
    assert namespace.get("service", "db-couchdb") == service
    cluster.succeed("rollback", "db", "1")

    reader.follow(PAGE, "helm template")
    before = [read_as_client(other_namespace, namespace, login) for login in logins]
    print(before[0])
    reader.variables["NODES"] = "3"
    uids = namespace.uids(*PODS)
    assert reader.follow(PAGE, "volumes=") == "volumes: database-storage Retain, Secret: own\n"
    reader.fail(PAGE, UNINSTALL, FAILING="create")
    assert GO_ON not in reader.follow(PAGE, ATTACH)  # the old StatefulSet has the same name
    assert namespace.uids(*PODS) == uids
    reader.follow(PAGE, UNINSTALL)
    assert_failed(cluster.helm(*shortcut), "has left PVCs of this release")
    cluster.succeed("uninstall", "db")
    assert GO_ON in reader.follow(PAGE, ATTACH)
    reader.follow(PAGE, "helm install", "helm test")

    assert [read_as_client(other_namespace, namespace, login) for login in logins] == before
    assert_three_copies(namespace)
    assert namespace.get("ingress", "db-couchdb")["spec"]["rules"][0]["host"] == "db.example.org"
    containers = namespace.get("pod", FIRST)["spec"]["initContainers"]
    (couchdb,) = (container for container in containers if container["name"] == "couchdb")
    assert "limits" not in couchdb["resources"]


@pytest.mark.runs(PAGE, "helm upgrade", START_OVER)
def test_one_node_of_the_official_chart_becomes_three(namespace, other_namespace, cluster, reader):
    """With the chart's own Secret, and the settings that are usual for a single node."""
    config = {
        "couchdb": {"uuid": UUID, "single_node": True},
        "cluster": {"n": 1},
        "chttpd": {"require_valid_user_except_for_up": True},
    }
    install_official_chart(cluster, clusterSize=1, couchdbConfig=config)
    write_notes(namespace, FIRST)
    start_client(other_namespace)
    logins = "ann:x", admin_login(namespace, "db-couchdb")

    values = edited_example(cluster, replicas=1)
    values["config"]["chttpd"] = config["chttpd"]
    Path("my-values.yaml").write_text(yaml.safe_dump(values))
    reader.follow(PAGE, "helm template")
    before = [read_as_client(other_namespace, namespace, login) for login in logins]
    reader.fail(PAGE, START_OVER)  # the release is still the old one
    assert read_as_client(other_namespace, namespace, logins[0]) == before[0]
    reader.variables["NODES"] = "1"
    reader.follow(PAGE, "volumes=", UNINSTALL, ATTACH)

    Path("my-values.yaml").write_text(yaml.safe_dump(values | {"storage": {"subPath": "wrong"}}))
    reader.fail(PAGE, "helm install", COUCHDISCOVER_TIMEOUT="20s")
    assert "storage.subPath" in namespace.kubectl("logs", FIRST, "--container=copy-config")
    Path("my-values.yaml").write_text(yaml.safe_dump(values))
    reader.follow(PAGE, START_OVER, "helm install", "helm test")
    assert [read_as_client(other_namespace, namespace, login) for login in logins] == before

    reader.follow(PAGE, "helm upgrade")
    assert [read_as_client(other_namespace, namespace, login) for login in logins] == before
    assert_three_copies(namespace)


def start_foreign_nodes(namespace, password):
    """Forms a cluster of three nodes that are named by their IP addresses, as machines often are.

    The container ``files`` keeps a pod's data folder readable after CouchDB has stopped.
    """
    image = namespace.images["docker.io/library/couchdb"]
    variables = {"USER": "owner", "PASSWORD": password, "ERLANG_COOKIE": "old"}
    env: list[Json] = [{"name": f"COUCHDB_{key}", "value": text} for key, text in variables.items()]
    env += [
        {"name": "NODENAME", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "ERL_FLAGS", "value": "+Q 65536"},
    ]
    probe = {"httpGet": {"path": "/_up", "port": 5984}, "periodSeconds": 1}
    couchdb = {"name": "couchdb", "image": image, "env": env, "readinessProbe": probe}
    files = {"name": "files", "image": image, "command": ["sleep", "3600"]}
    first, *others = pods = [f"couchdb{number}" for number in range(3)]
    for pod in pods:
        start_pod(namespace, pod, couchdb, files)
    namespace.kubectl("wait", "--for=condition=Ready", "pods", *pods, "--timeout=180s")
    for pod in others:
        name = namespace.ask(pod, "/_node/_local")["name"]
        assert namespace.ask(first, f"/_node/_local/_nodes/{name}", "PUT", {})["ok"]

    def is_joined(pod):
        return all(len(names) == len(pods) for names in namespace.ask(pod, "/_membership").values())

    wait_until(lambda: all(map(is_joined, pods)), 120)
    for database in ("_users", "_replicator"):
        assert namespace.ask(first, f"/{database}", "PUT")["ok"]


@pytest.mark.runs(PAGE, "mkdir", "kubectl apply", "copy_folder", COPY_FOLDERS, ATTACH_COPIES)
@pytest.mark.runs(PAGE, "helm install", "helm test")
def test_a_cluster_from_compose(namespace, cluster, reader):
    password = secrets.token_hex(12)
    start_foreign_nodes(namespace, password)
    write_notes(namespace, "couchdb0")
    values = {
        "image": cluster.couchdb_image,
        "couchdiscover": {"image": cluster.image},
        "config": {"couchdb": {"uuid": UUID}},
        "resources": {"requests": {"cpu": "20m"}},
    }
    Path("my-values.yaml").write_text(yaml.safe_dump(values))
    reader.install("docker", DOCKER)
    reader.variables |= {
        "NAMESPACE": namespace.name,
        "ADMIN": "owner",
        "PASSWORD": password,
        "SECRET": "sessions",
        "NODES": "3",
    }
    reader.follow(PAGE, "kubectl create secret generic db-")
    Path("old-data").mkdir()  # from an earlier attempt
    assert "exists" in reader.fail(PAGE, "mkdir")
    assert namespace.ask("couchdb0", "/notes")["doc_count"] == NOTES
    Path("old-data").rmdir()
    manifest = Path("examples/compose/copy.yaml")
    manifest.write_text(re.sub(r"image: \S+", f"image: {values['image']}", manifest.read_text()))
    reader.follow(PAGE, "mkdir", "kubectl apply", "copy_folder")

    reader.fail(PAGE, COPY_FOLDERS, FAILING="cp old-data/1")
    assert "still uses PVC" in reader.fail(PAGE, ATTACH_COPIES)
    namespace.kubectl("exec", "couchdb-copy-0", "--", "touch", "outdated")
    reader.follow(PAGE, COPY_FOLDERS, ATTACH_COPIES, "helm install", "helm test")
    assert "outdated" not in namespace.bash(FIRST, "ls /opt/couchdb/data")
    assert_three_copies(namespace)
