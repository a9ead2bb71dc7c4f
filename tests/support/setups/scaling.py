"""A cluster with data on all nodes, for the tests of ``scale``."""

import itertools
from dataclasses import replace

from couchdiscover.couch.shards import has_hash
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import (
    DOCUMENTS,
    Make,
    ask,
    assert_ready,
    count_documents,
    intercept,
    put,
)
from tests.support.setups.sandbox import Sandbox


def with_data(make: Make, nodes: int, **options: object) -> Sandbox:
    """Returns a cluster with the database ``orders``, which has copies on all nodes, and with a
    PVC for each pod."""
    sandbox = form_cluster(make(nodes, **options))
    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    add_data(sandbox)
    return sandbox


def add_data(sandbox: Sandbox) -> None:
    """Creates the database ``orders``, with four ranges and ``DOCUMENTS`` documents."""
    put(sandbox, "couchdb-0", "/orders?q=4")
    for number in range(DOCUMENTS):
        put(sandbox, "couchdb-0", f"/orders/d{number}", {})


def assert_data_on(sandbox: Sandbox, size: int, late_writes: int = 0) -> None:
    """Asserts that ``size`` members all store data, and that ``orders`` has three full copies."""
    assert len(sandbox.existing) == size
    assert_ready(sandbox)
    pods = {node.name: pod for pod, node in sandbox.nodes.items()}
    rows = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
    assert {name for row in rows for name in row["doc"].get("by_node", ())} == pods.keys()
    counts = count_documents(sandbox, "orders")
    shards = ask(sandbox, "couchdb-0", "/orders/_shards")["shards"]
    total = sum(counts[range_][pods[name]] for range_, names in shards.items() for name in names)
    assert total == 3 * (DOCUMENTS + late_writes)


def add_pending_pods(sandbox: Sandbox, size: int) -> None:
    """Scales up. The new pods cannot be scheduled, so they have neither address nor PVC."""
    old = sandbox.replicas
    sandbox.scale(size, running=False)
    for pod in sandbox.pods[old:]:
        sandbox.set_phase(pod, "pending")


def number_pods(sandbox: Sandbox, start: int, replicas: int) -> None:
    """Changes ``ordinals.start`` and ``replicas`` at once. Pods get the volumes of their names."""
    sandbox.deployment = replace(sandbox.deployment, ordinals_start=start)
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    statefulset["spec"]["ordinals"] = {"start": start}
    sandbox.api.put(statefulset)
    sandbox.scale(replicas)
    if not sandbox.is_real:
        sandbox.network.skip(60)


def put_claim(sandbox: Sandbox, pod: str, phase: str = "Bound", **spec: object) -> None:
    """Creates or replaces the PVC of a pod."""
    pvc = {"metadata": {"name": f"data-{pod}"}, "spec": spec, "status": {"phase": phase}}
    sandbox.api.put({"kind": "PersistentVolumeClaim", **pvc})


def add_late_writes(sandbox: Sandbox, pod: str, count: int) -> str:
    """Writes documents to only one old file of ``orders``, and returns the file's path.

    An *old file* is one that the shard map no longer lists for its node. This imitates requests
    that complete right before the restart of a drained pod.
    """
    node, files = sandbox.node(pod), sandbox.node(pod).volume.shards
    paths = [path for path in files if "/orders." in path and files[path].docs]
    path = min(paths, key=lambda path: node.lists(node.name, path))
    names = (f"late{number}" for number in itertools.count())
    own = (name for name in names if has_hash(path.split("/")[1], name, partitioned=False))
    for name in itertools.islice(own, count):
        files[path].put(Document.of(name, f"1-{'a' * 32}", {}))
    return path


def edit_member(sandbox: Sandbox, pod: str, **fields: object) -> None:
    """Edits a member's document by hand, and waits until all nodes know it. ``decom`` cordons."""
    path = f"/_node/_local/_nodes/{sandbox.nodes[pod].name}"
    put(sandbox, "couchdb-0", path, ask(sandbox, "couchdb-0", path) | fields)
    sandbox.network.skip(60)


def fail_a_split(sandbox: Sandbox, database: str) -> None:
    """Makes the nodes report a failed shard split, which prevents moving the database."""
    job = {"id": "1", "job_state": "failed", "source": f"shards/00000000-3fffffff/{database}.1"}
    jobs = Response(200, {"jobs": [job]})
    intercept(sandbox, lambda _, request: jobs if request.path == "/_reshard/jobs" else None)
