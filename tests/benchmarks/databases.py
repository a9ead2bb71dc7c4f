"""Measures clusters with very many databases.

Times of moves are by the wall clock, with all waits. No turn is left uncounted: they take minutes.
"""

import random
import re
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import cycle, pairwise
from pathlib import Path
from secrets import token_urlsafe
from typing import IO, Generic, TypeVar

import requests

from couchdiscover.net.workers import batches
from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.real import RealNode
from couchdiscover_sandbox.testbed import Proceed
from tests.benchmarks.measure import Row, row
from tests.support.running.many_checkpoints import measure_with_checkpoints, of_couchdb, of_pouchdb
from tests.support.running.many_databases import Work, cluster_for, measure
from tests.support.running.processes import MAX_SECONDS
from tests.support.running.usage import Usage, processor_seconds
from tests.support.setups.nodes import ask, send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.starts import start_like_the_chart
from tests.support.waiting import wait_until

Result = TypeVar("Result")

CALM_SECONDS = 15.0
"""How long new databases settle, and then how long a client reads before the move."""

TITLES = {Work.POD: "`run` in a pod", Work.JOB: "`run` in a Job", Work.CHECK: "`check --wait`"}

INDEX = {
    "_id": "_design/app",
    "language": "query",
    "views": {
        "n": {
            "map": {"fields": {"n": "asc"}},
            "reduce": "_count",
            "options": {"def": {"fields": ["n"]}},
        }
    },
}

VIEW = {"_id": "_design/app", "views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}

ALONE = "CouchDB alone"

LOGGED_AT = re.compile(r"^\d{4}-\d\d-\d\dT\S+", re.MULTILINE)


@dataclass(frozen=True)
class Results(Generic[Result]):
    """The measurements with couchdiscover (``this``), and any with CouchDB alone (``other``)."""

    this: Sequence[Result]
    other: Sequence[Result] = ()

    def rows(
        self,
        group: str,
        what: str,
        value: Callable[[Result], float],
        unit: str,
        *,
        limit: float | None = None,
    ) -> list[Row]:
        """Returns a row for each of the two. The goal is a ``limit`` in ``unit``."""
        own, others = [*map(value, self.this)], [*map(value, self.other)]
        if limit is not None or not others or not all(others):  # avoid dividing by 0
            first = row(group, what, own, unit, at_most=limit)
        else:
            first = row(group, what, own, unit, others=others, against=ALONE)
        return [first, row(group, f"{what}: {ALONE}", others, unit)] if others else [first]


def _take(runs: int, work: Callable[[], Result]) -> Results[Result]:
    return Results([work() for _ in range(runs)])


# --- run and check ----------------------------------------------------------------------------


def _read(sandbox: Sandbox, work: Work) -> Usage:
    return measure(sandbox, work.words, pod=work.pod)


def _start_closed(sandbox: Sandbox) -> Usage:
    start_like_the_chart(sandbox, "couchdb-1")
    return measure(sandbox, ["run"], pod="couchdb-1")


def read_simulated(runs: int, databases: int) -> list[Row]:
    """Measures the memory and the processor time of ``run`` and ``check`` on three nodes."""
    rows = []
    # Without documents, there would be no checkpoints by which a starting pod follows CouchDB.
    with cluster_for(Work.JOB, databases, documents=2) as sandbox:
        cases = {
            title: _take(runs, partial(_read, sandbox, work)) for work, title in TITLES.items()
        }
        cases["`run` in a starting pod"] = _take(runs, partial(_start_closed, sandbox))
        for title, results in cases.items():
            compare = partial(results.rows, f"{title}, {databases:,} simulated databases")
            rows += compare("peak memory", lambda usage: usage.memory, "MiB")
            rows += compare("processor time", lambda usage: usage.cost.cpu, "s")
    return rows


def with_checkpoints(runs: int, devices: int) -> list[Row]:
    """Measures a refill and a drain after so many devices with PouchDB have replicated, and a
    refill with as many bytes in checkpoints of CouchDB's replicator."""
    cases = {
        "a refill, PouchDB": (Work.POD, of_pouchdb, devices, 1),
        "a refill, CouchDB's replicator": (Work.POD, of_couchdb, devices * 3 // 100, 30),
        "a drain, PouchDB": (Work.DRAIN, of_pouchdb, devices, 1),
    }
    rows = []
    for title, (work, checkpoint, count, databases) in cases.items():
        results = _take(runs, partial(measure_with_checkpoints, work, checkpoint, count, databases))
        compare = partial(results.rows, f"{title}, {count:,} checkpoints")
        rows += compare("peak memory", lambda usage: usage.memory, "MiB")
        rows += compare("processor time", lambda usage: usage.cost.cpu, "s")
    return rows


@contextmanager
def real_cluster(
    nodes: int, home: Path, volumes: Mapping[str, Path] | None = None
) -> Iterator[Sandbox]:
    """Forms a cluster. Its pods start with copies of ``volumes``."""
    # With the default, hashing the password would dominate the time of each request.
    ini = {"chttpd_auth": {"iterations": "10"}}
    with Sandbox(nodes, real=home, password="benchmark", ini=ini, volumes=volumes) as sandbox:
        measure(sandbox, ["run"])
        yield sandbox


# --- the memory of commands that change all databases -----------------------------------------


@dataclass(frozen=True)
class Change:
    """A command on simulated nodes. It has skipped ``waits`` seconds, and restarted nodes so
    often."""

    usage: Usage
    waits: float
    restarts: int
    silence: float


def change_simulated(runs: int, databases: int, work: Work) -> list[Row]:
    """Measures the memory of ``adopt``, ``drain`` or ``rebalance``, and the sum of its waits."""
    results = _take(runs, partial(_change, databases, work))
    compare = partial(results.rows, f"`{work}`, {databases:,} simulated databases")
    return [
        *compare("peak memory", lambda r: r.usage.memory, "MiB", limit=128),
        *compare("processor time", lambda r: r.usage.cost.cpu, "s"),
        *compare("sum of all waits", lambda r: r.waits, "s"),
        *compare("restarts of nodes", lambda r: r.restarts, "", limit=1),
        *compare("longest silence in the log", lambda r: r.silence, "s", limit=30),
    ]


def _change(databases: int, work: Work) -> Change:
    restarts = []

    def intercept(pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        if request.path.endswith("/_restart"):
            restarts.append(pod)
        return proceed()

    with cluster_for(work, databases) as sandbox, log_file() as log:
        sandbox.intercept = intercept
        started = sandbox.network.now()
        usage = measure(sandbox, work.words, log=log)
        waits = max(0.0, sandbox.network.now() - started - usage.cost.seconds)
        return Change(usage, waits, len(restarts), longest_silence(log))


@contextmanager
def log_file() -> Iterator[IO[str]]:
    """Yields a file for the log of a command. It says its name, and keeps it after a failure."""
    with tempfile.NamedTemporaryFile("w+", prefix="couchdiscover-", delete=False) as log:
        sys.stderr.write(f"log: {log.name}\n")
        yield log
    Path(log.name).unlink()


def longest_silence(log: IO[str]) -> float:
    """Returns the longest time between two lines of a log, in whole seconds."""
    log.seek(0)
    times = map(datetime.fromisoformat, LOGGED_AT.findall(log.read()))
    return max((later - earlier).total_seconds() for earlier, later in pairwise(times))


# --- drain on real nodes ----------------------------------------------------------------------


@dataclass
class Reads:
    """How long the reads of a client took, in milliseconds, and how many have ``failed``."""

    times: list[float] = field(default_factory=list)
    failed: int = 0
    unindexed: int = 0
    """Further reads with ``update=false`` that lacked rows from before the command."""
    lags: list[float] = field(default_factory=list)
    """For each read of a view that lacked rows, the age of the oldest such row, in seconds."""

    @property
    def median(self) -> float:
        """The usual time."""
        return statistics.median(self.times)

    @property
    def slow(self) -> float:
        """The time that 95 % of the reads did not exceed."""
        return statistics.quantiles(self.times, n=20)[-1]


@dataclass(frozen=True)
class Drain:
    """A drain with the reads ``before`` and ``during`` it, and the longest ``silence`` in its log
    in seconds. ``of_couchdb`` is the processor time of all nodes meanwhile, in seconds."""

    usage: Usage
    before: Reads
    during: Reads
    silence: float
    of_couchdb: float


def drain_real(runs: int, databases: int, home: Path) -> list[Row]:
    """Measures ``drain`` of one of four real nodes. Each database is small, and has an index."""
    results = _take(runs, partial(_drain, databases, home))
    compare = partial(results.rows, f"`drain`, {databases:,} real databases with an index each")
    return [
        *compare("time", lambda r: r.usage.cost.seconds, "s"),
        *compare("processor time", lambda r: r.usage.cost.cpu, "s"),
        *compare("processor time of CouchDB", lambda r: r.of_couchdb, "s"),
        *compare("peak memory", lambda r: r.usage.memory, "MiB"),
        *compare("longest silence in the log", lambda r: r.silence, "s", limit=30),
        *compare("median read before", lambda r: r.before.median, "ms"),
        *compare("median read, during by before", _median_slowdown, "times", limit=2),
        *compare("95th percentile, during by before", _slow_slowdown, "times"),
        *compare("failed reads", lambda r: r.during.failed, "", limit=0),
    ]


def _median_slowdown(drain: Drain) -> float:
    return drain.during.median / drain.before.median


def _slow_slowdown(drain: Drain) -> float:
    return drain.during.slow / drain.before.slow


def _drain(databases: int, home: Path) -> Drain:
    with real_cluster(4, home) as sandbox, log_file() as log:
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(partial(_create, sandbox), range(databases)))
        wait_until(lambda: not ask(sandbox, sandbox.pods[0], "/_active_tasks"))
        time.sleep(CALM_SECONDS)
        with _reading(sandbox, databases) as before:
            time.sleep(CALM_SECONDS)
        used = processor_seconds_of(sandbox)
        with _reading(sandbox, databases) as during:
            usage = measure(sandbox, Work.DRAIN.words, log=log)
        used = processor_seconds_of(sandbox) - used
        return Drain(usage, before, during, longest_silence(log), used)


@dataclass(frozen=True)
class Resize:
    """The seconds of one ``scale``, and what a client has seen meanwhile."""

    seconds: float
    views: Reads
    lost_writes: int


def scale_real(runs: int, databases: int, home: Path) -> list[Row]:
    """Measures ``scale`` from three real nodes to five, and back. Each database has a view."""
    results, rows = _take(runs, partial(_up_and_down, databases, home)), list[Row]()
    for at, title in enumerate(("3 to 5", "5 to 3")):
        one = Results([pair[at] for pair in results.this])
        compare = partial(
            one.rows, f"`scale` from {title} nodes, {databases} databases with a view"
        )
        rows += compare("time", lambda r: r.seconds, "s")
        rows += compare("reads of a view", lambda r: len(r.views.times), "")
        rows += compare("of these, failed or lacking rows", lambda r: len(r.views.lags), "")
        rows += compare("oldest missing row", lambda r: max([0, *r.views.lags]), "s", limit=5)
        rows += compare("reads with `update=false` that lack rows", lambda r: r.views.unindexed, "")
        rows += compare("slowest read", lambda r: max(r.views.times), "ms")
        rows += compare("lost writes", lambda r: r.lost_writes, "", limit=0)
    return rows


def _up_and_down(databases: int, home: Path) -> list[Resize]:
    with real_cluster(3, home) as sandbox, log_file() as log:
        written = {f"db{number}": [f"d{n}" for n in range(100)] for number in range(databases)}
        for database, names in written.items():
            ask(sandbox, sandbox.pods[0], f"/{database}", "PUT")
            documents = [*({"_id": name} for name in names), VIEW]
            ask(sandbox, sandbox.pods[0], f"/{database}/_bulk_docs", "POST", {"docs": documents})
        time.sleep(CALM_SECONDS)
        resizes = []
        for replicas in (5, 3):
            with _using_views(sandbox, written) as views:
                usage = measure(sandbox, ["scale", f"--replicas={replicas}"], log=log)
            lost = sum(
                len({*written[name]} - _ids(sandbox, f"/{name}/_all_docs")) for name in written
            )
            resizes.append(Resize(usage.cost.seconds, views, lost))
        return resizes


def scale_large(runs: int, documents: int, home: Path) -> list[Row]:
    """Measures ``scale`` from three real nodes to four, with one database that has a view, four
    ranges, and documents of 1 kB."""
    results = _take(runs, partial(_scale_large, documents, home))
    compare = partial(results.rows, f"`scale` from 3 to 4 nodes, {documents:,} documents")
    return [
        *compare("time", lambda r: r.seconds, "s"),
        *compare("longest silence in the log", lambda r: r.silence, "s", limit=30),
        *compare("reads of the view with `update=false`", lambda r: len(r.counts), ""),
        *compare("of these, lacking rows", lambda r: sum(n < documents for n in r.counts), ""),
    ]


@dataclass(frozen=True)
class LargeMove:
    """The seconds of a command and of its longest ``silence``. ``counts`` are the numbers of rows
    in the view that a client has read meanwhile."""

    seconds: float
    silence: float
    counts: Sequence[int]


def _scale_large(documents: int, home: Path) -> LargeMove:
    with real_cluster(3, home) as sandbox, log_file() as log:
        pod, view = sandbox.pods[0], "/big/_design/app/_view/all?limit=0"
        ask(sandbox, pod, "/big?q=4", "PUT")
        for numbers in batches(range(documents), 5000):
            docs = [{"_id": f"d{number:07}", "text": token_urlsafe(750)} for number in numbers]
            ask(sandbox, pod, "/big/_bulk_docs", "POST", {"docs": docs})
        ask(sandbox, pod, "/big/_bulk_docs", "POST", {"docs": [VIEW]})
        time.sleep(CALM_SECONDS)
        wait_until(lambda: not ask(sandbox, pod, "/_active_tasks"), 1800)
        counts = list[int]()
        with ThreadPoolExecutor(1) as thread:
            running = thread.submit(measure, sandbox, ["scale", "--replicas=4"], log=log)
            while not running.done():
                answer = send_request(sandbox, pod, f"{view}&update=false")
                counts.append(answer.json().get("total_rows", 0))
                time.sleep(0.5)
        return LargeMove(running.result().cost.seconds, longest_silence(log), counts)


def _ids(sandbox: Sandbox, path: str, pod: int = 0) -> set[str]:
    rows = send_request(sandbox, f"couchdb-{pod}", path).json().get("rows", ())
    return {row["id"] for row in rows}


@contextmanager
def _using_views(sandbox: Sandbox, written: dict[str, list[str]]) -> Iterator[Reads]:
    """Writes a document, and reads a view, through the first three pods. A view may lack the newest
    writes (docs/reference/rare-cases.md#newest-writes). A failed read lacks all rows."""
    reads, over = Reads(), threading.Event()
    before = {database: {*names} for database, names in written.items()}
    written_at = dict[str, float]()
    began = time.monotonic() - CALM_SECONDS  # so that a missing row from before is always too old

    def work() -> None:
        for database, pod in zip(cycle(written), cycle(range(3))):
            older, name = {*written[database]}, f"d{time.time_ns()}"
            if send_request(sandbox, f"couchdb-{pod}", f"/{database}/{name}", "PUT", {}).ok:
                written[database].append(name)
                written_at[name] = time.monotonic()
            view = f"/{database}/_design/app/_view/all"
            reads.unindexed += not before[database] <= _ids(sandbox, f"{view}?update=false", pod)
            started = time.monotonic()
            if missing := older - _ids(sandbox, view, pod):
                reads.lags.append(started - min(written_at.get(row, began) for row in missing))
            reads.times.append(1000 * (time.monotonic() - started))
            if over.wait(0.2):
                return

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield reads
    finally:
        over.set()
        thread.join()


def processor_seconds_of(sandbox: Sandbox) -> float:
    """Returns the processor time of all real nodes. A restart by CouchDB keeps the process."""
    nodes = [node for node in sandbox.nodes.values() if isinstance(node, RealNode)]
    return sum(processor_seconds(node.pid) for node in nodes if node.pid)


def _create(sandbox: Sandbox, number: int) -> None:
    pod = sandbox.pods[number % len(sandbox.pods)]
    documents = [{"_id": f"d{count}", "n": count} for count in range(5)]
    ask(sandbox, pod, f"/db{number}?q=2", "PUT")
    ask(sandbox, pod, f"/db{number}/_bulk_docs", "POST", {"docs": [*documents, INDEX]})


@contextmanager
def _reading(sandbox: Sandbox, databases: int) -> Iterator[Reads]:
    """Reads documents of random databases through the nodes that stay, about ten in a second."""
    reads, over, chance = Reads(), threading.Event(), random.Random(0)
    servers = ["http://{}:{}".format(*sandbox.address(pod)) for pod in sandbox.pods[:-1]]

    def work(session: requests.Session) -> None:
        while not over.wait(0.1):
            url = f"{chance.choice(servers)}/db{chance.randrange(databases)}/d{chance.randrange(5)}"
            started = time.monotonic()
            try:
                reads.failed += not session.get(url, timeout=MAX_SECONDS).ok
            except requests.RequestException:
                reads.failed += 1
            reads.times.append(1000 * (time.monotonic() - started))

    with requests.Session() as session:
        session.trust_env = False
        session.auth = (sandbox.deployment.user, sandbox.deployment.password)
        thread = threading.Thread(target=work, args=[session])
        thread.start()
        try:
            yield reads
        finally:
            over.set()
            thread.join()
