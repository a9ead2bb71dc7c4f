"""Compares the time and memory of commands with those of another version of couchdiscover."""

import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.benchmarks.clusters import large
from tests.benchmarks.measure import Row, in_turns, row
from tests.support.running.usage import Usage, watch
from tests.support.setups.nodes import ask
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

HERE = Path(__file__).parents[2]

WAITED = re.compile(r"could still run for (\d+) s")
"""The beginning of each wait for old requests."""


def compare(
    other: Path, home: Path | None, runs: int, moved: Sequence[int], many: int
) -> list[Row]:
    """Compares this version with the one in the folder ``other``.

    ``moved`` are numbers of databases, with five documents each, that are moved from one of four
    nodes, and to a fourth node. The other commands see ``many`` databases.
    """
    rows = []
    for databases in moved:
        for command in ("drain", "rebalance"):
            move = partial(_move, home, databases, command)
            rows += _rows(command, databases, _in_turns(move, other, runs))
    if home:
        rows += _rows("rebalance", 1, _in_turns(partial(_move_large, home), other, runs))
    with cluster(home, 3, 0, 3) as sandbox:
        create_empty(sandbox, many)  # before the scale-up, or chance could leave nothing to move
        sandbox.scale(4)
        run(sandbox, "run")
        for command in ("run", "check", "rebalance --dry-run"):
            rows += _rows(command, many, _in_turns(partial(run, sandbox, command), other, runs))
    return rows


def _move(home: Path | None, databases: int, command: str, folder: Path) -> Usage:
    with cluster(home, 4 if command == "drain" else 3, databases, 4) as sandbox:
        return run(sandbox, "drain --replicas=3" if command == "drain" else command, folder)


def _move_large(home: Path, folder: Path) -> Usage:
    """Moves a database with 50,000 documents."""
    with large(50_000, home) as sandbox:
        return run(sandbox, "rebalance", folder)


def _in_turns(work: Callable[[Path], Usage], other: Path, runs: int) -> list[list[Usage]]:
    folders = {"this": HERE, "other": other}
    return [*in_turns({name: partial(work, folders[name]) for name in folders}, runs).values()]


def _rows(command: str, databases: int, results: list[list[Usage]]) -> list[Row]:
    group = f"`{command}`, {databases} databases"
    times = [[usage.cost.seconds for usage in usages] for usages in results]
    sizes = [[usage.memory for usage in usages] for usages in results]
    return [
        row(group, "time, without waits for old requests", times[0], "s", others=times[1],
            against="the other version", at_most=1.0),
        row(group, "peak memory", sizes[0], "MiB", others=sizes[1],
            against="the other version", at_most=1.0),
    ]  # fmt: skip


@contextmanager
def cluster(home: Path | None, nodes: int, databases: int, scaled: int) -> Iterator[Sandbox]:
    """Creates nodes with small databases, and then scales to another number of nodes."""
    with Sandbox(nodes, real=home, password="benchmark") as sandbox:
        run(sandbox, "run")

        def create(number: int) -> None:
            pod = sandbox.pods[number % nodes]
            ask(sandbox, pod, f"/db{number}?q=2", "PUT")
            documents = [{"_id": f"d{count}"} for count in range(5)]
            ask(sandbox, pod, f"/db{number}/_bulk_docs", "POST", {"docs": documents})

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(create, range(databases)))
        if scaled != nodes:
            sandbox.scale(scaled)
            run(sandbox, "run")
        time.sleep(10 if home else 0)  # CouchDB replicates changes between copies 5 s later
        yield sandbox


def create_empty(sandbox: Sandbox, databases: int) -> None:
    """Creates many databases by their shard maps. This takes a fourth of the time."""
    ask(sandbox, sandbox.pods[0], "/first?q=2", "PUT")
    path = "/_node/_local/_dbs"
    first = ask(sandbox, sandbox.pods[0], f"{path}/first")
    content = {key: value for key, value in first.items() if key not in ("_id", "_rev")}
    names = [f"many{number}" for number in range(databases - 1)]
    for at in range(0, len(names), 500):
        documents = [{**content, "_id": name} for name in names[at : at + 500]]
        ask(sandbox, sandbox.pods[0], f"{path}/_bulk_docs", "POST", {"docs": documents})
        if sandbox.is_real:  # CouchDB creates the files
            count = 6 * (at + len(documents))  # two ranges with three copies
            wait_until(partial(_has_files, sandbox, count), 300)


def _has_files(sandbox: Sandbox, count: int) -> bool:
    files = [ask(sandbox, pod, "/_node/_local/_all_dbs") for pod in sandbox.pods]
    return sum(map(len, files)) >= count


def run(sandbox: Sandbox, command: str, folder: Path = HERE) -> Usage:
    """Runs the version in this folder. Returns its cost, without the time for which it has waited
    for old requests. Raises RuntimeError if it fails."""
    is_plan = "--dry-run" in command  # exits with 3, because steps are planned
    with tempfile.TemporaryFile("w+") as log:
        options = [] if is_plan else ["--timeout=30m"]
        program = [sys.executable, "-m", "couchdiscover", *command.split(), *options]
        variables = {**sandbox.environment(), "PYTHONPATH": str(folder)}
        usage = watch(["env", "-C", str(folder), *program], variables, 3 if is_plan else 0, log)
        log.seek(0)
        seconds = usage.cost.seconds - sum(map(float, WAITED.findall(log.read())))
        return replace(usage, cost=replace(usage.cost, seconds=seconds))
