"""Builds the clusters with one database, ``orders``, with which many tests begin."""

from typing import Any

from couchdiscover_sandbox.couchdb.volume import File
from tests.support.running.runs import form_cluster
from tests.support.setups.documents import write
from tests.support.setups.nodes import Make, create_documents, has_equal_copies, put
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

FIRST, SECOND, POD, NEW = (f"couchdb-{number}" for number in range(4))


def with_orders(make: Make, nodes: int = 3, **options: object) -> Sandbox:
    """Forms a cluster, and writes documents to ``orders``. A copy can still lack the last ones."""
    sandbox = form_cluster(make(nodes, **options))
    create_documents(sandbox, FIRST, "orders")
    return sandbox


def with_replicated_orders(make: Make, nodes: int = 3) -> Sandbox:
    """Like ``with_orders``, but waits until each of at most three nodes has all documents."""
    sandbox = with_orders(make, nodes)
    wait_until(lambda: has_equal_copies(sandbox, "orders"), clock=sandbox.network)
    return sandbox


def with_settled_orders(make: Make, nodes: int = 3, **options: object) -> Sandbox:
    """Like ``with_orders``, but a simulated minute later, when all replications have ended."""
    sandbox = with_orders(make, nodes, **options)
    sandbox.network.skip(60)
    return sandbox


def grown(make: Make, **options: object) -> Sandbox:
    """Returns three nodes with ``orders``, and a fourth node that has joined later."""
    sandbox = with_orders(make, 3, **options)
    sandbox.scale(4)
    return form_cluster(sandbox)


def with_local_documents(make: Make, nodes: int = 3) -> Sandbox:
    """Forms a simulated cluster with a small ``orders`` of one range.

    Its local documents "cursor" and "lock" have ``at`` = 1.
    """
    sandbox = form_cluster(make(nodes))
    put(sandbox, FIRST, "/orders?q=1")
    write(sandbox, "orders", range(5))
    for name in ("cursor", "lock"):
        put(sandbox, FIRST, f"/orders/_local/{name}", {"at": 1})
    sandbox.network.skip(60)
    return sandbox


def file_on(sandbox: Sandbox, pod: str, database: str = "orders") -> File:
    """Returns a pod's copy of a database with one range."""
    files = sandbox.node(pod).volume.shards
    return next(files[path] for path in files if f"/{database}." in path)


def local_values(sandbox: Sandbox, pod: str) -> dict[str, Any]:
    """Returns the field ``at`` of each local document that has one, in a pod's copy of
    ``orders``."""
    return {name: body["at"] for name, body in file_on(sandbox, pod).local.items() if "at" in body}
