"""Builds simulated clusters whose shard maps do not match the files on the volumes.

CouchDB stores the shard maps (``_dbs``) separately from the shard files, so the two can diverge,
for example after a partial restore, a manual edit of a shard map, or a change of node names.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from couchdiscover.couch.local_documents import LocalDocument
from couchdiscover_sandbox.couchdb.member import NO_NAME
from couchdiscover_sandbox.couchdb.volume import File, has_hash
from couchdiscover_sandbox.testbed import AnyVolume
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import (
    ANN,
    DEAD,
    DOCUMENTS,
    USER,
    Make,
    ask,
    create_database_on,
    create_documents,
    put,
    send_request,
)
from tests.support.setups.orders import with_settled_orders
from tests.support.setups.sandbox import Sandbox

WHOLE, LOW, HIGH = "00000000-ffffffff", "00000000-7fffffff", "80000000-ffffffff"


def count(sandbox: Sandbox, database: str = "orders") -> set[Any]:
    """Returns the numbers of documents that the nodes read, or the HTTP status of their errors."""
    answers = [send_request(sandbox, pod, f"/{database}") for pod in sandbox.pods]
    return {answer.json().get("doc_count", answer.status_code) for answer in answers}


def edit_map(
    sandbox: Sandbox, database: str, change: Callable[[dict[str, list[str]]], dict[str, list[str]]]
) -> None:
    """Changes the node names by range in a shard map, as people do by hand."""
    path = f"/_node/_local/_dbs/{database}"
    document = ask(sandbox, "couchdb-0", path)
    by_range = change(document["by_range"])
    names = {name for owners in by_range.values() for name in owners}
    by_node = {name: [r for r, owners in by_range.items() if name in owners] for name in names}
    put(sandbox, "couchdb-0", path, document | {"by_range": by_range, "by_node": by_node})
    sandbox.network.skip(60)


def name_owners(sandbox: Sandbox, database: str, names: list[str]) -> None:
    """Edits a shard map so that it lists exactly these nodes for every range."""
    edit_map(sandbox, database, lambda by_range: dict.fromkeys(by_range, names))


def files_of(sandbox: Sandbox, pod: str, database: str) -> dict[str, File]:
    shards = sandbox.node(pod).volume.shards
    return {path: file for path, file in shards.items() if f"/{database}." in path}


def split(sandbox: Sandbox, database: str, pod: str, *, keep: bool = False) -> None:
    """Splits the only shard of a database on one node, as ``/_reshard`` does.

    With ``keep``, the original file stays on the volume beside the two halves.
    """
    shards = sandbox.node(pod).volume.shards
    ((path, file),) = files_of(sandbox, pod, database).items()
    for half in (LOW, HIGH):
        part = shards[path.replace(WHOLE, half)] = File()
        for document in file.docs.values():
            if has_hash(half, document.id):
                part.merge(document)
        purges = (purge for purge in file.purges if has_hash(half, purge.doc_id))
        part.purges = [purge._replace(seq=seq) for seq, purge in enumerate(purges, 1)]
    if not keep:
        del shards[path]
    name = sandbox.nodes[pod].name

    def change(by_range: dict[str, list[str]]) -> dict[str, list[str]]:
        halves = {half: [*by_range.get(half, ()), name] for half in (LOW, HIGH)}
        rest = [owner for owner in by_range[WHOLE] if owner != name]
        return {WHOLE: rest, **halves} if rest else halves

    edit_map(sandbox, database, change)


def split_on_one_node(make: Make) -> Sandbox:
    """Returns a cluster in which only couchdb-2 has split its copy of ``big``."""
    sandbox = with_settled_orders(make)
    put(sandbox, "couchdb-0", "/big?q=1")
    for number in range(DOCUMENTS):
        put(sandbox, "couchdb-0", f"/big/d{number}", {})
    sandbox.network.skip(60)
    split(sandbox, "big", "couchdb-2")
    return sandbox


def without_maps(make: Make, sandbox: Sandbox) -> Sandbox:
    """Starts new nodes with the folder ``shards`` of a backup, but without ``_dbs``."""
    restored = make(len(sandbox.pods))
    for pod in sandbox.pods:
        files = {path: file.copy() for path, file in sandbox.node(pod).volume.shards.items()}
        restored.node(pod).volume.shards.update(files)
    return restored


def restore_files_of_deleted(sandbox: Sandbox) -> None:
    """Deletes ``orders``, and puts its files back."""
    files = {pod: files_of(sandbox, pod, "orders") for pod in sandbox.pods}
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(60)
    for pod, shards in files.items():
        sandbox.node(pod).volume.shards.update(shards)


def name_wrong_node(sandbox: Sandbox, wrong: str = DEAD) -> str:
    """Creates a database with one copy, but makes its shard map list the node ``wrong`` instead.

    Returns the database's name.
    """
    name = create_database_on(sandbox, {sandbox.nodes["couchdb-1"].name})
    for number in range(DOCUMENTS):
        put(sandbox, "couchdb-0", f"/{name}/d{number}", {})
    sandbox.network.skip(60)  # otherwise CouchDB still replicates the documents
    name_owners(sandbox, name, [wrong])
    return name


def renamed_beside_empty_pods(make: Make) -> Sandbox:
    """Returns three pods. The first has the volume of an unnamed node, the others are empty."""
    unnamed = form_cluster(make(1, pod_options={"couchdb-0": {"name": NO_NAME}}))
    create_documents(unnamed, "couchdb-0", "orders")
    volume = unnamed.volume("couchdb-0")
    unnamed.close()
    return make(3, volumes={"couchdb-0": volume})


def users_lost(make: Make) -> Sandbox:
    """Returns a cluster that has grown from one node, and has lost the only copy of ``_users``."""
    sandbox = form_cluster(make(1))
    put(sandbox, "couchdb-0", ANN, USER)
    sandbox.scale(3)
    form_cluster(sandbox).network.skip(60)
    sandbox.lose_volume("couchdb-0")
    return sandbox


def start_on_volumes(
    make: Make, volumes: Sequence[AnyVolume], order: Sequence[int | None], **options: object
) -> Sandbox:
    """Starts new pods on existing volumes, by default in the namespace ``restored``.

    ``order`` gives each pod's index into ``volumes``, or None for a new volume.
    """
    name = options.get("statefulset", "couchdb")
    mounted = {f"{name}-{pod}": volumes[n] for pod, n in enumerate(order) if n is not None}
    sandbox = make(len(order), volumes=mounted, **{"namespace": "restored", **options})
    sandbox.network.skip(60)
    return sandbox


def local_document_of(content: object) -> LocalDocument:
    """Returns a local document in the program's representation, which is encoded JSON."""
    return LocalDocument(msgspec.json.encode(content))
