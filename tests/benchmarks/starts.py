"""Measures how long a pod with an outdated volume needs to become Ready, on real nodes.

Times are by the wall clock, from the node's first answer. ``run`` takes turns with CouchDB alone,
whose time ends when it has brought all documents.
"""

import math
import random
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.benchmarks.databases import (
    Results,
    log_file,
    longest_silence,
    processor_seconds_of,
    real_cluster,
)
from tests.benchmarks.measure import Row
from tests.support.running.many_databases import measure
from tests.support.setups.refills import clone_databases, find_behind, miss_documents
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

POD = "couchdb-2"

DOCUMENTS = 30
"""The documents in each small database."""

BEHIND = 0.05
"""The share of the databases in which the pod misses a document."""


@dataclass(frozen=True)
class Start:
    """The seconds until ``run`` has exited, and until CouchDB had brought all documents."""

    seconds: float
    caught_up: float
    silence: float
    left_behind: int
    """The databases that lacked documents at the exit."""


def catch_up(runs: int, databases: int, home: Path) -> list[Row]:
    """A pod restarts, and has missed documents in some databases."""
    with real_cluster(3, home) as sandbox:
        names = clone_databases(sandbox, databases, ranges=2, documents=DOCUMENTS)
        restart = partial(_restart, sandbox, names)
        pairs = [(restart(is_alone=False), restart(is_alone=True)) for _ in range(runs)]
    results = Results([own for own, _ in pairs], [other for _, other in pairs])
    title = f"`run` in a restarted pod, {databases:,} databases, {BEHIND:.1%} behind"
    compare = partial(results.rows, title)
    return [
        *compare("time until exit code 0", lambda start: start.seconds, "s"),
        *compare("time until CouchDB has caught up", lambda start: start.caught_up, "s"),
        *compare("databases behind at the exit", lambda start: start.left_behind, "", limit=0),
        *compare("longest silence of the log", lambda start: start.silence, "s", limit=15),
    ]


def _restart(sandbox: Sandbox, names: list[str], *, is_alone: bool) -> Start:
    """Restarts the pod with ``run``, or leaves it to CouchDB alone."""
    _wait_until_idle(sandbox)
    behind = random.sample(names, math.ceil(BEHIND * len(names)))
    sandbox.stop(POD)
    counts = miss_documents(sandbox, behind)
    _wait_until_idle(sandbox)
    sandbox.initialize(POD)  # the pod is not Ready, so its run closes the node
    sandbox.replace(POD)
    began = time.monotonic()
    if is_alone:
        seconds = _catching_up(sandbox, counts) - began
        return Start(seconds, seconds, 0.0, len(find_behind(sandbox, POD, counts)))
    with log_file() as log, _meanwhile(partial(_catching_up, sandbox, counts)) as caught_up:
        measure(sandbox, ["run"], pod=POD, log=log)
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
