"""Adds our hooks to a release of the official chart, and then follows each way of migrate.md.

The official chart is imitated, unless E2E_COUCHDB_CHART is set. A step that installs another source
first removes everything from the namespace.
"""

import base64
import json
import re
import shutil
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.clients import MEMBERS, USER
from tests.support.cluster.counting import assert_restarts_are_unnoticed
from tests.support.cluster.kubectl import GET, LOG_IN
from tests.support.manifests.examples import EXAMPLES, ROOT
from tests.support.manifests.helm import (
    CHART,
    OFFICIAL_CHART,
    assert_failed,
    name_image,
    plain_official_values,
)
from tests.support.pages.blocks import block_of
from tests.support.pages.remedies import copy_database
from tests.support.waiting import wait_until

EXISTING = "docs/how-to/existing-cluster.md"
MIGRATE = "docs/how-to/migrate.md"
UNINSTALL = 'if [ "$volumes"'
ATTACH = "couchdiscover volume attach --statefulset db-couchdb \\\n  $(seq -f 'database-storage"
ATTACH_COPIES = "couchdiscover volume attach --statefulset db-couchdb \\\n  $(seq -f 'data-"
ATTACH_ONE = "couchdiscover volume attach couchdb"
CREATE_SECRET = "kubectl create secret generic db-"
NAME_THE_NODE = "kubectl create secret generic couchdb-cluster"
PROBLEMS = "docs/reference/problems.md"
SCALE_WITHOUT_DATA = "kubectl get statefulset STATEFULSET"
SCALING = "docs/how-to/moving-data.md"
VOLUMES = "docs/how-to/volumes.md"
REMOVE_PVC = "couchdiscover volume replace db-couchdb-3"

FIRST, SECOND, _ = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
OFFICIAL_SERVICE = "db-svc-couchdb"
UUID = "0123456789abcdef" * 2
ONE_NODE = Path(__file__).with_name("one-node.yaml").read_text()

DOCKER = """#!/bin/bash -e
case $2 in
stop)
  for i in 0 1 2; do
    kubectl exec couchdb-$i -- sh -c 'kill -STOP $(grep -ls beam /proc/[0-9]*/comm | cut -d/ -f3)'
    kubectl cp couchdb-$i:/opt/couchdb/data stopped/couchdb$i
  done
  kubectl delete statefulset couchdb --cascade=orphan
  kubectl delete pod couchdb-{0..2} --grace-period=1;;
cp) cp -R "stopped/${3%%:*}" "$4";;
esac
"""
"""Stands in for ``docker compose``, with the pods of the StatefulSet couchdb as its services."""


def write(path, values):
    Path(path).write_text(json.dumps(values))  # in YAML, Helm would read n as false


def example(path):
    return yaml.safe_load((EXAMPLES / path).read_text())


def write_my_values(cluster, values):
    images = {"image": cluster.couchdb_image, "couchdiscover": {"image": cluster.image}}
    resources = values.get("resources", {}) | {"requests": {"cpu": "20m"}}
    write("my-values.yaml", values | images | {"resources": resources})


def log_in(namespace, pod):
    """Returns the header with a session of the client's user."""
    script = f"COUCHDB_USER={USER['name']} COUCHDB_PASSWORD={USER['password']}{LOG_IN}"
    return "Cookie: " + re.findall(r"AuthSession=[^;]+", namespace.bash(pod, script))[0]


def assert_each_has_a_copy(namespace, pods, session):
    """The client must have stopped. Its next start would hide the loss of its user."""
    count = namespace.ask(pods[0], "/orders")["doc_count"]
    assert namespace.ask(pods[0], "/orders/_security") == MEMBERS
    for pod in pods:
        assert namespace.count_own_documents(pod, "orders") == count > 0, pod
        assert "200 OK" in namespace.bash(pod, GET, "5984", "/orders", session), pod


@pytest.mark.runs(EXISTING, "couchdiscover check", "helm install", "kubectl logs", "helm uninstall")
def test_the_official_chart_gets_the_cronjob(namespace, cluster, reader, client):
    values = plain_official_values() | {"clusterSize": 1, "createAdminSecret": True}
    repository, _, tag = cluster.couchdb_image.rpartition(":")
    for image in ("image", "initImage"):
        values[image] |= {"repository": repository, "tag": tag}
    values["resources"]["requests"]["cpu"] = "20m"
    write("old.yaml", values)
    cluster.succeed("install", "db", str(OFFICIAL_CHART), "--wait", "--values=old.yaml")
    assert namespace.couchdiscover("run", "--statefulset=db-couchdb")["exit_code"] == 0
    client.start(FIRST, OFFICIAL_SERVICE)

    # A scheduled run would push the test's own Job out of the CronJob's history.
    reader = reader.filling_in(IMAGE=f"{cluster.image} --set 'cronJob.schedule=0 0 29 2 *'")
    reader.follow(EXISTING, "couchdiscover check", "helm install", "kubectl logs")
    namespace.kubectl("create", "job", "now", "--from=cronjob/db-care-couchdiscover")
    namespace.wait_for_job("now").expect(0)
    reader.follow(EXISTING, "helm uninstall")
    assert namespace.get("cronjobs")["items"] == []


@pytest.mark.runs(EXISTING, "kubectl get pvc", "kubectl annotate", "couchdiscover scale", "size=")
def test_the_official_chart_keeps_its_secret_and_grows(namespace, reader, client):
    reader.replacements["couchdb/couchdb --version YOURS"] = str(OFFICIAL_CHART)
    reader.replacements["size=5"] = "size=2"
    assert '"whenScaled":"Retain"' in reader.follow(EXISTING, "kubectl get pvc")
    secret = namespace.get("secret", "db-couchdb")["data"]
    reader.fail(EXISTING, "kubectl annotate", FAILING="annotate")
    client.expect_outage()  # the official chart restarts the only pod
    reader.follow(EXISTING, "kubectl annotate")

    assert "--phase before" in reader.fail(EXISTING, "couchdiscover scale")  # a dry run fails
    reader.fail(EXISTING, "size=", COUCHDISCOVER_CONTAINER="misspelled")
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 1
    reader.follow(EXISTING, "size=")
    namespace.assert_data_on(FIRST, 2)
    assert namespace.get("secret", "db-couchdb")["data"] == secret


@pytest.mark.runs(EXISTING, "helm dependency update", "helm upgrade --install", "helm upgrade db")
def test_a_parent_chart_adds_hooks_that_guard_and_scale(namespace, cluster, reader, monkeypatch):
    monkeypatch.chdir("examples/helm")
    shutil.rmtree("charts", ignore_errors=True)
    chart = example("helm/Chart.yaml")
    for dependency, source in zip(chart["dependencies"], (OFFICIAL_CHART, CHART), strict=True):
        dependency |= {"repository": f"file://{source}", "version": ">= 0.0.0-0"}
    write("Chart.yaml", chart)
    saved = json.loads(cluster.succeed("get", "values", "db", "--output=json"))
    write("my-values.yaml", {"couchdb": saved})
    name_image(Path(), cluster.image)
    before = namespace.get("secret", "db-couchdb")["data"]
    assert "--replicas=2" in reader.follow(EXISTING, "helm dependency update")
    assert "The write test passed" in reader.follow(EXISTING, "helm upgrade --install")
    assert namespace.get("secret", "db-couchdb")["data"] == before

    uids = namespace.uids(FIRST, SECOND)
    reader.replacements["clusterSize=4"] = "clusterSize=1"
    assert "[cluster] n" in reader.fail(EXISTING, "helm upgrade db")
    assert namespace.uids(FIRST, SECOND) == uids
    reader.replacements["clusterSize=4"] = "clusterSize=3"
    reader.follow(EXISTING, "helm upgrade db")
    namespace.assert_data_on(FIRST, 3)


def test_a_pod_of_the_parent_chart_restarts_under_a_counting_client(namespace):
    assert_restarts_are_unnoticed(namespace, PODS, OFFICIAL_SERVICE)
    assert namespace.ask(FIRST, "/counted", "DELETE")["ok"]


def start_curl(clients):
    """Starts a pod in which ``read_with_curl`` runs."""
    old = example("helm/values.yaml")["couchdb"]
    container = {"name": "curl", "securityContext": old["containerSecurityContext"]}
    spec = {"containers": [container], "securityContext": old["podSecurityContext"]}
    overrides = "--override-type=strategic", f"--overrides={json.dumps({'spec': spec})}"
    image = f"--image={clients.images['docker.io/library/couchdb']}"
    clients.kubectl("run", "curl", image, *overrides, "--command", "--", "tini", "sleep", "3600")
    clients.kubectl("wait", "--for=condition=Ready", "pod/curl", "--timeout=120s")


def read_with_curl(clients, namespace, user, password):
    """Runs the page's command in another namespace, with the official chart's address."""
    url = f"http://{OFFICIAL_SERVICE}.{namespace.name}:5984"
    script = f"URL={url} USER_NAME={user} DATABASE=orders\n{block_of(ROOT / MIGRATE, 'curl')}"
    # Without a terminal, curl reads the answer to its prompt from the standard input.
    return clients.kubectl("exec", "-i", "curl", "--", "bash", "-c", script, text=f"{password}\n")


@pytest.mark.runs(MIGRATE, "helm template", "curl", "volumes=", UNINSTALL, ATTACH)
@pytest.mark.runs(MIGRATE, "helm install", "helm test")
def test_the_official_chart_migrates_but_only_by_the_pages_steps(
    namespace, other_namespace, cluster, reader, client
):
    client.stop()
    start_curl(other_namespace)
    password = namespace.get("secret", "db-couchdb")["data"]["adminPassword"]
    logins = (USER["name"], USER["password"]), ("admin", base64.b64decode(password).decode())
    before = [read_with_curl(other_namespace, namespace, *login) for login in logins]
    session, uids = log_in(namespace, FIRST), namespace.uids(*PODS)
    values = example("values/from-official-chart.yaml")
    values["config"]["couchdb"]["uuid"] = UUID
    write_my_values(cluster, values)
    shortcut = cluster.installation("--values=my-values.yaml")
    history = cluster.succeed("history", "db")
    assert_failed(cluster.helm(*shortcut), "is not from this chart")
    assert cluster.succeed("history", "db") == history  # so there is nothing to roll back

    reader.variables["NODES"] = "3"
    found = reader.follow(MIGRATE, "helm template", "volumes=")
    assert found == "volumes: database-storage Retain, Secret: db-couchdb\n"
    reader.fail(MIGRATE, "kubectl get pvc")  # it must not uninstall the old release
    reader.fail(MIGRATE, UNINSTALL, FAILING="create")
    assert "Create StatefulSet" not in reader.follow(MIGRATE, ATTACH)  # the old one still exists
    assert namespace.uids(*PODS) == uids
    reader.follow(MIGRATE, UNINSTALL)
    assert_failed(cluster.helm(*shortcut), "has left PVCs of this release")
    assert "Create StatefulSet db-couchdb" in reader.follow(MIGRATE, ATTACH)
    reader.follow(MIGRATE, "helm install", "helm test")

    assert [read_with_curl(other_namespace, namespace, *login) for login in logins] == before
    assert_each_has_a_copy(namespace, PODS, session)
    assert namespace.ask(FIRST, "/")["uuid"] == UUID
    assert "limits" not in namespace.couchdb_container(FIRST)["resources"]
    client.start(FIRST, OFFICIAL_SERVICE)


def start_over_with(namespace, cluster, client, objects):
    """Empties the namespace, and starts a node without a name, to which the client writes."""
    client.forget()
    cluster.succeed("uninstall", "db", "--ignore-not-found")
    kinds = "deployments,statefulsets,jobs,pods,services,secrets,configmaps,pvc"
    namespace.kubectl("delete", kinds, "--field-selector=metadata.name!=kube-root-ca.crt")
    namespace.create_secret("couchdb-admin", "COUCHDB_USER", "COUCHDB_PASSWORD")
    text = yaml.safe_dump_all(objects).replace("docker.io/library/couchdb", cluster.couchdb_image)
    namespace.kubectl("apply", "--filename=-", text=text)
    namespace.wait_for_rollout(f"{objects[-1]['kind']}/couchdb")
    (pod,) = namespace.pods()
    assert namespace.ask(pod, "/_node/_local")["name"] == "nonode@nohost"
    client.start(pod, "couchdb")
    client.stop()
    return pod


def read_identity(reader, pod):
    """Follows step 1 of "Keep the UUID and the credentials", and returns the UUID."""
    password = reader.namespace.bash(pod, "printenv COUCHDB_PASSWORD").strip()
    reader.variables |= {"ADMIN": "admin", "PASSWORD": password, "DATABASE": "orders"}
    output = reader.follow(MIGRATE, "kubectl port-forward")
    uuid, count, secret = re.search(r"uuid: (\w+)\n(\d+)\nsecret: (\w+)", output).groups()
    assert int(count) == reader.namespace.ask(pod, "/orders")["doc_count"]
    reader.variables["SECRET"] = secret
    return uuid


def as_deployment():
    """Returns the objects of the single node with a Deployment, and its data in a subfolder."""
    *others, workload = yaml.safe_load_all(ONE_NODE)
    (claim,) = workload["spec"].pop("volumeClaimTemplates")
    del workload["spec"]["serviceName"]
    pod = workload["spec"]["template"]["spec"]
    pod["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "couchdb"}})
    pod["containers"][0]["volumeMounts"][0]["subPath"] = "old/db"
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "couchdb"}}
    return [*others, claim | pvc, workload | {"kind": "Deployment"}]


@pytest.mark.runs(MIGRATE, "kubectl port-forward", CREATE_SECRET, "if kubectl get", ATTACH_ONE)
@pytest.mark.runs(MIGRATE, "kubectl get pvc")
def test_a_deployment_migrates_after_a_wrong_subfolder(namespace, cluster, reader, client):
    """With the settings for browsers from examples/values/notes.yaml."""
    old = start_over_with(namespace, cluster, client, as_deployment())
    session, uuid = log_in(namespace, old), read_identity(reader, old)
    notes = example("values/notes.yaml")
    values = {key: notes[key] for key in ("config", "ingress", "networkPolicy")}
    values["config"]["couchdb"] = {"uuid": uuid}
    write_my_values(cluster, values)
    reader.variables["NODES"] = "1"
    assert "Nothing was deleted" in reader.follow(MIGRATE, "if kubectl get", FAILING="get deploy")
    assert "still uses PVC" in reader.fail(MIGRATE, ATTACH_ONE)
    reader.follow(MIGRATE, CREATE_SECRET, "if kubectl get", ATTACH_ONE)

    reader.fail(MIGRATE, "helm install", COUCHDISCOVER_TIMEOUT="5s")
    advice = 'Set storage.subPath to "old/db"'
    wait_until(lambda: advice in namespace.kubectl("describe", "pod", FIRST), 180, pause=1)
    write_my_values(cluster, values | {"storage": {"subPath": "old/db"}})
    reader.follow(MIGRATE, "kubectl get pvc", "helm install", "helm test")
    assert_each_has_a_copy(namespace, [FIRST], session)
    assert namespace.ask(FIRST, "/")["uuid"] == uuid
    anonymous = namespace.bash(FIRST, GET, "5984", "/", "Origin: https://notes.example.org")
    assert "401 Unauthorized" in anonymous
    assert "Access-Control-Allow-Origin: https://notes.example.org" in anonymous
    assert namespace.get("ingress", "db-couchdb")["spec"]["rules"][0]["host"] == "db.example.org"
    client.start()


@pytest.mark.runs(MIGRATE, "helm upgrade")
def test_one_node_of_our_chart_becomes_three(namespace, reader, client):
    session = log_in(namespace, FIRST)
    reader.follow(MIGRATE, "helm upgrade")
    client.stop()
    assert_each_has_a_copy(namespace, PODS, session)


@pytest.mark.runs(PROBLEMS, SCALE_WITHOUT_DATA)
@pytest.mark.runs(SCALING, "couchdiscover volume prune")
@pytest.mark.runs(VOLUMES, REMOVE_PVC)
def test_a_statefulset_whose_replicas_were_raised_goes_back(namespace, cluster, reader, client):
    old = start_over_with(namespace, cluster, client, [*yaml.safe_load_all(ONE_NODE)])
    new = "couchdb-1"
    namespace.scale(2)
    assert namespace.ask(new, "/stray", "PUT")["ok"]
    assert namespace.ask(new, "/stray/first", "PUT", {})["ok"]
    assert namespace.couchdiscover("check")["exit_code"] == 6
    copy_database("stray", (namespace, new), (namespace, old))

    def set_retention(policy):
        spec = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}}
        namespace.kubectl("patch", "statefulset/couchdb", "--patch", json.dumps({"spec": spec}))

    reader = reader.filling_in(STATEFULSET="couchdb", NUMBER="1")
    set_retention("Delete")
    reader.fail(PROBLEMS, SCALE_WITHOUT_DATA)
    assert namespace.get("statefulset", "couchdb")["spec"]["replicas"] == 2
    set_retention("Retain")
    reader.follow(PROBLEMS, SCALE_WITHOUT_DATA)
    namespace.kubectl("wait", "--for=delete", f"pod/{new}", "--timeout=2m")
    reader.follow(SCALING, "couchdiscover volume prune")
    assert len(namespace.get("pvc")["items"]) == 2  # because the pod was not drained
    reader.replacements = {"db-couchdb-3": new, "db-couchdb": "couchdb"}
    reader.follow(VOLUMES, REMOVE_PVC)
    assert [pvc["metadata"]["name"] for pvc in namespace.get("pvc")["items"]] == ["data-couchdb-0"]


@pytest.mark.runs(MIGRATE, "if kubectl create", NAME_THE_NODE, "couchdiscover adopt")
@pytest.mark.runs(MIGRATE, "couchdiscover scale", "couchdiscover rebalance")
def test_a_statefulset_grows_from_one_node_to_three(namespace, reader, client):
    first, *_ = pods = [f"couchdb-{ordinal}" for ordinal in range(3)]
    session = log_in(namespace, first)
    read_identity(reader, first)
    headless = ONE_NODE.partition("---")[0]
    with_address = headless.replace("clusterIP: None", "")
    namespace.kubectl("replace", "--force", "--filename=-", text=with_address)
    before = namespace.get("service", "couchdb")
    for mistake in (with_address, ONE_NODE):
        Path("service.yaml").write_text(mistake)
        assert "Nothing was replaced" in reader.follow(MIGRATE, "if kubectl create")
    assert namespace.get("service", "couchdb") == before
    Path("service.yaml").write_text(headless)
    reader.follow(MIGRATE, "if kubectl create")

    namespace.kubectl("patch", "configmap", "couchdb", "--patch", '{"data": {"own.ini": ""}}')
    reader.fail(MIGRATE, NAME_THE_NODE, FAILING="create secret")
    assert "NODENAME" not in str(namespace.get("statefulset", "couchdb"))
    adopted = reader.follow(MIGRATE, NAME_THE_NODE, "couchdiscover adopt")
    assert "Application databases: 4." in adopted
    reader.follow(MIGRATE, "couchdiscover scale")
    client.start(first, "couchdb")
    reader.follow(MIGRATE, "couchdiscover rebalance")
    client.stop()
    assert_each_has_a_copy(namespace, pods, session)
    assert namespace.count_own_documents(pods[1], "stray") == 1


@pytest.mark.runs(MIGRATE, "mkdir", "kubectl apply", "copy_folder", "(for", ATTACH_COPIES)
def test_the_folders_of_a_cluster_from_compose_are_imported(namespace, cluster, reader, client):
    session, uuid = log_in(namespace, "couchdb-0"), read_identity(reader, "couchdb-0")
    write_my_values(cluster, {"config": {"couchdb": {"uuid": uuid}}})
    reader.install("docker", DOCKER)
    reader.variables["NODES"] = "3"
    reader.follow(MIGRATE, CREATE_SECRET)
    Path("old-data").mkdir()  # from an earlier attempt
    assert "exists" in reader.fail(MIGRATE, "mkdir")
    assert len(namespace.pods()) == 3
    Path("old-data").rmdir()
    manifest = Path("examples/compose/copy.yaml")
    image = f"image: {cluster.couchdb_image}"
    manifest.write_text(re.sub(r"image: \S+", image, manifest.read_text()))
    reader.follow(MIGRATE, "mkdir", "kubectl apply", "copy_folder")

    reader.fail(MIGRATE, "(for", FAILING="cp old-data/1")
    assert "still uses PVC" in reader.fail(MIGRATE, ATTACH_COPIES)
    namespace.kubectl("exec", "couchdb-copy-0", "--", "touch", "outdated")
    reader.follow(MIGRATE, "(for", ATTACH_COPIES, "helm install", "helm test")
    assert "outdated" not in namespace.bash(FIRST, "ls /opt/couchdb/data")
    assert_each_has_a_copy(namespace, PODS, session)
    assert namespace.ask(FIRST, "/")["uuid"] == uuid
    client.start()
