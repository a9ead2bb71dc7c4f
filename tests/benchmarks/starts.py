"""Measures how long pods with new, empty or outdated volumes need to become Ready, on real nodes.

Times are by the wall clock, from the node's first answer. Without another version, this one takes
turns with CouchDB alone, whose time ends when it has brought all documents and, after a lost
volume, built the indexes.
"""

import math
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from couchdiscover_sandbox.real import RealNode
from tests.benchmarks.databases import (
    HERE,
    Result,
    Results,
    Turns,
    log_file,
    longest_silence,
    processor_seconds_of,
    real_cluster,
)
from tests.benchmarks.measure import Row
from tests.support.running.many_databases import measure
from tests.support.setups.indexes import count_missing_rows, wait_until_mapped
from tests.support.setups.refills import (
    VIEWED,
    clone_databases,
    create_viewed,
    find_behind,
    miss_documents,
    using_views,
    writing_to,
)
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

POD = "couchdb-2"

DOCUMENTS = 30
"""The documents in each small database."""

VIEWED_DOCUMENTS = 3000
"""The documents in each database with a view."""

GRACE_SECONDS = 5.0
"""Seconds after the start of ``run`` from which no answer may be wrong."""


@dataclass(frozen=True)
class Start:
    """The seconds until ``run`` has exited, and until CouchDB had brought all documents."""

    seconds: float
    caught_up: float
    silence: float
    left_behind: int
    """The databases that lacked documents at the exit."""
    wrong_views: int = 0
    missing_rows: int = 0
    """The rows that the views of a refilled node lacked at the end."""


@dataclass(frozen=True)
class Outage:
    """What a pod misses: a document in a ``share`` of the databases, and a ``backlog`` of documents
    in one of them. With ``has_writer``, a client writes before, during and after its start."""

    share: float = 0.05
    backlog: int = 0
    has_writer: bool = False

    def __str__(self) -> str:
        backlog = f", one by {self.backlog:,} documents" if self.backlog else ""
        return f"{self.share:.1%} behind{backlog}{', a client writes' if self.has_writer else ''}"


HARD_OUTAGES = (Outage(has_writer=True), Outage(backlog=20_000), Outage(share=0.005))


def refill(turns: Turns, databases: int, home: Path) -> list[Row]:
    """A pod has lost its volume, while a client reads views through the other pods."""
    with real_cluster(3, home) as sandbox:
        names = clone_databases(sandbox, databases, ranges=1, documents=DOCUMENTS)
        create_viewed(sandbox, VIEWED_DOCUMENTS)
        results = _take(turns, partial(_refill, sandbox, dict.fromkeys(names, DOCUMENTS)))
    title = f"`run` in a pod with a lost volume, {databases:,} databases"
    wrong = results.rows(title, "wrong views", lambda start: start.wrong_views, "", limit=0)
    missing = results.rows(title, "missing rows", lambda start: start.missing_rows, "", limit=0)
    return [*_rows(results, title), *wrong, *missing]


def _take(turns: Turns, start: Callable[[Path | None], Result]) -> Results[Result]:
    pairs = [(start(HERE), start(turns.other)) for _ in range(turns.runs)]
    results = Results([own for own, _ in pairs], [other for _, other in pairs])
    return results if turns.other else replace(results, against="CouchDB alone")


def _refill(sandbox: Sandbox, counts: Mapping[str, int], folder: Path | None) -> Start:
    _wait_until_idle(sandbox)
    # As in the chart. Otherwise the client would open the node's indexes before `run` can close it.
    sandbox.starts_closed = folder == HERE
    sandbox.stop(POD)
    sandbox.wipe(POD)
    node = sandbox.nodes[POD]
    assert isinstance(node, RealNode)
    (node.folder / "default.d" / "starts-closed.ini").unlink(missing_ok=True)  # of the last turn
    sandbox.initialize(POD)
    sandbox.start(POD)
    began = time.monotonic()
    with using_views(sandbox, sandbox.pods[:2], writes=False) as clients:
        start = _start(sandbox, counts, folder)
        if folder is None:  # `run` also waits for the indexes
            wait_until_mapped(sandbox, POD, len(VIEWED) * VIEWED_DOCUMENTS)
            start = replace(start, seconds=time.monotonic() - began)
    sandbox.end_initialization(POD)
    wrong = clients.wrong_after(began + GRACE_SECONDS)
    missing = count_missing_rows(sandbox, POD, VIEWED, VIEWED_DOCUMENTS)
    return replace(start, wrong_views=len(wrong), missing_rows=missing)


def catch_up(turns: Turns, databases: int, home: Path, outages: Sequence[Outage]) -> list[Row]:
    """A pod restarts, and has missed documents in some databases."""
    rows = list[Row]()
    with real_cluster(3, home) as sandbox:
        names = clone_databases(sandbox, databases, ranges=2, documents=DOCUMENTS)
        for outage in outages:
            results = _take(turns, partial(_catch_up, sandbox, names, outage))
            title = f"`run` in a restarted pod, {databases:,} databases, {outage}"
            rows += _rows(results, title)
    return rows


def _catch_up(sandbox: Sandbox, names: list[str], outage: Outage, folder: Path | None) -> Start:
    _wait_until_idle(sandbox)
    behind = random.sample(names, math.ceil(outage.share * len(names)))
    sandbox.stop(POD)
    counts = miss_documents(sandbox, behind, outage.backlog)
    _wait_until_idle(sandbox)
    with writing_to(sandbox, sorted({*names} - {*behind}) if outage.has_writer else []):
        sandbox.initialize(POD)  # the pod is not Ready, so its run closes the node
        sandbox.replace(POD)
        return _start(sandbox, counts, folder)


def _start(sandbox: Sandbox, counts: Mapping[str, int], folder: Path | None) -> Start:
    """Runs the version in ``folder``, if any. The pod's copies must get so many documents."""
    began = time.monotonic()
    if folder is None:
        seconds = _catching_up(sandbox, counts) - began
        return Start(seconds, seconds, 0.0, len(find_behind(sandbox, POD, counts)))
    with log_file() as log, _meanwhile(partial(_catching_up, sandbox, counts)) as caught_up:
        measure(sandbox, ["run"], pod=POD, folder=folder, log=log)
        seconds, silence = time.monotonic() - began, longest_silence(log)
        left_behind = len(find_behind(sandbox, POD, counts))
    return Start(seconds, caught_up.result() - began, silence, left_behind)


def _catching_up(sandbox: Sandbox, counts: Mapping[str, int]) -> float:
    """Returns when the last of these databases is complete on the pod. To add little load, it asks
    only for the last ones, and the largest: CouchDB pushes in the order of the names."""
    for name in [*sorted(counts, reverse=True)[:20], max(counts, key=counts.__getitem__)]:
        while find_behind(sandbox, POD, {name: counts[name]}):
            time.sleep(1)
    return time.monotonic()


@contextmanager
def _meanwhile(work: Callable[[], float]) -> Iterator[Future[float]]:
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(work)


def _wait_until_idle(sandbox: Sandbox) -> None:
    """Waits for the replications of the turn before. CouchDB starts them up to 10 s late."""

    def is_idle() -> bool:
        before = processor_seconds_of(sandbox)
        time.sleep(10)
        return processor_seconds_of(sandbox) - before < 2

    wait_until(is_idle, 900)


def _rows(results: Results[Start], title: str) -> list[Row]:
    compare = partial(results.rows, title)
    return [
        *compare("time until exit code 0", lambda start: start.seconds, "s"),
        *compare("time until CouchDB has caught up", lambda start: start.caught_up, "s"),
        *compare("databases behind at the exit", lambda start: start.left_behind, "", limit=0),
        *compare("longest silence of the log", lambda start: start.silence, "s", limit=15),
    ]
