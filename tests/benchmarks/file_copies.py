"""Measures how long a fourth node needs until its new copies are filled and indexed.

That is the first phase of a move. The later phases mostly wait, so only the part ``purges`` runs
them. The data takes minutes to write, so it is built once, and each run starts from that state.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import yaml

from couchdiscover_sandbox.real import RealNode
from tests.benchmarks.charts import new_namespace, require_cluster
from tests.benchmarks.databases import real_cluster
from tests.benchmarks.measure import COUCHDISCOVER, Row, row
from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.helm import CLUSTER_CHART, ClusterRelease, render
from tests.support.running.many_databases import HERE, measure
from tests.support.setups import large_database
from tests.support.setups.large_database import (
    LONGEST_WAIT,
    MANGO_INDEX,
    SAVE_SECONDS,
    VIEW,
    Ask,
    seeded_pods,
    wait_until_calm,
)
from tests.support.setups.nodes import ask
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

DATABASE = "big"
MAPS = "/_node/_local/_dbs"

BEGIN, END = "Phase 1 of", "Phase 2 of"
"""The lines of the log between which we measure."""

TIME = "until the new copies are filled and indexed"
PLAIN, MANUAL = "without the option", "the manual, with `cp`"
NO_PURGES = "without purges"


@dataclass(frozen=True)
class Data:
    """A database with four ranges, and ``size`` documents of 1 kB."""

    size: int
    designs: Sequence[Any] = ()
    has_purges: bool = False

    @property
    def title(self) -> str:
        return f"{self.size} documents, {len(self.designs)} indexes" + ", purges" * self.has_purges

    def create(self, ask: Ask, pods: Sequence[str]) -> None:
        """Writes and indexes the database, and waits until the nodes are idle."""
        began = time.monotonic()
        ask(pods[0], f"/{DATABASE}?q=4", "PUT")
        documents = map(large_database.document, range(self.size))
        large_database.store(ask, pods[0], DATABASE, documents, 4000)
        if self.has_purges:  # enough for each range to get one
            missing = {f"gone-{number}": [f"1-{'0' * 32}"] for number in range(20)}
            ask(pods[0], f"/{DATABASE}/_purge", "POST", missing)
        large_database.build_indexes(ask, pods[0], DATABASE, self.designs)
        wait_until_calm(ask, pods)
        sys.stderr.write(f"  created {self.title}: {time.monotonic() - began:.0f} s\n")


@dataclass(frozen=True)
class Fill:
    """What the first phase has cost."""

    seconds: float
    couchdb_seconds: float = 0
    """The processor time of all nodes, with their JavaScript servers."""
    memory: float = 0
    """The peak memory of couchdiscover, in MiB."""
    seeds: int = 0
    """How many files couchdiscover has copied."""


Move = Callable[[Sandbox], Fill]


def _in_turns(cases: Mapping[str, Callable[[], Fill]], runs: int) -> dict[str, list[Fill]]:
    """Counts every turn, and prints each result at once, because a turn can take minutes."""
    results: dict[str, list[Fill]] = {name: [] for name in cases}
    for _ in range(runs):
        for name, case in cases.items():
            results[name].append(fill := case())
            sys.stderr.write(f"  {name}: {fill}\n")
    return results


def _rows(
    group: str,
    what: str,
    results: Mapping[str, Sequence[Fill]],
    value: Callable[[Fill], float],
    goals: Mapping[str, float],
) -> list[Row]:
    """Compares the seconds of the first case with those of each other case. ``goals`` are the
    highest ratios, by the other case's name."""
    (_, own), *rivals = ((name, [*map(value, fills)]) for name, fills in results.items())
    rows = []
    for name, others in rivals:
        rows += [
            row(group, what, own, "s", against=name, others=others, at_most=goals.get(name)),
            row(group, f"{what}: {name}", others, "s"),
        ]
    return rows or [row(group, what, own, "s")]


# --- real nodes -------------------------------------------------------------------------------


@dataclass(frozen=True)
class Nodes:
    """Measures on real nodes, where a local process stands in for ``pods/exec``."""

    runs: int
    home: Path

    def documents(self, size: int) -> list[Row]:
        """Compares ``--copy-files`` with a move without it, and with CouchDB's manual."""
        data, seeding = Data(size, [VIEW, MANGO_INDEX]), "`--copy-files`"
        cases: dict[str, tuple[Data, Move]] = {
            seeding: (data, partial(_rebalance, True)),
            PLAIN: (data, partial(_rebalance, False)),
            MANUAL: (data, _follow_manual),
        }
        results = self._measure(cases)
        group, goals = f"{seeding}, {data.title}", {PLAIN: 0.1}
        return [
            *_rows(group, TIME, results, lambda fill: fill.seconds, goals),
            *_rows(group, "CouchDB's processor time", results, lambda f: f.couchdb_seconds, goals),
            row(
                group, "peak memory", [fill.memory for fill in results[seeding]], "MiB", at_most=80
            ),
        ]

    def purges(self, size: int) -> list[Row]:
        """Shows what it costs that a range forgets its purges before it moves."""
        data = Data(size, has_purges=True)
        cases: dict[str, tuple[Data, Move]] = {
            "with purges": (data, _whole_rebalance),
            NO_PURGES: (Data(size), _whole_rebalance),
        }
        results = self._measure(cases)
        return _rows(data.title, "a rebalance", results, lambda f: f.seconds, {NO_PURGES: 2})

    def _measure(self, cases: Mapping[str, tuple[Data, Move]]) -> dict[str, list[Fill]]:
        with tempfile.TemporaryDirectory() as temporary:
            starts = dict[str, Callable[[], Fill]]()
            for name, (data, move) in cases.items():
                folder = data.title.replace(",", "").replace(" ", "-")
                volumes = Path(temporary) / folder
                if not volumes.exists():
                    self._build(data, volumes)
                starts[name] = partial(self._on_copies, volumes, move)
            return _in_turns(starts, self.runs)

    def _build(self, data: Data, volumes: Path) -> None:
        """Saves the volumes of three nodes with the data, and of a fourth one that has joined."""
        with real_cluster(3, self.home) as sandbox:
            data.create(partial(ask, sandbox), sandbox.pods)
            sandbox.scale(4)
            measure(sandbox, ["run"])
            for pod in sandbox.pods:
                sandbox.stop(pod)
            for pod, node in _real_nodes(sandbox).items():
                shutil.copytree(node.data, volumes / pod)

    def _on_copies(self, volumes: Path, move: Move) -> Fill:
        by_pod = {path.name: path for path in volumes.iterdir()}
        with real_cluster(4, self.home, volumes=by_pod) as sandbox:
            os.sync()  # or the move would wait for the disk to take the copied volumes
            wait_until_calm(partial(ask, sandbox), sandbox.pods)
            return move(sandbox)


def _real_nodes(sandbox: Sandbox) -> dict[str, RealNode]:
    return {pod: node for pod, node in sandbox.nodes.items() if isinstance(node, RealNode)}


def _couchdb_seconds(sandbox: Sandbox) -> float:
    """Returns the processor time of the nodes and all their descendants, also the ended ones."""
    fields = {}  # see proc_pid_stat(5)
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields[int(path.parent.name)] = path.read_text().rpartition(")")[2].split()
    ticks, generation = 0, {node.pid for node in _real_nodes(sandbox).values() if node.pid}
    while generation:
        ticks += sum(int(number) for pid in generation for number in fields[pid][11:15])
        generation = {pid for pid in fields if int(fields[pid][1]) in generation}
    return ticks / os.sysconf("SC_CLK_TCK")


@contextmanager
def _running(sandbox: Sandbox, *words: str) -> Iterator["subprocess.Popen[str]"]:
    variables = {**os.environ, **sandbox.environment(), "PYTHONPATH": str(HERE)}
    streams: Any = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*COUCHDISCOVER, *words], cwd=HERE, env=variables, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def _rebalance(seeds: bool, sandbox: Sandbox) -> Fill:
    """Raises RuntimeError if the move fails, or seeds unlike expected."""
    options = ["--copy-files"] if seeds else []
    log, readings = "", list[tuple[float, float]]()
    with _running(sandbox, "rebalance", "--timeout=30m", *options) as process:
        for line in process.stderr or ():
            log += line
            if (END if readings else BEGIN) in line:
                readings.append((time.monotonic(), _couchdb_seconds(sandbox)))
            if len(readings) == 2:
                break
        else:
            raise RuntimeError(f"The move has ended before its second phase:\n{log}")
        status = Path(f"/proc/{process.pid}/status").read_text()
    (began, used_before), (ended, used) = readings
    memory = int(status.partition("VmHWM:")[2].split()[0]) / 1024
    return Fill(ended - began, used - used_before, memory, _count_seeds(log, seeds))


def _whole_rebalance(sandbox: Sandbox) -> Fill:
    began = time.monotonic()
    with _running(sandbox, "rebalance", "--timeout=30m") as process:
        log = process.communicate()[1]
    if process.returncode:
        raise RuntimeError(f"The move has failed:\n{log}")
    return Fill(time.monotonic() - began)


def _count_seeds(log: str, expected: bool) -> int:
    """Raises RuntimeError if the move has not taken the way that we mean to measure."""
    count = len(seeded_pods(log, DATABASE))
    if bool(count) != expected or "Cannot copy" in log:
        raise RuntimeError(f"The move has seeded {count} files:\n{log}")
    return count


def _follow_manual(sandbox: Sandbox) -> Fill:
    """Moves three copies as "Moving a shard" in CouchDB's manual does, which is not safe."""
    *old_pods, new_pod = sandbox.pods
    nodes, request = _real_nodes(sandbox), partial(ask, sandbox, old_pods[0])
    target, path = nodes[new_pod], f"{MAPS}/{DATABASE}"
    shard_map = request(path)
    sources = dict(zip(sorted(shard_map["by_range"]), old_pods, strict=False))
    began, used_before = time.monotonic(), _couchdb_seconds(sandbox)
    for range_, pod in sources.items():
        file = f"shards/{range_}/{DATABASE}{bytes(shard_map['shard_suffix']).decode()}"
        for name in (f".{file}_design", f"{file}.couch"):
            (target.data / name).parent.mkdir(parents=True, exist_ok=True)
            subprocess.run(["cp", "-r", nodes[pod].data / name, target.data / name], check=True)
    subprocess.run(["sync", "-f", target.data], check=True)

    def has_map(pod: str) -> bool:
        return bool(ask(sandbox, pod, path)["_rev"] == shard_map["_rev"])

    def save_map() -> None:
        shard_map["by_node"] = {
            node.name: [key for key, names in shard_map["by_range"].items() if node.name in names]
            for node in nodes.values()
        }
        shard_map["_rev"] = request(path, "PUT", shard_map)["rev"]
        wait_until(lambda: all(map(has_map, sandbox.pods)))

    maintenance = "/_node/_local/_config/couchdb/maintenance_mode"
    ask(sandbox, new_pod, maintenance, "PUT", "true")
    for range_ in sources:
        shard_map["by_range"][range_].append(target.name)
    save_map()
    request(f"/{DATABASE}/_sync_shards", "POST", {})
    time.sleep(1)  # so that the replications have begun
    wait_until_calm(partial(ask, sandbox), sandbox.pods)
    ask(sandbox, new_pod, maintenance, "PUT", "false")
    for range_, pod in sources.items():
        shard_map["by_range"][range_].remove(nodes[pod].name)
    save_map()
    return Fill(time.monotonic() - began, _couchdb_seconds(sandbox) - used_before)


# --- the real cluster -------------------------------------------------------------------------

HOOK = "Job/db-couchdiscover-after"
PODS = [f"db-couchdb-{ordinal}" for ordinal in range(4)]


def through_chart(runs: int, size: int) -> list[Row]:
    """Compares the chart's join hook with and without ``copyFiles``, on the cluster in KUBECONFIG.

    We start the hook's Job ourselves, because Helm would wait for the end of the move.
    """
    require_cluster()
    data, off = Data(size, [VIEW]), "`copyFiles: false`"
    with new_namespace() as namespace:
        images = os.environ["E2E_IMAGE"], os.environ["E2E_COUCHDB_IMAGE"]
        release = ClusterRelease(namespace.name, *images)
        installation = release.installation("couchdiscover.copyFiles=true", "--timeout=10m")
        release.succeed(*installation)
        data.create(namespace.ask_with_curl, PODS[:3])
        release.succeed(*installation, "--set=replicas=4", "--no-hooks")
        maps = _read_maps(namespace.ask, PODS[0])

        def run(copies_files: bool) -> Fill:
            _undo_moves(namespace.ask, PODS, maps)
            values = [*release.values, f"couchdiscover.copyFiles={str(copies_files).lower()}"]
            job = render(CLUSTER_CHART, *values, "replicas=4", namespace=namespace.name)[HOOK]
            return _run_hook(namespace, job, seeds=copies_files)

        cases = {"`copyFiles: true`": partial(run, True), off: partial(run, False)}
        results = _in_turns(cases, runs)
    return _rows(f"the join hook, {data.title}", TIME, results, lambda f: f.seconds, {off: 0.2})


def _run_hook(namespace: Namespace, job: Any, *, seeds: bool) -> Fill:
    """Runs a Job until its second phase. Raises RuntimeError if it ends before."""
    namespace.kubectl("delete", HOOK, "--ignore-not-found")  # Helm keeps the last one
    namespace.kubectl("create", "--filename=-", text=yaml.safe_dump(job))
    log = ""
    while END not in log:
        if namespace.get(HOOK)["status"].keys() & {"failed", "succeeded"}:
            raise RuntimeError(f"The hook has ended too early:\n{namespace.describe()}")
        time.sleep(4)  # kubectl competes with CouchDB for the processors
        with suppress(AssertionError):  # the container has not started yet
            log = namespace.kubectl("logs", HOOK, "--timestamps")
    namespace.kubectl("delete", HOOK, "--cascade=foreground")
    began, ended = (
        next(datetime.fromisoformat(line.split()[0]) for line in log.splitlines() if mark in line)
        for mark in (BEGIN, END)
    )
    return Fill((ended - began).total_seconds(), seeds=_count_seeds(log, seeds))


def _read_maps(ask: Ask, pod: str) -> dict[str, Any]:
    return {
        row["id"]: row["doc"] for row in ask(pod, f"{MAPS}/_all_docs?include_docs=true")["rows"]
    }


def _undo_moves(ask: Ask, pods: Sequence[str], maps: Mapping[str, Any]) -> None:
    """Restores the shard maps, and empties the last pod, which is minutes faster than a drain.

    This loses nothing only because no client writes, and no source has left its map yet.
    """
    for name, present in _read_maps(ask, pods[0]).items():
        if present != maps[name]:
            restored = {**maps[name], "_rev": present["_rev"]}
            assert ask(pods[0], f"{MAPS}/{name}", "PUT", restored)["ok"]
    wanted = _read_maps(ask, pods[0])
    wait_until(lambda: all(_read_maps(ask, pod) == wanted for pod in pods), LONGEST_WAIT, pause=1)
    time.sleep(SAVE_SECONDS)  # a replication that is still due would create its target again
    wait_until_calm(ask, pods)
    for file in ask(pods[-1], "/_node/_local/_all_dbs"):
        if file.startswith("shards/"):
            assert ask(pods[-1], f"/_node/_local/{quote(file, safe='')}", "DELETE")["ok"]
