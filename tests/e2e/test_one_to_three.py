"""One unnamed node with data becomes a cluster, by the commands of its page and of the messages."""

from pathlib import Path

import pytest

from tests.support.examples import ROOT
from tests.support.kubectl import Namespace, statefulset_patch
from tests.support.pages import run_block
from tests.support.waiting import wait_until

PAGE = ROOT / "docs" / "how-to" / "one-to-three.md"
IMAGE = "docker.io/library/couchdb"
ORDERS = 20

STEPS = (
    "kubectl create secret",
    "couchdiscover adopt",
    "couchdiscover scale",
    "couchdiscover rebalance",
)
"""The beginnings of the page's blocks."""


def start_one_node(namespace: Namespace) -> None:
    manifests = Path(__file__).with_name("one-node.yaml").read_text()
    namespace.kubectl(
        "apply", "--filename=-", text=manifests.replace(IMAGE, namespace.images[IMAGE])
    )
    namespace.wait_for_rollout()
    assert namespace.ask("couchdb-0", "/_node/_local")["name"] == "nonode@nohost"
    assert namespace.ask("couchdb-0", "/orders", "PUT")["ok"]
    documents = [{"_id": f"order-{number}"} for number in range(ORDERS)]
    namespace.ask("couchdb-0", "/orders/_bulk_docs", "POST", {"docs": documents})


def assert_all_orders(namespace: Namespace) -> None:
    namespace.assert_ready(3)
    for pod in namespace.pods():
        assert len(namespace.ask(pod, "/orders/_all_docs")["rows"]) == ORDERS, pod


def test_the_page(namespace: Namespace) -> None:
    namespace.create_secret("couchdb-admin", "COUCHDB_USER", "COUCHDB_PASSWORD")
    start_one_node(namespace)
    namespace.kubectl("patch", "configmap", "couchdb", "--patch", '{"data": {"own.ini": ""}}')
    for step in STEPS:
        run_block(namespace, PAGE, step)
    assert_all_orders(namespace)
    shard_map = namespace.ask("couchdb-2", "/_node/_local/_dbs/orders")
    assert {len(names) for names in shard_map["by_range"].values()} == {3}


@pytest.mark.parametrize(
    ("example", "policy"),
    [
        ("initcontainer", "Parallel"),
        ("initcontainer", "OrderedReady"),
        ("poststart", "OrderedReady"),
    ],
)
def test_the_advice_of_an_empty_pod(namespace: Namespace, example: str, policy: str) -> None:
    """The operator replaces the StatefulSet by an example with three replicas, in one change."""
    namespace.create_credentials()
    start_one_node(namespace)
    namespace.kubectl("delete", "statefulset/couchdb", "--cascade=foreground")
    namespace.apply(example, statefulset_patch(policy))
    container = "couchdiscover" if example == "initcontainer" else "couchdb"

    def has_advice() -> bool:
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
