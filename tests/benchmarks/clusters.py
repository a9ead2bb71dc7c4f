"""Measures runs on many kinds of clusters: their time, their requests, and their memory."""

import contextlib
import http.client
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from couchdiscover.commands.move.placement import Rules, plan_moves
from couchdiscover_sandbox import Proceed
from couchdiscover_sandbox.http import Request, Response, Wire
from tests.benchmarks.measure import COUCHDISCOVER, Row, cost, in_turns, row
from tests.benchmarks.startup import BY_HAND
from tests.support.running.processes import MAX_SECONDS
from tests.support.running.usage import watch
from tests.support.setups.nodes import ask, has_equal_copies, send_request, without_shard_requests
from tests.support.setups.sandbox import Sandbox
from tests.support.stubs.observations import many
from tests.support.waiting import wait_until

SETTLED = 1.0
"""Seconds after which a started process certainly waits for the last node."""


# --- time to a finished cluster ---------------------------------------------------------------


def time_to_finish(runs: int, nodes: int, home: Path | None) -> list[Row]:
    """Measures the time from the last node's first answer to the end, compared with ``by_hand.py``.

    Both processes are already running when the node starts. couchdiscover must notice this itself,
    while the other program is told.
    """
    kind = "real" if home else "simulated"
    reactions: list[float] = []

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
            ended = time.monotonic()
            if home is None:
                last = sandbox.pods[-1]
                began = first + sandbox.network.now() - time.monotonic()  # on the sandbox's clock
                times = [r.time for r in sandbox.requests() if r.pod == last and r.time >= began]
                reactions.append(times[0] - began)
            return ended - first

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
    rows = [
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
    if reactions:
        title = f"from a node's first answer to couchdiscover's first request, {nodes} nodes"
        rows.append(row("reaction", title, reactions, "s", at_most=0.3))
    return rows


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


# --- other programs ---------------------------------------------------------------------------


def peers(runs: int, nodes: int, home: Path | None) -> list[Row]:
    """Compares the time of a run with that of the Helm chart's job.

    The job (apache/couchdb-helm, templates/job.yaml) sends ``finish_cluster`` to one node, and
    creates ``_global_changes``. It neither joins nodes nor verifies anything. The nodes are joined
    before the measurement starts, as a seedlist would do it.
    """

    def couchdiscover() -> float:
        with Sandbox(nodes, real=home, password="benchmark") as sandbox:
            return cost(COUCHDISCOVER, sandbox.environment()).seconds

    def chart() -> float:
        with Sandbox(nodes, real=home, password="benchmark") as sandbox:
            urls = ["http://{}:{}".format(*sandbox.address(pod)) for pod in sandbox.pods]
            name = sandbox.nodes[sandbox.pods[0]].name
            order = [["PUT", f"{url}/_node/_local/_nodes/{name}", {}] for url in urls[1:]]
            process = subprocess.Popen(BY_HAND, stdin=subprocess.PIPE)
            _send_order(process, {"replay": order}, sandbox)
            time.sleep(0.5)
            curl = ["curl", "-s", "-u", f"{sandbox.deployment.user}:{sandbox.deployment.password}"]
            started = time.monotonic()
            finish = [
                *["-X", "POST", "-H", "Content-Type: application/json"],
                *["-d", '{"action": "finish_cluster"}', f"{urls[0]}/_cluster_setup"],
            ]
            cost([*curl, *finish])
            cost([*curl, "-X", "PUT", f"{urls[0]}/_global_changes"])
            return time.monotonic() - started

    results = in_turns({"couchdiscover": couchdiscover, "chart": chart}, runs)
    kind = "real" if home else "simulated"
    group = f"from the command's start to its end, {nodes} new {kind} nodes"
    return [
        row(group, "couchdiscover joins, finishes and verifies", results["couchdiscover"], "s",
            against="the Helm chart's job", others=results["chart"]),
        row(group, "the Helm chart's job, on joined nodes", results["chart"], "s"),
    ]  # fmt: skip


def computed() -> list[Row]:
    """Computes the delays of couchdiscover 0.2, which sleeps 5 s between two checks for a node.

    In each pod it waits for its own node, and then for the first one.
    """
    sleep, waits = 5.0, 2
    group = "couchdiscover 0.2 (computed, not measured)"
    return [
        Row(group, "mean delay until it notices a node", sleep / 2, "s"),
        Row(group, "longest delay for both nodes", sleep * waits, "s"),
    ]


# --- reaction ---------------------------------------------------------------------------------


def pressure(count: int = 15) -> list[Row]:
    """Measures the rate of requests to an unavailable node, over ``count`` requests."""

    def reset(pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        return Wire(reset=True) if pod == sandbox.pods[-1] else proceed()

    with Sandbox(3, pace=0.0) as sandbox:
        sandbox.intercept = reset

        def request_times() -> list[float]:
            return [r.time for r in sandbox.requests() if r.pod == sandbox.pods[-1]]

        process = subprocess.Popen(
            COUCHDISCOVER,
            env={**os.environ, **sandbox.environment()},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            wait_until(lambda: len(request_times()) >= count)
        finally:
            process.kill()
            process.wait()
        first, *_, last = times = request_times()
    rate = (len(times) - 1) / (last - first)
    return [row("reaction", "requests to an unavailable node", [rate], "/s", at_most=3.0)]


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


def counts(sizes: Sequence[int]) -> tuple[list[Row], dict[int, tuple[int, int]]]:
    """Compares the numbers of requests with the goals 42·N + 12 and 12·N + 8."""
    numbers = {size: count(size) for size in sizes}
    rows = []
    for size, (fresh, complete) in numbers.items():
        for title, number, goal in (
            (f"{size} new nodes", fresh, 42 * size + 12),
            (f"a complete cluster of {size} nodes", complete, 12 * size + 8),
        ):
            rows.append(row("requests to CouchDB", title, [number], "", at_most=goal))
    return rows, numbers


# --- scale ------------------------------------------------------------------------------------


def scale(nodes: int) -> list[Row]:
    """Measures a run on many new nodes, and one on the complete cluster, with CouchDB's delays."""
    rows = []
    with Sandbox(nodes) as sandbox:
        for state in ("new", "complete"):
            usage = watch(COUCHDISCOVER, sandbox.environment())
            group = f"scale: {nodes} nodes, {state}"
            rows += [
                row(group, "time", [usage.cost.seconds], "s"),
                row(group, "processor time", [usage.cost.cpu], "s"),
                row(group, "peak memory", [usage.memory], "MiB", at_most=100),
                row(group, "threads", [usage.threads], "", at_most=40),
            ]
    return rows


# --- renamed nodes ----------------------------------------------------------------------------

FEW = 5
"""The number of databases in a small cluster."""


def adoption(databases: int) -> list[Row]:
    """Measures ``adopt`` on three simulated nodes without delays.

    A second measurement with a tenth of the databases shows what each database costs.
    """
    sizes = (max(1, databases // 10), databases)
    results = {}
    for size in sizes:
        with _renamed(size, None) as sandbox:
            counts, times = [len(sandbox.requests())], []
            for _ in range(2):
                times.append(_time_adopt(sandbox))
                counts.append(len(sandbox.requests()))
            results[size] = times[0], counts[1] - counts[0], counts[2] - counts[1]
    few, many = (results[size][1] for size in sizes)
    group = f"adopt: 3 nodes, {databases} databases"
    per_database = (many - few) / (sizes[1] - sizes[0])
    return [
        row(group, "time", [results[databases][0]], "s"),
        row(group, "requests", [many], ""),
        row(group, "requests for each further database", [per_database], "", at_most=60),
        row(group, "requests of a second run", [results[databases][2]], ""),
    ]


def time_to_adopt(runs: int, databases: int, home: Path) -> list[Row]:
    """Measures ``adopt`` on real nodes, compared with ``by_hand.py``, which verifies no copies.

    Runs several times with a few databases, and once with all.
    """

    def couchdiscover(size: int) -> float:
        with _renamed(size, home) as sandbox:
            return _time_adopt(sandbox)

    def by_hand(size: int) -> float:
        with _renamed(size, home) as sandbox:
            urls = ["http://{}:{}".format(*sandbox.address(pod)) for pod in sandbox.pods]
            process = subprocess.Popen(BY_HAND, stdin=subprocess.PIPE)
            started = time.monotonic()
            renaming = {"former": ".default.", "present": ".restored."}
            _send_order(process, {"adopt": urls, **renaming}, sandbox)
            return time.monotonic() - started

    cases = {"couchdiscover": lambda: couchdiscover(FEW), "by hand": lambda: by_hand(FEW)}
    all_databases = {
        "couchdiscover": [couchdiscover(databases)],
        "by hand": [by_hand(databases)],
    }
    return [
        row("adopt: 3 real nodes", f"{size} databases", times["couchdiscover"], "s",
            others=times["by hand"], against="by hand", at_most=1.5)
        for size, times in {FEW: in_turns(cases, runs), databases: all_databases}.items()
    ]  # fmt: skip


@contextlib.contextmanager
def _renamed(databases: int, home: Path | None) -> Iterator[Sandbox]:
    """Creates a cluster with databases, and moves it to another namespace."""
    with Sandbox(3, real=home, pace=0.0, password="benchmark") as sandbox:
        cost(COUCHDISCOVER, sandbox.environment())
        for number in range(databases):
            ask(sandbox, sandbox.pods[0], f"/db{number}?q=2&n=3", "PUT")
        while any(len(_files(sandbox, pod)) < 2 * databases for pod in sandbox.pods):
            time.sleep(0.05)
        sandbox.rename(namespace="restored")
        yield sandbox


def _time_adopt(sandbox: Sandbox) -> float:
    return cost([*COUCHDISCOVER, "adopt", "--timeout", "10m"], sandbox.environment()).seconds


def _files(sandbox: Sandbox, pod: str) -> list[str]:
    """Returns the shard files of the databases that ``_renamed`` creates."""
    paths: list[str] = ask(sandbox, pod, "/_node/_local/_all_dbs")
    return [path for path in paths if "/db" in path]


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


def planning(databases: int) -> list[Row]:
    """Measures how long it takes to plan the move of data from three nodes to five."""
    maps, sizes = many(databases)
    started = time.process_time()
    plan_moves(maps, sizes, [f"n{number}" for number in range(5)], Rules(tolerance=0.1))
    seconds = time.process_time() - started
    return [row(f"moves of {databases} databases", "plan", [seconds], "s", at_most=10)]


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


# --- size -------------------------------------------------------------------------------------


def installed(folder: Path) -> list[Row]:
    """Measures what ``pip install`` writes into an empty virtual environment."""
    project = Path(__file__).parents[2]
    subprocess.run([sys.executable, "-m", "venv", folder], check=True)
    pip = [str(folder / "bin" / "pip"), "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", str(project)], check=True)
    subprocess.run([*pip, "uninstall", "--yes", "setuptools", "pip"], check=True)
    listing = (
        "import importlib.metadata as m, json; print(json.dumps({d.name: sum("
        "f.locate().stat().st_size for f in d.files or () if f.locate().is_file()"
        ") for d in m.distributions()}))"
    )
    text = subprocess.run(
        [folder / "bin" / "python", "-c", listing], check=True, capture_output=True, text=True
    ).stdout
    packages: dict[str, int] = json.loads(text)
    total = sum(path.lstat().st_size for path in folder.rglob("*") if path.is_file())
    group = "installed size, without the interpreter"
    rows = [row(group, "all", [total / 2**20], "MiB", at_most=30)]
    for name, size in sorted(packages.items(), key=lambda item: -item[1]):
        rows.append(Row(group, name, size / 2**20, "MiB"))
    return rows
