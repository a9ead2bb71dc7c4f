"""Guards against a command that exhausts a node with many databases.

By default, CouchDB can keep only 500 database files open at once, and clients must still be able to
read while the command runs.
"""

import threading
from collections import Counter
from functools import partial

import pytest
import requests

from tests.support.checks.guard import DRAWS, random_for
from tests.support.running.runs import form_cluster, start
from tests.support.setups.nodes import ask, put, send_request
from tests.support.waiting import wait_until

DATABASES = 200 * DRAWS
OPEN = DATABASES // 4
"""The highest number of open databases: 500, CouchDB's default, for 2,000 databases."""
SECONDS = 1500 * DRAWS
"""The limit for one command. A move takes longer with each database."""


def create_empty(sandbox, databases):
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


def _has_files(sandbox, count):
    files = [ask(sandbox, pod, "/_node/_local/_all_dbs") for pod in sandbox.pods]
    return sum(map(len, files)) >= count


class Readers:
    """Clients that read from random databases. ``answers`` counts the statuses."""

    def __init__(self, sandbox):
        self.sandbox, self.answers, self.over = sandbox, Counter[int](), threading.Event()
        self.threads = [threading.Thread(target=self.read, args=[number]) for number in range(3)]

    def read(self, number):
        chance = random_for("reader", number)
        while not self.over.wait(0.02):
            path = f"/many{chance.randrange(DATABASES - 1)}/document"
            try:
                answer = send_request(self.sandbox, f"couchdb-{number}", path)
                self.answers[answer.status_code] += 1
            except requests.RequestException:
                self.answers[0] += 1  # its pod is starting

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        for thread in self.threads:
            thread.join()


@pytest.mark.moves
@pytest.mark.timeout(2 * SECONDS)
def test_clients_can_read_meanwhile(real_sandbox):
    ini = {"couchdb": {"max_dbs_open": str(OPEN)}}
    sandbox = form_cluster(real_sandbox(3, ini=ini))
    create_empty(sandbox, DATABASES)
    put(sandbox, "couchdb-0", "/many0/document", {})
    sandbox.scale(4)
    with Readers(sandbox) as readers:
        for command in ("run", "check", "rebalance", "drain --replicas=3"):
            ended = start(sandbox, *command.split()).wait(SECONDS)
            ended.expect(0)
            assert readers.answers.keys() <= {0, 200, 404}, (command, readers.answers)
    assert readers.answers[404] > 100
