"""Helpers for testing on real nodes what clients see while a starting pod catches up.

A node that has lost its volume, or has missed writes, serves incomplete copies until internal
replication has *refilled* them. These helpers create enough databases for that to take a while, and
run clients that record failed requests and views that lack acknowledged documents.
"""

import math
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from urllib.parse import quote

import requests

from couchdiscover_sandbox.real import RealNode
from tests.support.setups.documents import of_copies, paths_by_pod
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import repeating, wait_until

VIEWED = ("app", "orders", "zones")
"""Databases with a view. CouchDB refills in name order, so it reaches them at different times."""

COUNTING = {"views": {"all": {"map": "function (doc) { emit(doc._id) }", "reduce": "_count"}}}

CLIENT_PAUSE = 0.2
"""Seconds between two requests of a client."""


def clone_databases(sandbox: Sandbox, number: int, *, ranges: int, documents: int) -> list[str]:
    """Creates ``number`` identical databases on three real nodes, and returns their names.

    Creating each through HTTP would take very long, so this creates the database ``model``, and
    duplicates its shard map and its files, including their replication checkpoints.
    """
    first, names = sandbox.pods[0], [f"db{index:05}" for index in range(number)]
    put(sandbox, first, f"/model?q={ranges}")
    content = [{"_id": f"d{index}", "text": "x" * 300} for index in range(documents)]
    ask(sandbox, first, "/model/_bulk_docs?w=3", "POST", {"docs": content})
    ask(sandbox, first, "/model/_sync_shards", "POST")
    wait_until(lambda: all(map(_has_checkpoints, of_copies(sandbox, "model", "_local_docs"))))
    for node in sandbox.nodes.values():
        assert isinstance(node, RealNode)
        for file in node.data.glob("shards/*/model.*.couch"):
            data = file.read_bytes()
            for name in names:
                file.with_name(file.name.replace("model", name)).write_bytes(data)
    model = ask(sandbox, first, "/_node/_local/_dbs/model")
    del model["_rev"]
    maps = [model | {"_id": name} for name in names]
    ask(sandbox, first, "/_node/_local/_dbs/_bulk_docs", "POST", {"docs": maps})
    wait_until(lambda: len({count_maps(sandbox, pod) for pod in sandbox.pods}) == 1)
    return names


def _has_checkpoints(local_documents: object) -> bool:
    """Whether a copy has all four checkpoints: from and to each of the two other copies."""
    return str(local_documents).count("'id': '_local/shard-sync-") >= 4


def count_maps(sandbox: Sandbox, pod: str) -> int:
    """Returns the number of shard maps that a pod's node has."""
    return int(ask(sandbox, pod, "/_node/_local/_dbs")["doc_count"])


def miss_documents(sandbox: Sandbox, names: Sequence[str], backlog: int = 0) -> dict[str, int]:
    """Writes one document to each database, and about ``backlog`` more to the first database.

    Returns the resulting number of documents in each database.
    """
    first = sandbox.pods[0]
    for _ in range(0, backlog, 1000):
        ask(sandbox, first, f"/{names[0]}/_bulk_docs", "POST", {"docs": [{}] * 1000})
    for name in names:
        ask(sandbox, first, f"/{name}", "POST", {})
    return {name: ask(sandbox, first, f"/{name}")["doc_count"] for name in names}


def find_behind(sandbox: Sandbox, pod: str, counts: Mapping[str, int]) -> list[str]:
    """Returns the cloned databases of which a pod stores fewer documents than ``counts`` says.

    It first checks the databases that CouchDB completes last.
    """
    paths = [path for holder, path in paths_by_pod(sandbox, "model") if holder == pod]

    def count_documents(name: str) -> int:
        answers = (send_request(sandbox, pod, path.replace("model", quote(name))) for path in paths)
        return sum(answer.json().get("doc_count", 0) for answer in answers)

    names = sorted(counts, key=lambda name: (counts[name] // 1000, name), reverse=True)
    return [name for name in names if count_documents(name) < counts[name]]


@contextmanager
def writing_to(sandbox: Sandbox, names: Sequence[str]) -> Iterator[None]:
    """Keeps writing to random ones of these databases. Every other write is for the last one.

    Fails if no write has succeeded, because the caller would then have tested an idle cluster.
    Single failures are normal while a pod is replaced.
    """
    written, numbers = list[str](), count()

    def write() -> None:
        name = names[-1] if next(numbers) % 2 else random.choice(names)
        with suppress(requests.RequestException, AssertionError):
            ask(sandbox, sandbox.pods[0], f"/{name}", "POST", {})
            written.append(name)

    with repeating({write: CLIENT_PAUSE} if names else {}):
        yield
    assert written or not names, "no write has succeeded"


def create_viewed(sandbox: Sandbox, documents: int) -> None:
    """Creates the ``VIEWED`` databases, and builds their indexes."""
    first = sandbox.pods[0]
    for name in VIEWED:
        put(sandbox, first, f"/{name}")
        content = [{"_id": f"d{index}"} for index in range(documents)]
        ask(sandbox, first, f"/{name}/_bulk_docs?w=3", "POST", {"docs": content})
        put(sandbox, first, f"/{name}/_design/app?w=3", COUNTING)
        put(sandbox, first, f"/{name}/_local/cursor", {"at": 0})
        ask(sandbox, first, f"/{name}/_design/app/_view/all")


LAG_SECONDS = 6
"""How long an acknowledged write may be missing from a view before the view counts as wrong.

Even in a healthy cluster, one copy receives a write after CouchDB has responded. A copy that has
missed a write, as in maintenance mode, receives it by internal replication, which begins 5 s later.
"""


@dataclass
class Clients:
    """What the clients of the ``VIEWED`` databases have seen. Times are monotonic seconds."""

    counts: dict[str, int]
    """The acknowledged documents of each database."""
    cursors: dict[str, int] = field(default_factory=dict)
    """The acknowledged value of each database's local document."""
    reads: int = 0
    failed: list[float] = field(default_factory=list)
    """The times of failed reads, and of other requests that raised an exception."""
    wrong: list[tuple[float, str, int]] = field(default_factory=list)
    """For each view that lacked acknowledged documents: the time, the database, and how many."""

    def wrong_after(self, moment: float) -> list[tuple[float, str, int]]:
        """Returns the wrong answers after a moment, each with the seconds since then."""
        return [(at - moment, name, lacking) for at, name, lacking in self.wrong if at > moment]


@contextmanager
def using_views(sandbox: Sandbox, pods: Sequence[str], *, writes: bool) -> Iterator[Clients]:
    """Keeps reading views through these pods, and yields a record of what the clients see.

    A view must include every document that was acknowledged at least ``LAG_SECONDS`` earlier. With
    ``writes``, another client writes documents and local documents.
    """
    clients = Clients({name: ask(sandbox, pods[0], f"/{name}")["doc_count"] - 1 for name in VIEWED})
    history = [(-math.inf, {**clients.counts})]

    def read(number: int) -> None:
        name, began = random.choice(VIEWED), time.monotonic()
        expected = next(counts for at, counts in reversed(history) if at < began - LAG_SECONDS)[
            name
        ]
        answer = send_request(sandbox, pods[number % len(pods)], f"/{name}/_design/app/_view/all")
        clients.reads += 1
        if not answer.ok or "rows" not in answer.json():
            clients.failed.append(began)
        elif (found := sum(row["value"] for row in answer.json()["rows"])) < expected:
            clients.wrong.append((began, name, expected - found))

    def write(number: int) -> None:
        name, pod = VIEWED[number % len(VIEWED)], pods[number % len(pods)]
        if send_request(sandbox, pod, f"/{name}", "POST", {}).ok:
            clients.counts[name] += 1
            history.append((time.monotonic(), {**clients.counts}))
        cursor = ask(sandbox, pod, f"/{name}/_local/cursor") | {"at": number}
        if send_request(sandbox, pod, f"/{name}/_local/cursor", "PUT", cursor).ok:
            clients.cursors[name] = number

    def attempt(action: Callable[[int], None], numbers: Iterator[int]) -> None:
        try:
            action(next(numbers))
        except (requests.RequestException, AssertionError):
            clients.failed.append(time.monotonic())

    actions = [read, write] if writes else [read]
    with repeating({partial(attempt, action, count()): CLIENT_PAUSE for action in actions}):
        yield clients
