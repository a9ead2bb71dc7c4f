"""Measures the refill of a lost volume on real nodes, until its indexes are built.

As in a pod, ``run`` starts together with CouchDB. Times are by the wall clock, from the node's
first answer. It takes turns with CouchDB alone, whose time ends when it has mapped every document
for every index. After each turn, we count the refilled node's rows.
"""

import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from tests.benchmarks.databases import ALONE, Results, real_cluster
from tests.benchmarks.measure import Row
from tests.support.running.many_databases import measure
from tests.support.setups.indexes import count_missing_rows, numbered_view, wait_until_mapped
from tests.support.setups.large_database import (
    MANGO_INDEX,
    SAVE_SECONDS,
    VIEW,
    document,
    store,
    wait_until_calm,
)
from tests.support.setups.nodes import ask, put
from tests.support.setups.sandbox import Sandbox

FIRST, POD = "couchdb-0", "couchdb-2"


@dataclass(frozen=True)
class Data:
    """Equal databases, each with so many ranges, documents of 1 kB, and these design documents."""

    databases: int
    ranges: int
    documents: int
    designs: Sequence[Any]

    @property
    def names(self) -> list[str]:
        return [f"db{number:05}" for number in range(self.databases)]

    @property
    def rows(self) -> int:
        """The rows of all indexes on one node."""
        return self.databases * self.documents * len(self.designs)

    def create(self, sandbox: Sandbox) -> None:
        """Writes the databases, and waits until all nodes have indexed them."""
        for name in self.names:
            put(sandbox, FIRST, f"/{name}?q={self.ranges}")
            store(partial(ask, sandbox), FIRST, name, map(document, range(self.documents)))
            store(partial(ask, sandbox), FIRST, name, self.designs)
        for name in self.names:  # a query spares us the indexer's pauses
            for design in self.designs:
                ask(sandbox, FIRST, f"/{name}/{design['_id']}/_view/{min(design['views'])}?limit=0")
        for pod in sandbox.pods:
            wait_until_mapped(sandbox, pod, self.rows)


@dataclass(frozen=True)
class Refill:
    """The seconds until the indexes are built, and the rows that they nevertheless lack."""

    seconds: float
    missing_rows: int


def one_large(runs: int, documents: int, home: Path) -> list[Row]:
    """One database with a view and a Mango index."""
    data = Data(1, 4, documents, [VIEW, MANGO_INDEX])
    return _compare(runs, home, data, f"{documents:,} documents, a view and a Mango index")


def many_designs(runs: int, designs: int, home: Path) -> list[Row]:
    """One database with more indexes than CouchDB's indexer builds at once."""
    data = Data(1, 4, 4000, [*map(numbered_view, range(designs))])
    return _compare(runs, home, data, f"4,000 documents, {designs} design documents")


def many_databases(runs: int, databases: int, home: Path) -> list[Row]:
    """Many small databases with one range and one view."""
    data = Data(databases, 1, 30, [numbered_view(0)])
    return _compare(runs, home, data, f"{databases:,} small databases with a view each")


def _compare(runs: int, home: Path, data: Data, title: str) -> list[Row]:
    with real_cluster(3, home) as sandbox:
        data.create(sandbox)
        refill = partial(_refill, sandbox, data)
        pairs = [(refill(is_alone=False), refill(is_alone=True)) for _ in range(runs)]
    results = Results([own for own, _ in pairs], [other for _, other in pairs])
    compare = partial(results.rows, f"`run` in a pod with a lost volume, {title}")
    return [
        *compare("time until the indexes are built", lambda refill: refill.seconds, "s"),
        *compare("missing rows", lambda refill: refill.missing_rows, "", limit=0),
    ]


def _refill(sandbox: Sandbox, data: Data, *, is_alone: bool) -> Refill:
    """Refills the pod with ``run``, or leaves that to CouchDB alone."""
    time.sleep(SAVE_SECONDS)
    wait_until_calm(partial(ask, sandbox), sandbox.pods)
    sandbox.stop(POD)
    with ThreadPoolExecutor(1) as thread:
        running = None if is_alone else thread.submit(measure, sandbox, ["run"], pod=POD)
        sandbox.replace(POD, data=False)
        began = time.monotonic()
        if running:
            running.result()
        else:
            wait_until_mapped(sandbox, POD, data.rows)
    seconds = time.monotonic() - began
    refill = Refill(seconds, count_missing_rows(sandbox, POD, data.names, data.documents))
    sys.stderr.write(f"  {ALONE if is_alone else 'run'}: {refill}\n")
    return refill
