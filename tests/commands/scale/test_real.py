"""``scale`` on real nodes, including the workarounds that CouchDB needs before 3.5.1.

No internal replication to a placeholder (a made-up node name in a shard map) may fail, because
CouchDB would repeat it forever. All of the users' replications must keep running, too.
"""

import itertools
import re
import threading
import time
from contextlib import contextmanager, suppress

import pytest
import requests

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.updates import updating
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST = "couchdb-0"
JOBS = [f"job-{number}" for number in range(4)]
VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
BULK = 4 * (TINY_FILE_DOCUMENTS + 100)
"""So many documents that CouchDB pushes even a quarter. couchdiscover copies small files itself."""
RETRY_SECONDS = 5
"""Seconds after which CouchDB repeats a failed push."""
FAILED_PUSH = re.compile(r"mem3_sync shards/\S+ \S+@255\.255\.255\.255 (?!\{pending_changes).*")


def create(sandbox, database, query):
    put(sandbox, FIRST, f"/{database}?{query}")
    documents = [{"_id": f"d{number}", "text": "x" * 500} for number in range(BULK)]
    ask(sandbox, FIRST, f"/{database}/_bulk_docs", "POST", {"docs": documents})


def start_replications(sandbox):
    """Each job replicates one document, which has its name, from ``inbox`` to ``outbox``."""
    host, port = sandbox.address(FIRST)
    credentials = {"username": sandbox.deployment.user, "password": sandbox.deployment.password}
    ends = {}
    for end, database in {"source": "inbox", "target": "outbox"}.items():
        put(sandbox, FIRST, f"/{database}?q=1")
        ends[end] = {"url": f"http://{host}:{port}/{database}", "auth": {"basic": credentials}}
    for job in JOBS:
        put(sandbox, FIRST, f"/_replicator/{job}", {**ends, "continuous": True, "doc_ids": [job]})


def assert_replications_run(sandbox):
    def revision(path):
        return send_request(sandbox, FIRST, path).headers.get("ETag")

    for job in JOBS:
        document = send_request(sandbox, FIRST, f"/inbox/{job}")
        put(sandbox, FIRST, f"/inbox/{job}", document.json() if document.ok else {})
    wanted = {f"/outbox/{job}": revision(f"/inbox/{job}") for job in JOBS}
    assert all(wanted.values())
    try:
        wait_until(lambda: all(revision(path) == wanted[path] for path in wanted), seconds=180)
    except AssertionError as error:
        for path in ("/_scheduler/docs", "/_scheduler/jobs"):
            error.add_note(send_request(sandbox, FIRST, path).text)
        raise


@contextmanager
def writing_client(sandbox, database):
    """Writes through the first pod. Afterwards, each pod must have all acknowledged writes."""
    acknowledged, over = set[str](), threading.Event()

    def write():
        for name in (f"new-{number}" for number in itertools.count()):
            with suppress(requests.RequestException):
                if send_request(sandbox, FIRST, f"/{database}/{name}", "PUT", {}).ok:
                    acknowledged.add(name)
            if over.wait(0.2):
                return

    client = threading.Thread(target=write)
    client.start()
    try:
        with updating(sandbox, database, [FIRST]):
            yield
    finally:
        over.set()
        client.join()
    # The number is for docs/reference/figures.md.
    print(f"{len(acknowledged)} acknowledged writes")  # noqa: T201
    assert len(acknowledged) > 100
    for pod in sandbox.pods:
        rows = ask(sandbox, pod, f"/{database}/_all_docs")["rows"]
        assert acknowledged <= {row["id"] for row in rows}


def failed_pushes(sandbox):
    logs = (node.read_log() for node in sandbox.nodes.values() if isinstance(node, RealNode))
    return [line for log in logs for line in FAILED_PUSH.findall(log)]


def assert_no_push_is_repeated(sandbox):
    before = failed_pushes(sandbox)
    time.sleep(RETRY_SECONDS + 2)
    assert failed_pushes(sandbox) == before


def copies(sandbox):
    """Returns the node name and the path of each copy that the shard maps name."""
    rows = ask(sandbox, FIRST, "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
    return {
        (name, f"shards/{range_}/{row['id']}{bytes(row['doc']['shard_suffix']).decode()}")
        for row in rows
        for range_, names in row["doc"].get("by_range", {}).items()
        for name in names
    }


def files(sandbox):
    return {
        (sandbox.nodes[pod].name, path)
        for pod in sandbox.pods
        for path in ask(sandbox, pod, "/_node/_local/_all_dbs")
        if path.startswith("shards/")
    }


def run_to_end(sandbox, *words):
    ended = start(sandbox, *words).wait(900)
    ended.expect(0)


def run_and_kill(sandbox, *words, placeholder):
    """Kills the command while a shard map of ``orders`` names this kind of placeholder."""
    process = start(sandbox, *words)
    wait_until(lambda: f"'{placeholder}" in str(ask(sandbox, FIRST, "/orders/_shards")))
    process.kill()
    process.wait()


def test_up_and_down_with_a_kill(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    create(sandbox, "orders", "q=4")
    start_replications(sandbox)
    named = copies(sandbox)
    with writing_client(sandbox, "orders"):
        run_and_kill(sandbox, "scale", "--replicas=4", placeholder="fill")
        run_to_end(sandbox, "scale", "--replicas=4")
        assert {name for name, _ in copies(sandbox)} == {n.name for n in sandbox.nodes.values()}
        assert_no_push_is_repeated(sandbox)
        named |= copies(sandbox)
        put(sandbox, FIRST, "/orders/_design/by", VIEW)  # only now: an index costs a minute
        run_to_end(sandbox, "scale", "--replicas=3")
    assert_no_push_is_repeated(sandbox)
    assert copies(sandbox) <= files(sandbox) <= named | copies(sandbox)  # old files stay
    assert ask(sandbox, FIRST, "/orders/_design/by/_view/all?limit=0")["total_rows"] > BULK
    assert_replications_run(sandbox)
    assert run(sandbox, "check").code == 0


def test_one_node_becomes_three(real_sandbox):
    """Each range gets more copies. The new nodes choose their replications before the old one."""
    sandbox = form_cluster(real_sandbox(1))
    create(sandbox, "orders", "q=2")
    start_replications(sandbox)
    time.sleep(65)  # in its first minute, a node chooses sooner
    with writing_client(sandbox, "orders"):
        run_to_end(sandbox, "scale", "--replicas=3")
    assert len(copies(sandbox)) == 3 * len({path for _, path in copies(sandbox)})
    assert files(sandbox) == copies(sandbox)
    assert_replications_run(sandbox)
    # If two requests create a file at once, one fails. CouchDB's next try finds the file.
    assert [line for line in failed_pushes(sandbox) if "{file_exists," not in line] == []
    assert_no_push_is_repeated(sandbox)


def test_a_killed_drain_of_single_copies_and_of_replications(real_sandbox):
    """The range with the quorum's placeholder has one copy, which can push to no other node."""
    sandbox = form_cluster(real_sandbox(4))
    create(sandbox, "orders", "q=4&n=1")
    for number in range(20):
        revision = ask(sandbox, FIRST, f"/orders/d{number}")["_rev"]
        ask(sandbox, FIRST, "/orders/_purge", "POST", {f"d{number}": [revision]})
    start_replications(sandbox)
    named = copies(sandbox)
    [name] = ask(sandbox, FIRST, "/orders/_shards")["shards"]["c0000000-ffffffff"]
    owner = next(pod for pod in sandbox.pods if sandbox.nodes[pod].name == name)
    drained = max({*sandbox.pods} - {owner})
    with writing_client(sandbox, "orders"):
        run_and_kill(sandbox, "drain", f"--pod={drained}", placeholder="quorum")
        sandbox.stop(owner)  # it forgets its redirects
        sandbox.start(owner)
        # It could have stopped before it got the shard map with the placeholder.
        wait_until(lambda: "'quorum" in str(ask(sandbox, owner, "/orders/_shards")))
        ask(sandbox, owner, "/orders/_sync_shards", "POST")
        wait_until(lambda: bool(failed_pushes(sandbox)), seconds=30)
        run_to_end(sandbox, "drain", f"--pod={drained}")
    assert_no_push_is_repeated(sandbox)
    print(f"{len(failed_pushes(sandbox))} failed pushes")  # noqa: T201
    assert files(sandbox) == named | copies(sandbox)
    assert_replications_run(sandbox)
    sandbox.stop(drained)
    assert_replications_run(sandbox)


def test_three_nodes_become_one(real_sandbox):
    """Surplus copies are dropped, also after a kill. A replication without a document is named."""
    sandbox = form_cluster(real_sandbox(3))
    create(sandbox, "orders", "q=2")
    put(sandbox, FIRST, "/orders/_local/checkpoint", {"seq": 7})
    for pod in sandbox.pods:
        put(sandbox, pod, "/_node/_local/_config/cluster/n", "1")
    address = "http://{}:{}".format(*sandbox.address(FIRST))
    credentials = {
        "basic": {"username": sandbox.deployment.user, "password": sandbox.deployment.password}
    }
    for name in map(str, range(8)):  # CouchDB chooses the node by the source and the target
        end = {"url": f"{address}/orders", "auth": credentials, "headers": {"X-Number": name}}
        job = {"source": end, "target": end, "continuous": True, "doc_ids": [name]}
        ask(sandbox, FIRST, "/_replicate", "POST", job)
    wait_until(lambda: len(ask(sandbox, FIRST, "/_scheduler/jobs")["jobs"]) == 8)
    words = ["scale", "--replicas=1", "--allow-one-copy"]
    warnings = run(sandbox, *words, "--dry-run").json["warnings"]
    jobs = ask(sandbox, FIRST, "/_scheduler/jobs")["jobs"]
    assert "Replications without a document end" in str(warnings), [job["node"] for job in jobs]
    with writing_client(sandbox, "orders"):
        process = start(sandbox, *words)
        wait_until(lambda: "Restarted CouchDB" in process.read("err"), seconds=180)
        process.kill()
        process.wait()
        run_to_end(sandbox, *words)
    assert {name for name, _ in copies(sandbox)} == {sandbox.nodes[FIRST].name}
    assert ask(sandbox, FIRST, "/orders/_local/checkpoint")["seq"] == 7
    assert run(sandbox, "check", "--allow-one-copy").code == 0


def test_a_copy_with_the_design_document_is_indexed_at_once(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    for number in range(4):
        create(sandbox, f"db{number}", "q=1")
        put(sandbox, FIRST, f"/db{number}/_design/by", VIEW)
    ended = start(sandbox, "scale", "--replicas=4").wait(900)
    ended.expect(0)
    assert "to build indexes" not in ended.err
    new = [path for path in ask(sandbox, "couchdb-3", "/_node/_local/_all_dbs") if "/db" in path]
    assert new
    for path in new:
        view = f"/_node/_local/{path.replace('/', '%2F')}/_design/by/_view/all?update=false&limit=0"
        assert ask(sandbox, "couchdb-3", view)["total_rows"] == BULK


def test_small_copies_are_indexed_before_they_are_named(real_sandbox):
    """Most lack the design document. A read through the new node usually gets its own copies."""
    sandbox, view = form_cluster(real_sandbox(3)), "/small/_design/by/_view/all"
    put(sandbox, FIRST, "/small?q=8")
    documents = [{"_id": "_design/by", **VIEW}, *({} for _ in range(TINY_FILE_DOCUMENTS))]
    ask(sandbox, FIRST, "/small/_bulk_docs", "POST", {"docs": documents})
    wait_until(lambda: ask(sandbox, FIRST, f"{view}?limit=0")["total_rows"] == TINY_FILE_DOCUMENTS)
    time.sleep(RETRY_SECONDS)
    sandbox.scale(4)
    form_cluster(sandbox)
    process = start(sandbox, "rebalance")
    wait_until(lambda: "couchdb-3" in str(ask(sandbox, FIRST, "/small/_shards")), 300)
    own = sum("/small." in path for path in ask(sandbox, "couchdb-3", "/_node/_local/_all_dbs"))
    # Without a flush, the counter is up to 10 s old, and null on a node that has just started.
    counter = "/_node/_local/_stats/couchdb/mrview/map_doc?flush=true"
    mapped = ask(sandbox, "couchdb-3", counter)["value"]
    assert mapped >= own * TINY_FILE_DOCUMENTS / 8 * 0.8 > 0
    ended = process.wait(900)
    seconds_left = [int(left) for left in re.findall(r"indexes: (\d+) s left", ended.err)]
    assert ended.code == 0
    assert min(seconds_left, default=65) > 10, "it has waited for CouchDB's back-off"


def test_the_purge_limit_of_a_database_that_moves_in_part(real_sandbox):
    """The last range gets a placeholder, so CouchDB applies the limit without confirming it.
    The first range gets no write that saves the limit, so each restart could lose it."""
    sandbox, path = form_cluster(real_sandbox(4)), "/partial/_purged_infos_limit"
    put(sandbox, FIRST, "/partial?q=2&n=1")
    put(sandbox, FIRST, path, 5000)
    put(sandbox, FIRST, "/partial/_design/foo", {})  # it is in the last range
    (owner,) = ask(sandbox, FIRST, "/partial/_shards")["shards"]["00000000-7fffffff"]
    (old,) = (pod for pod in sandbox.pods if sandbox.nodes[pod].name == owner)
    staying = [pod for pod in sandbox.pods if pod != old]
    process = start(sandbox, "drain", f"--pod={old}")
    wait_until(lambda: owner not in str(ask(sandbox, staying[0], "/partial/_shards")), 400)
    process.kill()
    process.wait()
    run_to_end(sandbox, "drain", f"--pod={old}")
    for pod in staying:
        sandbox.stop(pod)
        sandbox.start(pod)
    form_cluster(sandbox)
    assert [ask(sandbox, pod, path) for pod in staying] == [5000] * 3
