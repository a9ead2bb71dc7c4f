"""Measures how long pods with new, empty or outdated volumes need to become Ready, on real nodes.

Times are by the wall clock, from the node's first answer. Without another version, this one takes
turns with CouchDB alone, whose time ends when it has brought all documents.
"""

import random
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from hashlib import pbkdf2_hmac
from pathlib import Path
from typing import IO

import requests

from couchdiscover.couch.reader import CATCH_UP_RECORD
from couchdiscover.couch.sessions import expiring_session
from couchdiscover_sandbox.couchdb.config import Sections
from tests.benchmarks.databases import (
    HERE,
    Results,
    Turns,
    log_file,
    longest_silence,
    processor_seconds_of,
    real_cluster,
)
from tests.benchmarks.measure import Row
from tests.support.running.many_databases import measure
from tests.support.running.usage import Cost
from tests.support.setups.nodes import ask, put
from tests.support.setups.refills import (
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


@dataclass(frozen=True)
class Forming:
    """The seconds until the last pod's ``run`` has exited, and the nodes' slow password hashes."""

    seconds: float
    hashes: int


def together(turns: Turns, home: Path) -> list[Row]:
    """Three new pods form a cluster, with CouchDB's default number of iterations."""
    results = turns.take(partial(_form, home))
    compare = partial(results.rows, "all pods form a cluster, default iterations")
    return [
        *compare("time until the last exit", lambda forming: forming.seconds, "s"),
        *compare("CouchDB's hashes since its start", lambda forming: forming.hashes, ""),
    ]


def _form(home: Path, folder: Path) -> Forming:
    with Sandbox(3, real=home, password="benchmark") as sandbox, ThreadPoolExecutor(3) as pool:
        began = time.monotonic()
        list(pool.map(lambda pod: measure(sandbox, ["run"], pod=pod, folder=folder), sandbox.pods))
        seconds = time.monotonic() - began
        config = ask(sandbox, "couchdb-0", "/_node/_local/_config")  # it remembers the password
        return Forming(seconds, _count_hashes(sandbox, config))


def _count_hashes(sandbox: Sandbox, config: Sections) -> int:
    """Returns the slow hashes that all nodes have computed since their start (0 before 3.4).

    A login would add to the count, so we query couchdb-0 with a session signed with its ``config``.
    """
    session = expiring_session(config, sandbox.deployment.user, time.time(), 60)
    hashes = 0
    for node in sandbox.nodes.values():
        answer = _get(
            sandbox, "couchdb-0", f"/_node/{node.name}/_stats/couchdb?flush=true", session
        )
        answer.raise_for_status()
        hashes += answer.json().get("password_hashing_slow", {}).get("value", 0)
    return hashes


def _get(sandbox: Sandbox, pod: str, path: str, session: str = "") -> requests.Response:
    """Sends a request without the password, so that the node neither hashes nor caches it."""
    host, port = sandbox.address(pod)
    headers = {"Cookie": f"AuthSession={session}"}
    return requests.get(f"http://{host}:{port}{path}", headers=headers, proxies={"no_proxy": host})


def restart(turns: Turns, home: Path) -> list[Row]:
    """A pod restarts, and has missed nothing. Unlike in the other parts, password hashes have
    CouchDB's default number of iterations."""
    with Sandbox(3, real=home, password="benchmark") as sandbox:
        measure(sandbox, ["run"])
        _restart(sandbox, HERE)  # uncounted: a peer hashes the password only for its first login
        results = turns.take(partial(_restart, sandbox))
    compare = partial(results.rows, "`run` in a restarted pod, default iterations")
    return [
        *compare("time until exit code 0", lambda cost: cost.seconds, "s"),
        *compare("processor time", lambda cost: cost.cpu, "s"),
    ]


def _restart(sandbox: Sandbox, folder: Path) -> Cost:
    sandbox.replace(POD)
    return measure(sandbox, ["run"], pod=POD, folder=folder).cost


@dataclass(frozen=True)
class LostVolume:
    """What it costs to take the empty copies of a lost volume out of service and refill them."""

    until_maintenance: float
    """Seconds from the start of ``run`` until the node was in maintenance mode."""
    hashes: int
    """The slow password hashes that all nodes computed."""
    cpu: float
    """Processor seconds of ``run`` and the nodes, until ``run`` exited."""


def lost_volume(turns: Turns, databases: int, home: Path) -> list[Row]:
    """Measures for how long a pod with a lost volume serves empty copies after ``run`` has started.

    Most of this time is spent on password hashes, so they have CouchDB's default iterations.
    """
    with Sandbox(3, real=home, password="benchmark") as sandbox:
        measure(sandbox, ["run"])
        for number in range(databases):
            ask(sandbox, "couchdb-0", f"/db{number}", "PUT")
            ask(sandbox, "couchdb-0", f"/db{number}/_bulk_docs", "POST", {"docs": [{}] * DOCUMENTS})
        results = turns.take(partial(_lose_volume, sandbox))
    compare = partial(results.rows, "`run` in a pod with a lost volume, default iterations")
    return [
        *compare(
            "time until the maintenance mode begins", lambda lost: lost.until_maintenance, "s"
        ),
        *compare("CouchDB's hashes", lambda lost: lost.hashes, ""),
        *compare("processor time of `run` and the nodes", lambda lost: lost.cpu, "s"),
    ]


def _lose_volume(sandbox: Sandbox, folder: Path) -> LostVolume:
    config = _replace_the_salt(sandbox)
    sandbox.replace(POD, data=False)
    # The empty copies start to do harm once the node has rejoined and knows the databases.
    wait_until(lambda: _get(sandbox, POD, "/db0").status_code != 404, 120)
    hashes = _count_hashes(sandbox, config)
    cpu, began = processor_seconds_of(sandbox), time.monotonic()
    with log_file() as log, _meanwhile(partial(_maintenance_begins, log)) as begins:
        cost = measure(sandbox, ["run"], pod=POD, folder=folder, log=log).cost
    cpu = processor_seconds_of(sandbox) - cpu + cost.cpu
    hashes = _count_hashes(sandbox, config) - hashes
    return LostVolume(begins.result() - began, hashes, cpu)


def _replace_the_salt(sandbox: Sandbox) -> Sections:
    """Gives all nodes a new hash of the same password, and returns the resulting configuration.

    This empties their cache of verified passwords, as ten minutes without a login would.
    """
    config: Sections = ask(sandbox, "couchdb-0", "/_node/_local/_config")
    user, salt = sandbox.deployment.user, secrets.token_hex(16)
    scheme, _, rest = config["admins"][user].rpartition("-")
    algorithm, rounds = scheme.partition(":")[2] or "sha1", int(rest.split(",")[2])
    key = pbkdf2_hmac(algorithm, sandbox.deployment.password.encode(), salt.encode(), rounds)
    config["admins"][user] = f"{scheme}-{key.hex()},{salt},{rounds}"
    for pod in sandbox.pods:
        put(sandbox, pod, f"/_node/_local/_config/admins/{user}", config["admins"][user])
    return config


def _maintenance_begins(log: IO[str]) -> float:
    """Returns when ``run`` logs that step. The log's own timestamps have only whole seconds."""
    wait_until(lambda: "Started the maintenance mode" in Path(log.name).read_text(), 120)
    return time.monotonic()


def refill(turns: Turns, databases: int, home: Path) -> list[Row]:
    """A pod has lost its volume, while a client reads views through the other pods."""
    with real_cluster(3, home) as sandbox:
        names = clone_databases(sandbox, databases, ranges=1, documents=DOCUMENTS)
        create_viewed(sandbox, 3000)
        results = _take(turns, partial(_refill, sandbox, dict.fromkeys(names, DOCUMENTS)))
    title = f"`run` in a pod with a lost volume, {databases:,} databases"
    wrong = results.rows(title, "wrong views", lambda start: start.wrong_views, "", limit=0)
    return [*_rows(results, title), *wrong]


def _take(turns: Turns, start: Callable[[Path | None], Start]) -> Results[Start]:
    pairs = [(start(HERE), start(turns.other)) for _ in range(turns.runs)]
    results = Results([own for own, _ in pairs], [other for _, other in pairs])
    return results if turns.other else replace(results, against="CouchDB alone")


def _refill(sandbox: Sandbox, counts: Mapping[str, int], folder: Path | None) -> Start:
    _wait_until_idle(sandbox)
    sandbox.replace(POD, data=False)
    began = time.monotonic()
    with using_views(sandbox, sandbox.pods[:2], writes=False) as clients:
        start = _start(sandbox, counts, folder)
    wrong = clients.wrong_after(began + GRACE_SECONDS)
    return replace(start, wrong_views=len(wrong))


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
    behind = random.sample(names, round(outage.share * len(names)))
    if outage.share < Outage().share:  # a sample would often find none, so an earlier run has
        put(sandbox, POD, f"/_node/_local/_dbs/{CATCH_UP_RECORD}", {"databases": behind[:1]})
    sandbox.stop(POD)
    counts = miss_documents(sandbox, behind, outage.backlog)
    _wait_until_idle(sandbox)
    with writing_to(sandbox, sorted({*names} - {*behind}) if outage.has_writer else []):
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
