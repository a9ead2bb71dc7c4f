"""Measures the memory and time that the real command needs on a cluster with many databases.

Creating that many databases through HTTP would be slow, so we put them directly on the volumes of
simulated nodes. The command runs in its own process, where ``hurried.py`` skips its waits.
"""

import gc
import struct
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import IO

from couchdiscover_sandbox.couchdb.documents import Json, edit
from couchdiscover_sandbox.couchdb.volume import ShardMap
from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import Proceed
from tests.support.running.runs import form_cluster
from tests.support.running.usage import Usage, watch
from tests.support.setups.nodes import pretend_uptime
from tests.support.setups.sandbox import Sandbox

HERE = Path(__file__).parents[3]

RANGES = ("00000000-7fffffff", "80000000-ffffffff")
COPIES = 3
FIRST_CREATED = 1_700_000_000
"""When the first database was created, in seconds since 1970. Each next one is a second younger."""

DOUBLE = struct.Struct("d")


class Work(StrEnum):
    """A command in the situation in which it is measured."""

    POD = "pod"
    """``run`` in a pod of a complete cluster of three nodes."""
    JOB = "job"
    """``run`` in a Job, on the same cluster."""
    CHECK = "check"
    ADOPT = "adopt"
    """Three nodes were restored in another namespace."""
    DRAIN = "drain"
    """One of four nodes is emptied."""
    REBALANCE = "rebalance"
    """A fourth node has joined."""

    @property
    def words(self) -> list[str]:
        """The command line."""
        special = {Work.POD: "run", Work.JOB: "run", Work.CHECK: "check --wait"}
        return (special | {Work.DRAIN: "drain --replicas=3"}).get(self, self).split()

    @property
    def pod(self) -> str | None:
        """The pod in which the command runs."""
        return "couchdb-1" if self is Work.POD else None


@contextmanager
def cluster_for(work: Work, databases: int, documents: int = 0) -> Iterator[Sandbox]:
    """Creates a simulated cluster on which ``work`` can be measured.

    Each database contains this number of ``documents``.
    """
    with Sandbox(4 if work in (Work.DRAIN, Work.REBALANCE) else 3) as sandbox:
        form_cluster(sandbox)
        holders = sandbox.pods[:3] if work is Work.REBALANCE else sandbox.pods
        with _without_collections():
            add_databases(sandbox, holders, databases, documents)
            if work is Work.ADOPT:
                sandbox.rename(namespace="restored")
            sandbox.network.skip(60)
        pretend_uptime(sandbox, sandbox.pods)
        try:
            yield sandbox
        finally:
            gc.unfreeze()


@contextmanager
def _without_collections() -> Iterator[None]:
    """Keeps the garbage collector away from millions of new objects, until ``gc.unfreeze``."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def add_databases(sandbox: Sandbox, pods: Sequence[str], count: int, documents: int = 0) -> None:
    """Puts databases on the volumes of simulated nodes, with copies on these pods."""
    nodes = {node.name: node for node in map(sandbox.node, sandbox.pods)}
    holders = [sandbox.node(pod).name for pod in pods]
    contents = [edit(None, f"d{number}", {}, None) for number in range(documents)]
    with sandbox.network.lock:
        for number in range(count):
            document = edit(None, database_name(number), map_document(number, holders), None)
            shard_map = ShardMap.of(document)
            for node in nodes.values():
                node.dbs.put(document)
            for range_, names in shard_map.by_range.items():
                files = [nodes[name].copy_of(shard_map, range_) for name in names]
                for content in contents:
                    for file in files if range_ in shard_map.ranges_of(content.id) else ():
                        file.put(content)
            if documents:  # for the checkpoints
                sandbox.network.replication.sync_shards(shard_map)
        sandbox.network.replication.ring(nodes.values())


def database_name(number: int) -> str:
    """Returns the name of a user's database, as ``couch_peruser`` chooses it."""
    return "userdb-" + f"user{number:07}@example.org".encode().hex()


def map_document(number: int, names: Sequence[str]) -> Json:
    """Returns a shard map without ``_id``, as CouchDB would write it.

    Each database has its own suffix, and its first copy is one node further than that of the
    previous database.
    """
    by_range = {
        range_: [names[(number + index * COPIES + copy) % len(names)] for copy in range(COPIES)]
        for index, range_ in enumerate(RANGES)
    }
    by_node = {name: [key for key in RANGES if name in by_range[key]] for name in names}
    return {
        "shard_suffix": [*f".{FIRST_CREATED + number}".encode()],
        "changelog": [["add", key, name] for key in RANGES for name in by_range[key]],
        "by_node": {name: ranges for name, ranges in by_node.items() if ranges},
        "by_range": by_range,
    }


def measure(
    sandbox: Sandbox,
    words: Sequence[str],
    *,
    pod: str | None = None,
    log: IO[str] | None = None,
    code: int = 0,
) -> Usage:
    """Runs the command, and returns its use of time and memory.

    Its waits are skipped if the nodes are simulated, and its stderr goes to ``log``. Raises
    RuntimeError if it does not exit with ``code``.
    """
    script = Path(__file__).with_name("hurried.py")
    command = [sys.executable, "-P", str(script), *words, "--timeout=60m"]
    variables = sandbox.environment(pod) | {"PYTHONPATH": str(HERE)}
    if sandbox.is_real:
        return watch(command, variables, code, log)
    sandbox.network.follow_real_time()
    command.append("--request-timeout=5m")  # the simulator answers one request at a time
    with tempfile.NamedTemporaryFile(buffering=0) as file, _skipping(sandbox, Path(file.name)):
        file.write(DOUBLE.pack(0))
        return watch(command, variables | {"HURRIED_WAITS": file.name}, code, log)


@contextmanager
def _skipping(sandbox: Sandbox, file: Path) -> Iterator[None]:
    """Before each request, advances the nodes' clock as far as ``hurried.py`` has advanced its
    own. An ``intercept`` that is set stays in effect."""
    lock, followed, inner = threading.Lock(), 0.0, sandbox.intercept

    def intercept(pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        nonlocal followed
        with lock:
            (skipped,) = DOUBLE.unpack(file.read_bytes())
            sandbox.network.skip(skipped - followed)
            followed = skipped
        sandbox.forget_requests()
        return inner(pod, request, proceed) if inner else proceed()

    sandbox.intercept = intercept
    try:
        yield
    finally:
        sandbox.intercept = inner
