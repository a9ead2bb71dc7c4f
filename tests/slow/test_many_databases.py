"""Guards against a command that exhausts a node with many databases.

By default, CouchDB can keep only 500 database files open at once, and clients must still be able to
read while the command runs.
"""

from collections import Counter
from contextlib import suppress
from functools import partial

import pytest
import requests

from tests.support.checks.guard import random_for
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.real_moves import move
from tests.support.waiting import repeating, wait_until

FIRST = "couchdb-0"
DATABASES = [f"many{number}" for number in range(200)]
OPEN = len(DATABASES) // 4
"""The highest number of open databases: 500, CouchDB's default, for 2,000 databases."""


def create_empty(sandbox):
    """Creates the databases by their shard maps. This takes a fourth of the time."""
    put(sandbox, FIRST, f"/{DATABASES[0]}?q=2")
    first = ask(sandbox, FIRST, f"/_node/_local/_dbs/{DATABASES[0]}")
    del first["_rev"]
    shard_maps = [first | {"_id": name} for name in DATABASES[1:]]
    ask(sandbox, FIRST, "/_node/_local/_dbs/_bulk_docs", "POST", {"docs": shard_maps})

    def has_files(pod):
        return len(ask(sandbox, pod, "/_node/_local/_all_dbs")) >= 2 * len(DATABASES)

    wait_until(lambda: all(map(has_files, sandbox.pods)))


@pytest.mark.moves
def test_clients_can_read_meanwhile(real_sandbox):
    sandbox = form_cluster(real_sandbox(3, ini={"couchdb": {"max_dbs_open": str(OPEN)}}))
    create_empty(sandbox)
    put(sandbox, FIRST, f"/{DATABASES[0]}/document", {})
    statuses, chance = Counter[int](), random_for("readers")

    def read(pod):
        path = f"/{chance.choice(DATABASES)}/document"
        with suppress(requests.RequestException):  # its pod is starting
            statuses[send_request(sandbox, pod, path).status_code] += 1

    readers = {partial(read, pod): 0.1 for pod in sandbox.pods}
    sandbox.scale(4)
    with repeating(readers):
        for command in ("run", "check", "rebalance", "drain --replicas=3"):
            move(sandbox, *command.split())
            assert statuses.keys() <= {200, 404}, (command, statuses)
    assert statuses[404] > 100
