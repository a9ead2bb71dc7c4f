"""Guards against losing data when a single node without a node name grows into a cluster.

The tests run only the commands that the page on this subject and our messages recommend.
"""

import base64
import json
import re
import secrets
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.kubectl import GET, LOG_IN, statefulset_patch
from tests.support.pages.remedies import copy_database
from tests.support.setups.nodes import ANN, USER
from tests.support.waiting import wait_until

PAGE = "docs/how-to/migrate.md"
IMAGE = "docker.io/library/couchdb"
ORDERS = 20
SESSION_SECRET = "/_node/_local/_config/chttpd_auth/secret"
NAME_THE_NODE = "kubectl create secret generic couchdb-cluster"
REPLACE_SERVICE = "if kubectl create --dry-run"
STOP_THE_NODE = "if kubectl get deployment"
ATTACH = "couchdiscover volume attach couchdb"

VOLUMES = "docs/how-to/volumes.md"
REMOVE_PVC = "couchdiscover volume replace db-couchdb-3"

PROBLEMS = "docs/reference/problems.md"
SCALE_WITHOUT_DATA = "kubectl get statefulset STATEFULSET"


def start_one_node(namespace):
    manifests = Path(__file__).with_name("one-node.yaml").read_text()
    namespace.kubectl(
        "apply", "--filename=-", text=manifests.replace(IMAGE, namespace.images[IMAGE])
    )
    namespace.wait_for_rollout()
    assert namespace.ask("couchdb-0", "/_node/_local")["name"] == "nonode@nohost"
    assert namespace.ask("couchdb-0", "/orders", "PUT")["ok"]
    documents = [{"_id": f"order-{number}"} for number in range(ORDERS)]
    namespace.ask("couchdb-0", "/orders/_bulk_docs", "POST", {"docs": documents})


def assert_all_orders(namespace):
    namespace.assert_ready(3)
    for pod in namespace.pods():
        assert len(namespace.ask(pod, "/orders/_all_docs")["rows"]) == ORDERS, pod


def log_in_as_user(namespace, pod):
    """Creates a user, and returns the header with her session."""
    assert namespace.ask(pod, ANN, "PUT", USER)["ok"]
    answer = namespace.bash(pod, f"COUCHDB_USER=ann COUCHDB_PASSWORD=x{LOG_IN}")
    return f"Cookie: {re.findall(r'AuthSession=[^;]+', answer)[0]}"


def go_back_to_one_node(reader):
    """The operator has raised the replicas first, and a client has written to the new pod."""
    namespace, new_pod = reader.namespace, "couchdb-1"
    namespace.scale(2)
    assert namespace.ask(new_pod, "/stray", "PUT")["ok"]
    assert namespace.ask(new_pod, "/stray/first", "PUT", {})["ok"]
    assert namespace.couchdiscover("check")["exit_code"] == 6

    copy_database("stray", (namespace, new_pod), (namespace, "couchdb-0"))

    def set_retention(policy):
        spec = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}}
        namespace.kubectl("patch", "statefulset/couchdb", "--patch", json.dumps({"spec": spec}))

    reader = reader.filling_in(
        STATEFULSET="couchdb", NAMESPACE=namespace.name, NUMBER="1", POD=new_pod
    )
    set_retention("Delete")
    reader.fail(PROBLEMS, SCALE_WITHOUT_DATA)
    assert namespace.get("statefulset", "couchdb")["spec"]["replicas"] == 2
    set_retention("Retain")
    reader.follow(PROBLEMS, SCALE_WITHOUT_DATA)
    namespace.kubectl("wait", "--for=delete", f"pod/{new_pod}", "--timeout=2m")
    reader.replacements = {"db-couchdb-3": new_pod, "db-couchdb": "couchdb"}
    reader.follow(VOLUMES, REMOVE_PVC)
    assert [pvc["metadata"]["name"] for pvc in namespace.get("pvc")["items"]] == ["data-couchdb-0"]


def make_the_service_headless(reader):
    namespace = reader.namespace
    manifests = Path(__file__).with_name("one-node.yaml").read_text()
    headless = manifests.partition("---")[0]
    with_address = headless.replace("clusterIP: None", "")
    namespace.kubectl("replace", "--force", "--filename=-", text=with_address)
    before = namespace.get("service", "couchdb")
    for mistake in (with_address, manifests):
        Path("service.yaml").write_text(mistake)
        assert "Nothing was replaced" in reader.follow(PAGE, REPLACE_SERVICE)
    assert namespace.get("service", "couchdb") == before
    Path("service.yaml").write_text(headless)
    reader.follow(PAGE, REPLACE_SERVICE)


@pytest.mark.runs(PAGE, NAME_THE_NODE, "couchdiscover adopt", "couchdiscover scale")
@pytest.mark.runs(PAGE, "couchdiscover rebalance", REPLACE_SERVICE)
@pytest.mark.runs(PROBLEMS, SCALE_WITHOUT_DATA)
@pytest.mark.runs(VOLUMES, REMOVE_PVC)
def test_the_page(namespace, reader):
    namespace.create_secret("couchdb-admin", "COUCHDB_USER", "COUCHDB_PASSWORD")
    start_one_node(namespace)
    go_back_to_one_node(reader)
    make_the_service_headless(reader)
    namespace.kubectl("patch", "configmap", "couchdb", "--patch", '{"data": {"own.ini": ""}}')
    session = log_in_as_user(namespace, "couchdb-0")
    reader.variables["SECRET"] = namespace.ask("couchdb-0", SESSION_SECRET)
    reader.fail(PAGE, NAME_THE_NODE, FAILING="create secret")
    assert "NODENAME" not in str(namespace.get("statefulset", "couchdb"))
    assert "Application databases: 2." in reader.follow(PAGE, NAME_THE_NODE, "couchdiscover adopt")
    reader.follow(PAGE, "couchdiscover scale", "couchdiscover rebalance")
    assert '"ann"' in namespace.bash("couchdb-2", GET, "5984", "/_session", session)
    assert_all_orders(namespace)
    assert namespace.count_own_documents("couchdb-1", "stray") == 1
    shard_map = namespace.ask("couchdb-2", "/_node/_local/_dbs/orders")
    assert {len(names) for names in shard_map["by_range"].values()} == {3}


def as_deployment(namespace):
    """Returns the manifests of the same node in a Deployment that names its PVC."""
    manifests = Path(__file__).with_name("one-node.yaml").read_text()
    *others, workload = yaml.safe_load_all(manifests.replace(IMAGE, namespace.images[IMAGE]))
    (claim,) = workload["spec"].pop("volumeClaimTemplates")
    del workload["spec"]["serviceName"]
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": "couchdb"}}
    workload["spec"]["template"]["spec"]["volumes"].append(volume)
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "couchdb"}}
    return yaml.safe_dump_all([*others, claim | pvc, workload | {"kind": "Deployment"}])


@pytest.mark.runs(PAGE, "kubectl port-forward", "kubectl create secret generic db-", STOP_THE_NODE)
@pytest.mark.runs(PAGE, ATTACH, "helm install", "helm test", "helm upgrade")
def test_the_way_into_our_chart(namespace, cluster, reader):
    password = secrets.token_hex(12)
    literals = "--from-literal=COUCHDB_USER=owner", f"--from-literal=COUCHDB_PASSWORD={password}"
    namespace.kubectl("create", "secret", "generic", "couchdb-admin", *literals)
    namespace.kubectl("apply", "--filename=-", text=as_deployment(namespace))
    namespace.wait_for_rollout("deployment/couchdb")
    old, security = "deployment/couchdb", {"members": {"names": ["ann"]}}
    for path, body in {
        "/orders": None,
        "/orders/first": {},
        "/orders/_security": security,
    }.items():
        assert namespace.ask(old, path, "PUT", body)["ok"]
    uuid, session = namespace.ask(old, "/")["uuid"], log_in_as_user(namespace, old)
    reader.variables |= {"ADMIN": "owner", "PASSWORD": password, "DATABASE": "orders", "NODES": "1"}
    secret = reader.variables["SECRET"] = namespace.ask(old, SESSION_SECRET)
    assert reader.follow(PAGE, "kubectl port-forward") == f"uuid: {uuid}\n1\nsecret: {secret}\n"

    values = {
        "image": cluster.couchdb_image,
        "couchdiscover": {"image": cluster.image},
        "config": {"couchdb": {"uuid": uuid}},
        "resources": {"requests": {"cpu": "20m"}},
    }
    Path("my-values.yaml").write_text(yaml.safe_dump(values))
    assert "Nothing was deleted" in reader.follow(PAGE, STOP_THE_NODE, FAILING="get deployment")
    assert "still uses PVC" in reader.fail(PAGE, ATTACH)
    assert namespace.ask(old, "/orders")["doc_count"] == 1
    reader.follow(PAGE, "kubectl create secret generic db-", STOP_THE_NODE, ATTACH, "helm install")
    reader.follow(PAGE, "helm test", "helm upgrade")

    logins = [base64.b64encode(text.encode()).decode() for text in ("ann:x", f"owner:{password}")]
    for pod in (f"db-couchdb-{ordinal}" for ordinal in range(3)):
        for header in (session, *(f"Authorization: Basic {login}" for login in logins)):
            assert "200 OK" in namespace.bash(pod, GET, "5984", "/orders/first", header)
        assert "401 Unauthorized" in namespace.bash(pod, GET, "5984", "/orders/first")
        assert namespace.ask(pod, "/orders/_security") == security
        assert namespace.ask(pod, "/")["uuid"] == uuid
        assert {
            len(names) for names in namespace.ask(pod, "/orders/_shards")["shards"].values()
        } == {3}


@pytest.mark.parametrize(
    ("example", "policy"),
    [
        ("initcontainer", "Parallel"),
        ("initcontainer", "OrderedReady"),
        ("poststart", "OrderedReady"),
    ],
)
def test_the_advice_of_an_empty_pod(namespace, example, policy):
    """The operator replaces the StatefulSet by an example with three replicas, in one change."""
    namespace.create_credentials()
    start_one_node(namespace)
    namespace.kubectl("delete", "statefulset/couchdb", "--cascade=foreground")
    namespace.apply(example, statefulset_patch(policy))
    container = "couchdiscover" if example == "initcontainer" else "couchdb"

    def has_advice():
        selector = "--selector=statefulset.kubernetes.io/pod-name=couchdb-1"
        log = namespace.kubectl("logs", selector, f"--container={container}", "--ignore-errors")
        return "Scale to 1 replica, run `couchdiscover adopt`, and scale up." in log

    wait_until(has_advice, 300)
    assert namespace.get("statefulset", "couchdb")["status"].get("readyReplicas", 0) <= 1
    namespace.scale(1)
    result = namespace.couchdiscover("adopt")
    assert result["exit_code"] == 0, result["message"]
    namespace.scale(3)
    assert_all_orders(namespace)
