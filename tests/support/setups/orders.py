"""A simulated cluster with one small database that has local documents."""

from typing import Any

from couchdiscover_sandbox.couchdb.volume import File
from tests.support.running.runs import form_cluster
from tests.support.setups.documents import write
from tests.support.setups.nodes import Make, put
from tests.support.setups.sandbox import Sandbox

FIRST, SECOND, POD, NEW = (f"couchdb-{number}" for number in range(4))


def with_orders(make: Make, nodes: int = 3) -> Sandbox:
    """Forms a cluster with ``orders``, whose local documents "cursor" and "lock" have ``at`` =
    1."""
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
