"""Shard maps that disagree with the shard files on the volumes, on real CouchDB nodes.

Splits, moves and incomplete backups cause such differences. The repair must neither
hide documents nor bring back deleted ones. test_shard_files.py has more cases, on simulated nodes.
"""

import itertools
import re
import shutil
import signal
import time
from pathlib import Path

import pytest

from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.nodes import (
    ask,
    count_documents,
    create_documents,
    has_equal_copies,
    put,
    send_request,
)
from tests.support.setups.real_moves import create_on
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WRITE = re.compile(r"(?:PUT|POST|DELETE) /(?!_session)\S*: 2\d\d after")
"""A line in the log. It also matches some requests that only read."""


def succeed(sandbox, *words):
    return run(sandbox, *words).expect(0)


def succeed_after_kills(sandbox, *words):
    """Kills the command after its first write, then after its second one, and so on, until a run
    ends by itself."""
    for writes in itertools.count(1):
        running = start(sandbox, *words)
        while running.poll() is None and len(WRITE.findall(running.read("err"))) < writes:
            time.sleep(0.001)
        running.kill()
        assert running.over.wait(60)
        if running.returncode != -signal.SIGKILL:
            assert running.wait().code == 0, running.read("err")
            return


def counts(sandbox, database):
    """Returns the number of documents that each node reads, or the HTTP status of its error."""
    answers = [send_request(sandbox, pod, f"/{database}/_all_docs?limit=0") for pod in sandbox.pods]
    return [answer.json().get("total_rows", answer.status_code) for answer in answers]


def edit_map(sandbox, database, *pods):
    """Lists these pods for a database's only range, and waits until all nodes have the map."""
    path, names = f"/_node/_local/_dbs/{database}", [sandbox.nodes[pod].name for pod in pods]
    document = ask(sandbox, "couchdb-0", path)
    by_range = dict.fromkeys(document["by_range"], names)
    by_node = {name: [*by_range] for name in names}
    put(sandbox, "couchdb-0", path, document | {"by_range": by_range, "by_node": by_node})
    wait_until(lambda: all(ask(sandbox, pod, path)["by_range"] == by_range for pod in sandbox.pods))


def node(sandbox, pod):
    real_node = sandbox.nodes[pod]
    assert isinstance(real_node, RealNode)
    return real_node


def split(sandbox, database, pod):
    """Starts to split the copy on one node. Returns the job's id."""
    job = {"type": "split", "db": database, "node": sandbox.nodes[pod].name}
    return str(ask(sandbox, "couchdb-0", "/_reshard/jobs", "POST", job)[0]["id"])


def wait_for_users(sandbox):
    """Waits for the design document that CouchDB writes to ``_users`` some seconds after the setup.
    If a pod has stopped by then, its copy stays empty, and ``adopt`` rightly does not use it."""
    wait_until(lambda: send_request(sandbox, "couchdb-0", "/_users/_design/_auth").ok)
    wait_until(lambda: has_equal_copies(sandbox, "_users"))


def lose_maps(sandbox):
    """Restarts all nodes with nothing but the folder ``shards`` of their volumes."""
    wait_for_users(sandbox)
    for pod in sandbox.pods:
        sandbox.stop(pod)
        for path in node(sandbox, pod).data.iterdir():
            if path.name == "shards":
                continue
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
    for pod in sandbox.pods:
        sandbox.start(pod)


def test_a_database_that_one_node_has_split(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    put(sandbox, "couchdb-0", "/big?q=1")
    documents = {"docs": [{"_id": f"d{number}"} for number in range(5000)]}
    ask(sandbox, "couchdb-0", "/big/_bulk_docs", "POST", documents)
    job = split(sandbox, "big", "couchdb-2")
    put(sandbox, "couchdb-0", f"/_reshard/jobs/{job}/state", {"state": "stopped"})
    for words in (["check"], ["check", "--wait"], ["rebalance"]):
        assert any(job in warning for warning in succeed(sandbox, *words).json["warnings"])
    put(sandbox, "couchdb-0", f"/_reshard/jobs/{job}/state", {"state": "running"})
    wait_until(lambda: ask(sandbox, "couchdb-0", "/_reshard")["completed"] == 1)
    for words in (["check"], ["check", "--wait"], ["run"], ["rebalance"]):
        assert succeed(sandbox, *words).json["warnings"] == []
    ended = run(sandbox, "drain", "--pod=couchdb-2")
    ended.expect(6, "too few nodes would remain")
    succeed(sandbox, "drain", "--cancel")
    sandbox.lose_volume("couchdb-2")
    succeed_after_kills(sandbox)
    files = [
        file for file in ask(sandbox, "couchdb-2", "/_node/_local/_all_dbs") if "/big." in file
    ]
    paths = [f"/_node/_local/{file.replace('/', '%2F')}" for file in files]
    assert sum(ask(sandbox, "couchdb-2", path)["doc_count"] for path in paths) == 5000
    assert counts(sandbox, "big") == [5000] * 3
    succeed(sandbox, "check")


def write_twenty(sandbox, database):
    """Returns the revisions of the new documents."""
    names = (f"d{number}" for number in range(20))
    return {
        name: ask(sandbox, "couchdb-0", f"/{database}/{name}", "PUT", {})["rev"] for name in names
    }


def purge_three_and_delete_one(sandbox, database, revisions):
    for name in ("d0", "d1", "d2"):
        ask(sandbox, "couchdb-0", f"/{database}/_purge", "POST", {name: [revisions[name]]})
    ask(sandbox, "couchdb-0", f"/{database}/d3?rev={revisions['d3']}", "DELETE")


def leave_old_files(sandbox):
    """Moves the database ``moved``, and splits ``split``. Only their old files keep 4 documents."""
    create_on(sandbox, "moved", ["couchdb-0"])
    put(sandbox, "couchdb-0", "/split?q=1")
    revisions = {database: write_twenty(sandbox, database) for database in ("moved", "split")}
    edit_map(sandbox, "moved", "couchdb-0", "couchdb-1")
    for pod in sandbox.pods:
        put(sandbox, pod, "/_node/_local/_config/mem3_reshard/delete_source", "false")
        split(sandbox, "split", pod)
    wait_until(lambda: ask(sandbox, "couchdb-0", "/_reshard")["completed"] == len(sandbox.pods))
    filled = [{"couchdb-0": 20, "couchdb-1": 20}]
    wait_until(lambda: [*count_documents(sandbox, "moved").values()] == filled)
    time.sleep(10)  # CouchDB writes its checkpoints
    edit_map(sandbox, "moved", "couchdb-1")
    put(sandbox, "couchdb-0", "/moved/_purged_infos_limit", 1)
    for database, own in revisions.items():
        purge_three_and_delete_one(sandbox, database, own)
    time.sleep(10)  # CouchDB replicates between copies after 5 s
    assert (
        sum("/split." in file for file in ask(sandbox, "couchdb-0", "/_node/_local/_all_dbs")) == 3
    )


@pytest.mark.in_ci
def test_a_backup_without_shard_maps(real_sandbox):
    """One database is partitioned, and two have old files whose documents must not return. Then a
    database is deleted, and its files are restored."""
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    put(sandbox, "couchdb-0", "/parts?partitioned=true")
    for number in range(50):
        put(sandbox, "couchdb-0", f"/parts/p{number}:a", {})
    leave_old_files(sandbox)
    wait_until(lambda: has_equal_copies(sandbox, "orders") and has_equal_copies(sandbox, "parts"))
    assert "split" not in str(succeed(sandbox, "check").json["warnings"])
    assert succeed(sandbox, "adopt").json["steps"] == []
    documents = counts(sandbox, "orders")
    lose_maps(sandbox)
    assert counts(sandbox, "orders") == [404] * 3
    for command in ("run", "check"):
        assert run(sandbox, command).reason == "files_unmapped"
    succeed_after_kills(sandbox, "adopt")
    succeed_after_kills(sandbox)
    succeed(sandbox, "check")
    assert (counts(sandbox, "orders"), counts(sandbox, "parts")) == (documents, [50] * 3)
    for number in range(50):
        assert send_request(sandbox, "couchdb-1", f"/parts/p{number}:a").ok
    time.sleep(10)  # an old file would replicate its documents by now
    for database in ("moved", "split"):
        assert counts(sandbox, database) == [16] * 3

    before = succeed(sandbox, "check").problems
    volumes = {pod: sandbox.volume(pod) for pod in sandbox.pods}
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    folders = [node(sandbox, pod).data for pod in sandbox.pods]
    wait_until(lambda: not any([*folder.glob("shards/*/orders.*")] for folder in folders))
    for pod, volume in volumes.items():
        for file in Path(str(volume)).glob("shards/*/orders.*"):
            shutil.copy(file, node(sandbox, pod).data / file.relative_to(str(volume)))
    ended = succeed(sandbox, "check")
    assert ended.problems == {**before, "files_obsolete": "info"}
    assert "orders" in ended.out
    succeed(sandbox, "adopt")
    assert counts(sandbox, "orders") == [404] * 3
    succeed_after_kills(sandbox, "adopt", "--undelete=orders")
    assert counts(sandbox, "orders") == documents
    assert succeed(sandbox, "check").problems == before
