"""Measures runs that form a cluster or copy a database: their time, and their requests."""

import contextlib
import http.client
import json
import os
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.benchmarks.measure import COUCHDISCOVER, Row, cost, in_turns, row
from tests.benchmarks.startup import BY_HAND
from tests.support.running.processes import MAX_SECONDS
from tests.support.setups.nodes import ask, has_equal_copies, send_request, without_shard_requests
from tests.support.setups.sandbox import Sandbox

SETTLED = 1.0
"""Seconds after which a started process certainly waits for the last node."""


# --- time to a finished cluster ---------------------------------------------------------------


def time_to_finish(runs: int, nodes: int, home: Path | None) -> list[Row]:
    """Measures the time from the last node's first answer to the end, compared with ``by_hand.py``.

    Both processes are already running when the node starts. couchdiscover must notice this itself,
    while the other program is told.
    """
    kind = "real" if home else "simulated"

    def couchdiscover() -> float:
        with _all_but_last(nodes, home) as sandbox:
            command = [*COUCHDISCOVER, "--log-level", "ERROR"]
            process = subprocess.Popen(
                command, env={**os.environ, **sandbox.environment()}, stdout=subprocess.DEVNULL
            )
            time.sleep(SETTLED)
            first = _start_last(sandbox)
            if process.wait(MAX_SECONDS):
                raise RuntimeError(f"couchdiscover exited with {process.returncode}")
            return time.monotonic() - first

    def by_hand() -> float:
        with _all_but_last(nodes, home) as sandbox:
            process = subprocess.Popen(BY_HAND, stdin=subprocess.PIPE)
            urls = ["http://{}:{}".format(*sandbox.address(pod)) for pod in sandbox.pods]
            assert process.stdin is not None
            process.stdin.write(_order({"know": urls[:-1]}, sandbox))
            process.stdin.flush()
            time.sleep(SETTLED)
            first = _start_last(sandbox)
            _send_order(process, {"assemble": urls}, sandbox)
            return time.monotonic() - first

    results = in_turns({"couchdiscover": couchdiscover, "by hand": by_hand}, runs)
    group = f"from the last node's first answer to exit 0, {nodes} {kind} nodes"
    return [
        row(
            group,
            "couchdiscover",
            results["couchdiscover"],
            "s",
            against="by hand",
            others=results["by hand"],
            at_most=1.2 if home else None,
        ),
        row(group, "by hand", results["by hand"], "s"),
    ]


@contextlib.contextmanager
def _all_but_last(nodes: int, home: Path | None) -> Iterator[Sandbox]:
    with Sandbox(nodes, real=home, running=False, password="benchmark") as sandbox:
        for pod in sandbox.pods[:-1]:
            sandbox.start(pod)
        yield sandbox


def _start_last(sandbox: Sandbox) -> float:
    """Starts the last node. Returns the time of its first answer, on the monotonic clock."""
    pod = sandbox.pods[-1]
    if not sandbox.is_real:
        sandbox.start(pod)
        return time.monotonic()
    thread = threading.Thread(target=sandbox.start, args=[pod])
    thread.start()
    host, port = sandbox.address(pod)
    while True:
        connection = http.client.HTTPConnection(host, port, timeout=5)
        with contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/_up")
            connection.getresponse().read()
            first = time.monotonic()
            break
        connection.close()
        time.sleep(0.01)
    connection.close()
    thread.join()
    return first


def _order(order: dict[str, object], sandbox: Sandbox) -> bytes:
    credentials = {"user": sandbox.deployment.user, "password": sandbox.deployment.password}
    return json.dumps({**order, **credentials}).encode() + b"\n"


def _send_order(
    process: "subprocess.Popen[bytes]", order: dict[str, object], sandbox: Sandbox
) -> None:
    """Sends an order to ``by_hand.py``, and waits for its end."""
    process.communicate(_order(order, sandbox), timeout=MAX_SECONDS)
    if process.returncode:
        raise RuntimeError(f"{BY_HAND} exited with {process.returncode}")


# --- number of requests -----------------------------------------------------------------------


def count(nodes: int) -> tuple[int, int]:
    """Returns the numbers of requests to CouchDB for new nodes, and for a complete cluster.

    Requests to shard files do not count, since their number has a separate limit.
    """
    with Sandbox(nodes, pace=0.0) as sandbox:
        # On a busy machine, requests could time out and be repeated.
        environment = {**sandbox.environment(), "COUCHDISCOVER_REQUEST_TIMEOUT": "30s"}
        cost(COUCHDISCOVER, environment)
        fresh = len(sandbox.requests())
        cost(COUCHDISCOVER, environment)
        requests = sandbox.requests()
        return len(without_shard_requests(requests[:fresh])), len(
            without_shard_requests(requests[fresh:])
        )


def counts(sizes: Sequence[int]) -> list[Row]:
    """Compares the numbers of requests with the goals 42·N + 12 and 12·N + 8."""
    rows = []
    for size in sizes:
        fresh, complete = count(size)
        for title, number, goal in (
            (f"{size} new nodes", fresh, 42 * size + 12),
            (f"a complete cluster of {size} nodes", complete, 12 * size + 8),
        ):
            rows.append(row("requests to CouchDB", title, [number], "", at_most=goal))
    return rows


# --- moving data ------------------------------------------------------------------------------


def moving(runs: int, documents: int, home: Path) -> list[Row]:
    """Measures how long ``rebalance`` takes to create a second copy of a database.

    By hand, the copy is added to the shard map at once, and CouchDB's replication fills it. Until
    then, reads may miss documents.
    """
    latencies: dict[str, list[float]] = {"idle": [], "moving": []}

    def couchdiscover() -> float:
        with large(documents, home) as sandbox, _reading(sandbox) as times:
            time.sleep(3)
            idle = len(times)
            seconds = cost(
                [*COUCHDISCOVER, "rebalance", "--timeout", "10m"], sandbox.environment()
            ).seconds
            latencies["idle"].append(statistics.median(times[:idle]))
            latencies["moving"].append(statistics.median(times[idle:]))
            return seconds

    def by_hand() -> float:
        with large(documents, home) as sandbox, _reading(sandbox):
            started, path = time.monotonic(), "/_node/_local/_dbs/large"
            shard_map = ask(sandbox, sandbox.pods[0], path)
            names = [sandbox.nodes[pod].name for pod in sandbox.pods]
            ranges = list(shard_map["by_range"])
            shard_map["by_range"] = dict.fromkeys(ranges, names)
            shard_map["by_node"] = dict.fromkeys(names, ranges)
            ask(sandbox, sandbox.pods[0], path, "PUT", shard_map)
            while set(ask(sandbox, sandbox.pods[1], path)["by_node"]) != set(names):
                time.sleep(0.05)
            ask(sandbox, sandbox.pods[0], "/large/_sync_shards", "POST")
            while not has_equal_copies(sandbox, "large"):
                time.sleep(0.2)
            return time.monotonic() - started

    results = in_turns({"couchdiscover": couchdiscover, "by hand": by_hand}, runs)
    group = f"a copy of {documents} documents, 2 real nodes in use"
    moving_ms, idle_ms = ([1000 * t for t in latencies[key]] for key in ("moving", "idle"))
    return [
        row(group, "rebalance", results["couchdiscover"], "s", against="_sync_shards by hand",
            others=results["by hand"], at_most=1.25),
        row(group, "reads during rebalance", moving_ms, "ms", against="before", others=idle_ms,
            at_most=2),
    ]  # fmt: skip


@contextlib.contextmanager
def large(documents: int, home: Path) -> Iterator[Sandbox]:
    """Creates two nodes, and a database with a single copy."""
    with Sandbox(2, real=home, password="benchmark") as sandbox:
        cost(COUCHDISCOVER, sandbox.environment())
        ask(sandbox, sandbox.pods[0], "/large?q=1&n=1", "PUT")
        for first in range(0, documents, 1000):
            docs = [{"_id": f"{n:07}", "text": "x" * 1000} for n in range(first, first + 1000)]
            ask(sandbox, sandbox.pods[0], "/large/_bulk_docs", "POST", {"docs": docs})
        yield sandbox


@contextlib.contextmanager
def _reading(sandbox: Sandbox) -> Iterator[list[float]]:
    """Reads a document again and again. Yields the list of the times that this takes."""
    times, over = list[float](), threading.Event()

    def work() -> None:
        while not over.wait(0.02):
            started = time.monotonic()
            send_request(sandbox, sandbox.pods[0], "/large/0000007")
            times.append(time.monotonic() - started)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield times
    finally:
        over.set()
        thread.join()
