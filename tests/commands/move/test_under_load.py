"""``rebalance`` and ``drain`` on real nodes, while clients use them and processes are killed.

This guards against failed client requests and lost writes that only appear with real timing. The
commands keep their full waits.
"""

import itertools
import time
from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import pytest
import requests

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from tests.support.checks.guard import random_for
from tests.support.data.check import find_wrong, value_of
from tests.support.data.client import Client, over_http
from tests.support.data.ledger import Ledger
from tests.support.running.fork_server import PAUSES
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.move_trouble import send_slowly
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.real_moves import MOVE_SECONDS, end_lease
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.updates import updating
from tests.support.waiting import repeating

pytestmark = [pytest.mark.slow, pytest.mark.moves, pytest.mark.random]

DATABASES = [f"db-{number}" for number in range(16)]
BULK = TINY_FILE_DOCUMENTS + 10
"""The number of documents in each database at the start."""
KILLS = 3
"""How often each of the two commands is killed."""
CLIENTS = 4
STAYING = ["couchdb-0", "couchdb-1", "couchdb-2"]
SLOWEST = 60 * PAUSES
"""Seconds of the longest upload. Requests may take a minute of the command's time."""
VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
SHARED = [f"/{database}/shared" for database in DATABASES[:3]]
"""Documents that all clients edit, so that conflicts occur."""
NUMBERS = itertools.count()
WEAKER = ("lists", "views", "edits")
"""Operations for which CouchDB guarantees less than for reads."""
KNOWN_WRONG = {"edits": 32 / 2834}
"""The share of wrong results that a long trial without moves has measured. The time before the
moves has at most a hundred edits, so it often sees no conflict."""


@dataclass
class Clients:
    """Clients that write documents through one node, and read them through another one.

    They also use lists and views, and edit shared documents. ``counts`` has the numbers of
    operations, and of wrong results.
    """

    sandbox: Sandbox
    ledger: Ledger
    wrong: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)

    def act(self, action, chance):
        """Calls an action with a random writer, reader and database, and with a new name."""
        with suppress(requests.RequestException, KeyError):
            action(*chance.sample(STAYING, 2), chance.choice(DATABASES), f"new-{next(NUMBERS)}")

    def use(self, writer, reader, database, name):
        path, send = f"/{database}/{name}", over_http(self.sandbox, lambda: writer)
        if not Client(self.ledger, send, self.wrong.append).write(database, name):
            self.counts["not acknowledged"] += 1
            return
        self.read(reader, path)
        self.read(writer, f"/{database}/d{hash(name) % BULK}")
        self.find(reader, f"/{database}/_all_docs", name, "lists")
        if database in DATABASES[:2]:  # each view needs a process for each copy
            self.find(reader, f"/{database}/_design/by/_view/all", name, "views")
        shared = SHARED[hash(name) % len(SHARED)]
        edit = {"by": name, "_rev": send_request(self.sandbox, writer, shared).json()["_rev"]}
        self.counts["edits"] += send_request(self.sandbox, writer, shared, "PUT", edit).ok

    def upload(self, writer, reader, database, name):
        """Stores an attachment that comes slowly, and reads its document at once."""
        path, seconds = f"/{database}/{name}", random_for(name).uniform(0, SLOWEST)
        try:
            status = send_slowly(self.sandbox, writer, f"{path}/file", seconds)
        except (OSError, ValueError, IndexError):  # a killed node does not answer
            self.counts["slow writes: no answer"] += 1
            return
        self.counts.update(["slow writes", f"slow writes: {status}"])
        if status == 201:
            register = self.ledger.databases[database].contents[name]
            self.ledger.note(register, value_of(name, {"_id": name}))
            self.read(reader, path)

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
def run_clients(sandbox, ledger):
    clients, before = Clients(sandbox, ledger), conflicts(sandbox)
    actions = enumerate([clients.use, clients.upload] * CLIENTS)
    pauses = {partial(clients.act, action, random_for(number)): 0.7 for number, action in actions}
    with repeating(pauses), updating(sandbox, DATABASES[-1], STAYING):
        yield clients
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
        end_lease(sandbox)  # otherwise it would be killed while it waits for the lease
        process = start(sandbox, *words)
        time.sleep(chance.uniform(2, 25))
        process.kill()
        process.wait()
        if number == KILLS // 2:
            sandbox.stop("couchdb-1", kill=True)
            sandbox.start("couchdb-1")
    start(sandbox, *words).wait(MOVE_SECONDS).expect(0)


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


def test_data_is_moved_without_errors_or_losses(real_sandbox):
    sandbox, ledger = form_cluster(real_sandbox(3)), Ledger()
    docs = [{"_id": f"d{number}", "text": "x" * 500} for number in range(BULK)]
    for name in DATABASES:
        # CouchDB pushes the large ranges, and couchdiscover copies the small ones.
        put(sandbox, "couchdb-0", f"/{name}?q={1 if name in DATABASES[::2] else 2}")
        put(sandbox, "couchdb-0", f"/{name}/_design/by", VIEW)
        ask(sandbox, "couchdb-0", f"/{name}/_bulk_docs", "POST", {"docs": docs})
        ledger.note(ledger.databases[name].existence, 1)
    for path in SHARED:
        put(sandbox, "couchdb-0", path, {})
    with run_clients(sandbox, ledger) as before:
        time.sleep(30)
    sandbox.scale(4)
    form_cluster(sandbox)
    with run_clients(sandbox, ledger) as during:
        run_with_kills(sandbox, "rebalance", "--tolerance=50%")  # clients write a lot
        assert_copies_on(sandbox, set(sandbox.pods))
        run_with_kills(sandbox, "drain", "--replicas=3")
        assert_copies_on(sandbox, {*STAYING})
    sandbox.scale(3)
    assert run(sandbox).code == 0
    assert run(sandbox, "check").problems == {}
    for pod in sandbox.pods:
        assert [*map(str, find_wrong(ledger, pod, partial(ask, sandbox, pod)))] == []
    failed = during.counts["slow writes: 500"] / during.counts["slow writes"]
    assert failed <= before.counts["slow writes: 500"] / before.counts["slow writes"] + 0.01
    for kind in WEAKER:
        usual, moving = (
            clients.counts[f"{kind}: wrong"] / clients.counts[kind] for clients in (before, during)
        )
        expected = max(usual, KNOWN_WRONG.get(kind, 0))
        assert moving <= 2 * expected + 0.01, kind
