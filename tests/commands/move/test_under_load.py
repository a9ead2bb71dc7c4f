"""``rebalance`` and ``drain`` on real nodes, while clients use them and processes are killed.

This guards against failed client requests and lost writes that only appear with real timing.
"""

import itertools
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import pytest
import requests

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from tests.support.checks.guard import DRAWS, random_for
from tests.support.running.fork_server import PAUSES
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.move_trouble import send_slowly
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.updates import updating

pytestmark = pytest.mark.slow

DATABASES = [f"db-{number}" for number in range(16)]
BULK = TINY_FILE_DOCUMENTS + 10
"""The number of documents in each database at the start."""
KILLS = 5 * DRAWS
"""How often each of the two commands is killed."""
CLIENTS = 4
SLOWEST = 60 * PAUSES
"""Seconds of the longest upload. Requests may take a minute of the command's time."""
VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
SHARED = [f"/{database}/shared" for database in DATABASES[:3]]
"""Documents that all clients edit, so that conflicts occur."""
WEAKER = ("lists", "views", "edits")
"""Operations for which CouchDB guarantees less than for reads."""
KNOWN_WRONG = {"edits": 32 / 2834}
"""The share of wrong results that a long trial without moves has measured. The minute before the
moves has only about a hundred edits, so it often sees no conflict."""


@dataclass
class Clients:
    """Clients that write documents through one node, and read them through another one.

    They also use lists and views, and edit shared documents. ``stored`` has the acknowledged
    revisions by path. ``counts`` has the numbers of operations, and of wrong results.
    """

    sandbox: Sandbox
    stored: dict[str, str] = field(default_factory=dict)
    wrong: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    uploads: set[str] = field(default_factory=set)
    over: threading.Event = field(default_factory=threading.Event)

    def work(self, client):
        chance = random_for("client", client)
        for number in itertools.count():
            if self.over.is_set():
                return
            database = chance.choice(DATABASES)
            writer, reader = chance.sample(sorted(self.sandbox.pods)[:3], 2)
            with suppress(requests.RequestException, KeyError):
                self.use(writer, reader, database, f"new-{client}-{number}")
            time.sleep(0.01)

    def use(self, writer, reader, database, name):
        path = f"/{database}/{name}"
        written = send_request(self.sandbox, writer, path, "PUT", {"by": writer})
        if written.status_code != 201:  # 202 means that no majority of copies has it
            self.counts["not acknowledged"] += 1
            return
        self.stored[path] = written.json()["rev"]
        self.read(reader, path)
        self.read(writer, f"/{database}/d{hash(name) % BULK}")
        self.find(reader, f"/{database}/_all_docs", name, "lists")
        if database in DATABASES[:2]:  # each view needs a process for each copy
            self.find(reader, f"/{database}/_design/by/_view/all", name, "views")
        shared = SHARED[hash(name) % len(SHARED)]
        edit = {"by": name, "_rev": send_request(self.sandbox, writer, shared).json()["_rev"]}
        self.counts["edits"] += send_request(self.sandbox, writer, shared, "PUT", edit).ok

    def upload(self, client):
        """Stores attachments that come slowly, and reads their documents at once."""
        chance = random_for("upload", client)
        for number in itertools.count():
            if self.over.is_set():
                return
            database = chance.choice(DATABASES)
            writer, reader = chance.sample(sorted(self.sandbox.pods)[:3], 2)
            path = f"/{database}/slow-{client}-{number}"
            try:
                status = send_slowly(
                    self.sandbox, writer, f"{path}/file", chance.uniform(0, SLOWEST)
                )
            except (OSError, ValueError, IndexError):  # a killed node does not answer
                self.counts["slow writes: no answer"] += 1
                continue
            self.counts["slow writes"] += 1
            self.counts[f"slow writes: {status}"] += 1
            if status == 201:
                with suppress(requests.RequestException):
                    self.read(reader, path)
                self.uploads.add(path)

    def find(self, pod, path, name, kind):
        answer = send_request(self.sandbox, pod, path, "POST", {"keys": [name]})
        if answer.status_code == 200:
            self.counts[kind] += 1
            self.counts[f"{kind}: wrong"] += not any("id" in row for row in answer.json()["rows"])

    def read(self, pod, path):
        status = send_request(self.sandbox, pod, path).status_code
        self.counts["reads"] += status in (200, 404)
        if status == 404:
            self.wrong.append(f"{time.monotonic():.1f} {pod} {path}")


@contextmanager
def run_clients(sandbox):
    clients, before = Clients(sandbox), conflicts(sandbox)
    threads = [threading.Thread(target=clients.work, args=(n,)) for n in range(CLIENTS)]
    threads += [threading.Thread(target=clients.upload, args=(n,)) for n in range(CLIENTS)]
    for thread in threads:
        thread.start()
    try:
        with updating(sandbox, DATABASES[-1], sandbox.pods[:3]):
            yield clients
    finally:
        clients.over.set()
        for thread in threads:
            thread.join()
    clients.counts["writes"] = len(clients.stored)
    clients.counts["edits: wrong"] = conflicts(sandbox) - before
    print(dict(clients.counts))  # noqa: T201 - shows what the clients have noticed
    assert clients.wrong == []


def conflicts(sandbox):
    """Returns the number of conflicting revisions of the shared documents."""
    documents = [ask(sandbox, "couchdb-0", f"{path}?conflicts=true") for path in SHARED]
    return sum(len(document.get("_conflicts", ())) for document in documents)


def run_with_kills(sandbox, *words):
    """Kills the command at random moments, and once a node. Then runs the command to its end.
    This last run has to take over the lease of the killed run by itself."""
    chance = random_for(words)
    for number in range(KILLS):
        for pod in sandbox.pods:  # otherwise it would be killed while it waits for the lease
            put(sandbox, pod, "/_node/_local/_config/couchdiscover/moving", "")
        process = start(sandbox, *words)
        time.sleep(chance.uniform(2, 30))
        process.kill()
        process.wait()
        if number == KILLS // 2:
            sandbox.stop("couchdb-1", kill=True)
            sandbox.start("couchdb-1")
    ended = start(sandbox, *words).wait(1500)
    ended.expect(0)


def assert_copies_on(sandbox, pods):
    """Asserts that exactly these pods have copies, and that files and shard maps agree."""
    names = {ask(sandbox, pod, "/_node/_local")["name"]: pod for pod in sandbox.pods}
    expected: dict[str, set[str]] = {pod: set() for pod in sandbox.pods}
    for row in ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]:
        suffix = "".join(map(chr, row["doc"].get("shard_suffix", ())))
        assert "couchdiscover" not in row["doc"]
        for hash_range, holders in row["doc"].get("by_range", {}).items():
            assert len(holders) == 3
            for name in holders:
                expected[names[name]].add(f"shards/{hash_range}/{row['id']}{suffix}")
    assert {pod for pod, files in expected.items() if files} == pods
    for pod, files in expected.items():
        databases = ask(sandbox, pod, "/_node/_local/_all_dbs")
        assert files <= {path for path in databases if "shards/" in path}  # old files stay


@pytest.mark.moves
def test_data_is_moved_without_errors_or_losses(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    docs = [{"_id": f"d{number}", "text": "x" * 500} for number in range(BULK)]
    for name in DATABASES:
        # CouchDB pushes the large ranges, and couchdiscover copies the small ones.
        put(sandbox, "couchdb-0", f"/{name}?q={1 if name in DATABASES[::2] else 2}")
        put(sandbox, "couchdb-0", f"/{name}/_design/by", VIEW)
        ask(sandbox, "couchdb-0", f"/{name}/_bulk_docs", "POST", {"docs": docs})
    for path in SHARED:
        put(sandbox, "couchdb-0", path, {})
    with run_clients(sandbox) as before:
        time.sleep(60)
    sandbox.scale(5)
    form_cluster(sandbox)
    with run_clients(sandbox) as during:
        run_with_kills(sandbox, "rebalance", "--tolerance=50%")  # clients write a lot
        assert_copies_on(sandbox, set(sandbox.pods))
        run_with_kills(sandbox, "drain", "--replicas=3")
        assert_copies_on(sandbox, {"couchdb-0", "couchdb-1", "couchdb-2"})
    sandbox.scale(3)
    assert run(sandbox).code == 0
    assert run(sandbox, "check").problems == {}
    for pod in sandbox.pods:
        for name in DATABASES:
            rows = ask(sandbox, pod, f"/{name}/_all_docs")["rows"]
            revisions = {f"/{name}/{row['id']}": row["value"]["rev"] for row in rows}
            stored = {key: rev for key, rev in during.stored.items() if key.startswith(f"/{name}/")}
            assert stored.items() <= revisions.items()
            slow = {path for path in during.uploads if path.startswith(f"/{name}/")}
            assert slow <= revisions.keys()
    failed = during.counts["slow writes: 500"] / during.counts["slow writes"]
    assert failed <= before.counts["slow writes: 500"] / before.counts["slow writes"] + 0.01
    for kind in WEAKER:
        usual, moving = (
            clients.counts[f"{kind}: wrong"] / clients.counts[kind] for clients in (before, during)
        )
        expected = max(usual, KNOWN_WRONG.get(kind, 0))
        assert moving <= 2 * expected + 0.01, kind
    if DRAWS > 1:
        assert during.counts["reads"] >= 500 * DRAWS
        assert during.counts["writes"] >= 200 * DRAWS
