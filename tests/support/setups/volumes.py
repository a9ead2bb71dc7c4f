"""The clusters and the calls that the tests of ``couchdiscover volume`` share."""

import re
import shlex

from tests.support.running.processes import Result
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import Make, ask, put
from tests.support.setups.orders import with_settled_orders
from tests.support.setups.storage import Storage

PODS = [f"couchdb-{number}" for number in range(3)]
SNAPSHOTS = [f"monday-{number}" for number in range(3)]

ONLY_THE_TURN = ["PATCH statefulsets/couchdb"]
"""The writes of a command that has taken its turn, and has then found nothing that it may do."""


def with_storage(make: Make, nodes: int = 3, templates: tuple[str, ...] = ("data",)) -> Storage:
    """Returns a verified cluster with ``orders``, whose pods have PVCs."""
    sandbox = with_settled_orders(make, nodes)
    run(sandbox, "run").expect(0)
    return Storage(sandbox, templates)


def with_backup(make: Make, templates: tuple[str, ...] = ("data",)) -> Storage:
    """Returns a cluster with ``SNAPSHOTS``, and with the document ``orders/later`` after them."""
    storage = with_storage(make, templates=templates)
    for name, pod in zip(SNAPSHOTS, PODS, strict=True):
        storage.snapshot(name, pod)
    put(storage.sandbox, PODS[0], "/orders/later", {})
    storage.sandbox.network.skip(60)
    return storage


def scaled_down(make: Make) -> Storage:
    """Returns a cluster that ``scale`` has shrunk from four pods to three.

    The fourth pod has joined last and has got no copies, which saves the time of a move.
    """
    sandbox = with_settled_orders(make)
    sandbox.scale(4)
    storage = Storage(form_cluster(sandbox))
    run(sandbox, "scale", "--replicas", "3").expect(0, "unused PVCs: data-couchdb-3.")
    storage.settle()
    return storage


def volume(storage: Storage, *words: str) -> Result:
    """Runs ``couchdiscover volume`` without being asked, and lets the controllers finish."""
    result = run(storage.sandbox, "volume", *words, *(() if words[0] == "list" else ("--yes",)))
    storage.settle()
    return result


def undo(storage: Storage, result: Result, *options: str) -> Result:
    """Runs the command with which a result's last line says that it can be undone."""
    (command,) = re.findall(r"To undo, run `couchdiscover volume (.*?)`", result.json["message"])
    return volume(storage, *shlex.split(command), *options)


def ids_in(storage: Storage, database: str = "orders", pod: str = PODS[0]) -> set[str]:
    """Returns the IDs of the documents that a client reads."""
    return {row["id"] for row in ask(storage.sandbox, pod, f"/{database}/_all_docs")["rows"]}
