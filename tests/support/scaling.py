"""A cluster with data on all nodes, for the tests of ``scale``."""

from tests.support.nodes import (
    DOCUMENTS,
    Make,
    ask,
    assert_ready,
    count_documents,
    put,
)
from tests.support.runs import form_cluster
from tests.support.sandbox import Sandbox


def with_data(make: Make, nodes: int, **options: object) -> Sandbox:
    """Returns a cluster with the database ``orders``, which has copies on all nodes, and with a
    claim for each pod."""
    sandbox = form_cluster(make(nodes, **options))
    for pod in sandbox.pods:
        sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": {"name": f"data-{pod}"}})
    add_data(sandbox)
    return sandbox


def add_data(sandbox: Sandbox) -> None:
    """Creates this database."""
    put(sandbox, "couchdb-0", "/orders?q=4")
    for number in range(DOCUMENTS):
        put(sandbox, "couchdb-0", f"/orders/d{number}", {})


def assert_data_on(sandbox: Sandbox, size: int) -> None:
    """Asserts that there are so many members, that each has data, and that all is there thrice."""
    assert len(sandbox.existing) == size
    assert_ready(sandbox)
    pods = {node.name: pod for pod, node in sandbox.nodes.items()}
    rows = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
    assert {name for row in rows for name in row["doc"].get("by_node", ())} == pods.keys()
    counts = count_documents(sandbox, "orders")
    shards = ask(sandbox, "couchdb-0", "/orders/_shards")["shards"]
    total = sum(counts[range_][pods[name]] for range_, names in shards.items() for name in names)
    assert total == 3 * DOCUMENTS
