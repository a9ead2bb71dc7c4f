"""Shard maps that disagree with the shard files on the volumes, on real CouchDB nodes.

Splits, moves, manual edits and incomplete backups cause such differences. The repair must neither
hide documents nor bring back deleted ones. test_shard_files.py has more cases, on simulated nodes.
"""

import itertools
import re
import shutil
import signal
import time
from urllib.parse import quote

import pytest

from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.nodes import (
    DEAD,
    ask,
    count_documents,
    create_database_on,
    create_documents,
    has_equal_copies,
    put,
    send_request,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WRITE = re.compile(r"(?:PUT|POST|DELETE) /(?!_session)\S*: 2\d\d after")
"""A line in the log. It also matches some requests that only read."""


def succeed(sandbox, *words):
    ended = run(sandbox, *words)
    ended.expect(0)
    return ended


def kill_after_writes(sandbox, writes, *words):
    """Starts the command, and kills it after this many writes, unless it has ended before."""
    running = start(sandbox, *words)
    while running.poll() is None and len(WRITE.findall(running.read("err"))) < writes:
        time.sleep(0.001)
    running.kill()
    assert running.over.wait(60)
    return running


def succeed_after_kills(sandbox, *words):
    """Kills the command after its first write, then after its second one, and so on, until a run
    ends by itself."""
    for writes in itertools.count(1):
        running = kill_after_writes(sandbox, writes, *words)
        if running.returncode != -signal.SIGKILL:
            assert running.wait().code == 0, running.read("err")
            return


def counts(sandbox, database):
    """Returns the number of documents that each node reads, or the HTTP status of its error."""
    answers = [send_request(sandbox, pod, f"/{database}/_all_docs?limit=0") for pod in sandbox.pods]
    return [answer.json().get("total_rows", answer.status_code) for answer in answers]


def edit_map(sandbox, database, change):
    """Changes the nodes of each range in a shard map, and waits until all nodes have it."""
    path = f"/_node/_local/_dbs/{database}"
    document = ask(sandbox, "couchdb-0", path)
    by_range = {range_: change(names) for range_, names in document["by_range"].items()}
    names = {name for owners in by_range.values() for name in owners}
    by_node = {name: [range_ for range_ in by_range if name in by_range[range_]] for name in names}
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


@pytest.mark.moves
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


@pytest.mark.moves
def test_a_killed_drain_that_cannot_move_one_database(real_sandbox):
    """Only the drained node has split it. ``drain`` moves the others, and names this one."""
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    put(sandbox, "couchdb-0", "/big?q=1")
    for number in range(20):
        put(sandbox, "couchdb-0", f"/big/d{number}", {})
    split(sandbox, "big", "couchdb-2")
    wait_until(lambda: ask(sandbox, "couchdb-0", "/_reshard")["completed"] == 1)
    documents = counts(sandbox, "orders")
    sandbox.scale(4)
    form_cluster(sandbox)
    for writes in (4, 12, 20):
        kill_after_writes(sandbox, writes, "drain", "--pod=couchdb-2")
    ended = run(sandbox, "drain", "--pod=couchdb-2")
    ended.expect(3)
    assert "big" in ended.json["message"], ended.err
    assert sandbox.nodes["couchdb-2"].name not in str(ask(sandbox, "couchdb-0", "/orders/_shards"))
    assert (counts(sandbox, "big"), counts(sandbox, "orders")) == ([20] * 4, documents[:1] * 4)


def test_a_backup_without_shard_maps(real_sandbox):
    """One of its databases is partitioned. Then a database is deleted, and its files are
    restored."""
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    put(sandbox, "couchdb-0", "/parts?partitioned=true")
    for number in range(50):
        put(sandbox, "couchdb-0", f"/parts/p{number}:a", {})
    wait_until(lambda: has_equal_copies(sandbox, "orders") and has_equal_copies(sandbox, "parts"))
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

    volumes = {pod: sandbox.volume(pod) for pod in sandbox.pods}
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    folders = [node(sandbox, pod).data for pod in sandbox.pods]
    wait_until(lambda: not any([*folder.glob("shards/*/orders.*")] for folder in folders))
    for pod, volume in volumes.items():
        shutil.copytree(f"{volume}/shards", node(sandbox, pod).data / "shards", dirs_exist_ok=True)
    ended = succeed(sandbox, "check")
    assert ended.problems == {"files_obsolete": "info"}
    assert "orders" in ended.out
    succeed(sandbox, "adopt")
    assert counts(sandbox, "orders") == [404] * 3
    succeed_after_kills(sandbox, "adopt", "--undelete=orders")
    assert counts(sandbox, "orders") == documents
    assert succeed(sandbox, "check").json["warnings"] == []


def test_shard_maps_that_were_edited_by_hand(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    only, other = (sandbox.nodes[pod].name for pod in ("couchdb-1", "couchdb-2"))
    database = create_database_on(sandbox, {only})
    for number in range(20):
        put(sandbox, "couchdb-0", f"/{database}/d{number}", {})
    time.sleep(10)  # CouchDB replicates to the copies that the map names then
    for wrong in (other, DEAD):  # a copy that was never filled, and a running node that was removed
        edit_map(sandbox, database, lambda _, wrong=wrong: [wrong])
        assert counts(sandbox, database) != [20] * 3
        assert run(sandbox, "check").reason == "files_unmapped"
        succeed_after_kills(sandbox, "adopt")
        assert counts(sandbox, database) == [20] * 3
        succeed(sandbox, "check")
    edit_map(sandbox, database, lambda _: [other])
    put(sandbox, "couchdb-0", f"/{database}/new", {})
    for command in ("run", "adopt", "check"):  # a person must decide which documents to keep
        assert "no other copy has" in "".join(succeed(sandbox, command).json["warnings"])
    for file in ask(sandbox, "couchdb-1", "/_node/_local/_all_dbs"):
        if f"/{database}." in file:
            path = f"/_node/_local/{quote(file, safe='')}/_all_docs?include_docs=true"
            rows = ask(sandbox, "couchdb-1", path)["rows"]
            body = {"docs": [row["doc"] for row in rows], "new_edits": False}
            ask(sandbox, "couchdb-0", f"/{database}/_bulk_docs", "POST", body)
    assert counts(sandbox, database) == [21] * 3
    assert "no other copy has" not in succeed(sandbox, "check").err


@pytest.mark.moves
def test_a_shard_map_that_names_a_dead_node(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    edit_map(sandbox, "orders", lambda names: [*names, DEAD])
    succeed_after_kills(sandbox, "rebalance")
    assert DEAD not in ask(sandbox, "couchdb-0", "/_node/_local/_dbs/orders")["by_node"]
    succeed(sandbox, "check")


@pytest.mark.in_ci
def test_files_that_moved_data_left_behind(real_sandbox):
    """Documents purged or deleted after the move do not return, even without shard maps."""
    sandbox = form_cluster(real_sandbox(3))
    old, new = (sandbox.nodes[pod].name for pod in ("couchdb-0", "couchdb-1"))
    database = create_database_on(sandbox, {old})
    revisions = {
        name: ask(sandbox, "couchdb-0", f"/{database}/{name}", "PUT", {})["rev"]
        for name in (f"d{number}" for number in range(20))
    }
    edit_map(sandbox, database, lambda _: [old, new])

    def are_copies_filled():
        by_copy = next(iter(count_documents(sandbox, database).values()))  # it has one range
        return set(by_copy.values()) == {20}

    wait_until(are_copies_filled)
    time.sleep(10)  # CouchDB writes its checkpoints
    edit_map(sandbox, database, lambda _: [new])
    put(sandbox, "couchdb-0", f"/{database}/_purged_infos_limit", 1)
    for name in ("d0", "d1", "d2"):
        ask(sandbox, "couchdb-0", f"/{database}/_purge", "POST", {name: [revisions[name]]})
    ask(sandbox, "couchdb-0", f"/{database}/d3?rev={revisions['d3']}", "DELETE")
    assert succeed(sandbox, "adopt").json["steps"] == []
    lose_maps(sandbox)
    succeed(sandbox, "adopt")
    succeed(sandbox)
    time.sleep(10)
    assert counts(sandbox, database) == [16] * 3


def test_whole_files_that_a_split_has_left(real_sandbox):
    """The unsplit files are not reused, even without shard maps, so purges stay in effect."""
    sandbox = form_cluster(real_sandbox(3))
    for pod in sandbox.pods:
        put(sandbox, pod, "/_node/_local/_config/mem3_reshard/delete_source", "false")
    put(sandbox, "couchdb-0", "/big?q=1")
    revisions = {
        name: ask(sandbox, "couchdb-0", f"/big/{name}", "PUT", {})["rev"]
        for name in (f"d{number}" for number in range(20))
    }
    for pod in sandbox.pods:
        split(sandbox, "big", pod)
    wait_until(lambda: ask(sandbox, "couchdb-0", "/_reshard")["completed"] == len(sandbox.pods))
    ask(sandbox, "couchdb-0", f"/big/d0?rev={revisions['d0']}", "DELETE")
    ask(sandbox, "couchdb-0", "/big/_purge", "POST", {"d1": [revisions["d1"]]})
    time.sleep(10)  # CouchDB replicates between copies after 5 s
    assert succeed(sandbox, "check").json["warnings"] == []
    assert succeed(sandbox, "adopt").json["steps"] == []
    files = ask(sandbox, "couchdb-0", "/_node/_local/_all_dbs")
    assert sum("/big." in file for file in files) == 3
    lose_maps(sandbox)
    succeed_after_kills(sandbox, "adopt")
    succeed(sandbox)
    time.sleep(10)
    assert counts(sandbox, "big") == [18] * 3
