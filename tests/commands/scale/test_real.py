"""``scale`` on real nodes, including the workarounds that CouchDB needs before 3.5.1.

No internal replication to a placeholder (a made-up node name in a shard map) may fail, because
CouchDB would repeat it forever. All of the users' replications must keep running, too.
"""

import itertools
import re
import time
from contextlib import contextmanager
from functools import partial

import pytest

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from couchdiscover_sandbox.real import RealNode
from tests.support.data.check import find_wrong
from tests.support.data.client import Client, over_http
from tests.support.data.ledger import Ledger
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.real_moves import (
    MOVE_SECONDS,
    create_on,
    move,
    start_move,
    wait_for_kill,
)
from tests.support.setups.situations import configure
from tests.support.setups.updates import updating
from tests.support.waiting import repeating, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST = "couchdb-0"
JOBS = [f"job-{number}" for number in range(4)]
VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
BULK = 4 * (TINY_FILE_DOCUMENTS + 100)
"""So many documents that CouchDB pushes even a quarter. couchdiscover copies small files itself."""
RETRY_SECONDS = 5
"""Seconds after which CouchDB repeats a failed push."""
FAILED_PUSH = re.compile(r"mem3_sync shards/\S+ \S+@255\.255\.255\.255 (?!\{pending_changes).*")


def fill(sandbox, database, count=BULK):
    documents = [{"_id": f"d{number}", "text": "x" * 500} for number in range(count)]
    ask(sandbox, FIRST, f"/{database}/_bulk_docs", "POST", {"docs": documents})


def end_of(sandbox, database):
    """Returns the source or the target of a replication."""
    host, port = sandbox.address(FIRST)
    credentials = {"username": sandbox.deployment.user, "password": sandbox.deployment.password}
    return {"url": f"http://{host}:{port}/{database}", "auth": {"basic": credentials}}


def start_replications(sandbox):
    """Each job replicates one document, which has its name, from ``inbox`` to ``outbox``."""
    for database in ("inbox", "outbox"):
        put(sandbox, FIRST, f"/{database}?q=1")
    ends = {"source": end_of(sandbox, "inbox"), "target": end_of(sandbox, "outbox")}
    for job in JOBS:
        put(sandbox, FIRST, f"/_replicator/{job}", {**ends, "continuous": True, "doc_ids": [job]})


def start_replications_without_documents(sandbox):
    def started():
        return [job for job in ask(sandbox, FIRST, "/_scheduler/jobs")["jobs"] if not job["doc_id"]]

    for name in map(str, range(8)):  # CouchDB chooses the node by the source and the target
        end = end_of(sandbox, "orders") | {"headers": {"X-Number": name}}
        job = {"source": end, "target": end, "continuous": True, "doc_ids": [name]}
        ask(sandbox, FIRST, "/_replicate", "POST", job)
    wait_until(lambda: len(started()) == 8)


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
    ledger, names = Ledger(), (f"new-{number}" for number in itertools.count())
    client, written = Client(ledger, over_http(sandbox, lambda: FIRST)), ledger.databases[database]
    ledger.note(written.existence, 1)
    writing = repeating({lambda: client.write(database, next(names)): 0.2})
    with writing, updating(sandbox, database, [FIRST]):
        yield
    assert sum(register.exists for register in written.contents.values()) > 100
    for pod in sandbox.pods:
        assert [*map(str, find_wrong(ledger, pod, partial(ask, sandbox, pod)))] == []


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


def kill_when(sandbox, holds, *words):
    """Starts a command, and kills it as soon as ``holds`` returns True for its log."""
    process = start_move(sandbox, *words)
    wait_until(lambda: holds(process.read("err")))
    process.kill()
    wait_for_kill(sandbox, process)


def lists(sandbox, database, name, pod=FIRST):
    """Whether a shard map lists a node whose name begins like this."""
    return f"'{name}" in str(ask(sandbox, pod, f"/{database}/_shards"))


def test_three_nodes_become_five_and_three_again_with_a_kill(real_sandbox):
    """A copy that stores its design document is indexed at once."""
    sandbox, indexed = form_cluster(real_sandbox(3)), [f"indexed{number}" for number in range(4)]
    put(sandbox, FIRST, "/orders?q=4")
    fill(sandbox, "orders")
    for database in indexed:
        put(sandbox, FIRST, f"/{database}?q=1")
        fill(sandbox, database, BULK // 4)
        put(sandbox, FIRST, f"/{database}/_design/by", VIEW)
    start_replications(sandbox)
    named = copies(sandbox)
    with writing_client(sandbox, "orders"):
        kill_when(sandbox, lambda _: lists(sandbox, "orders", "fill"), "scale", "--replicas=5")
        assert "to build indexes" not in move(sandbox, "scale", "--replicas=5").err
        assert {name for name, _ in copies(sandbox)} == {n.name for n in sandbox.nodes.values()}
        pods = {node.name: pod for pod, node in sandbox.nodes.items()}
        new = [(pods[name], path) for name, path in copies(sandbox) - named if "/indexed" in path]
        assert new
        for pod, path in new:
            view = f"/_node/_local/{path.replace('/', '%2F')}/_design/by/_view/all"
            assert ask(sandbox, pod, f"{view}?update=false&limit=0")["total_rows"] == BULK // 4
        assert_no_push_is_repeated(sandbox)
        named |= copies(sandbox)
        move(sandbox, "scale", "--replicas=3")
    assert_no_push_is_repeated(sandbox)
    assert copies(sandbox) <= files(sandbox) <= named | copies(sandbox)  # old files stay
    assert_replications_run(sandbox)
    run(sandbox, "check").expect(0)


def test_one_node_becomes_three_and_one_again(real_sandbox):
    """Each range gets more copies, and the new nodes choose their replications before the old one.
    Then the copies are dropped, also after a kill."""
    sandbox = form_cluster(real_sandbox(1))
    put(sandbox, FIRST, "/orders?q=2")
    fill(sandbox, "orders")
    start_replications(sandbox)
    if ask(sandbox, FIRST, "/")["version"].startswith("3.3"):
        time.sleep(65)  # in its first minute, a node chooses sooner. Later ones follow the maps
    with writing_client(sandbox, "orders"):
        move(sandbox, "scale", "--replicas=3")
        assert len(copies(sandbox)) == 3 * len({path for _, path in copies(sandbox)})
        assert files(sandbox) == copies(sandbox)
        assert_replications_run(sandbox)
        # If two requests create a file at once, one fails. CouchDB's next try finds the file.
        assert [line for line in failed_pushes(sandbox) if "{file_exists," not in line] == []
        assert_no_push_is_repeated(sandbox)

        put(sandbox, FIRST, "/orders/_local/checkpoint", {"seq": 7})
        configure(sandbox, sandbox.pods, "cluster/n", "1")
        start_replications_without_documents(sandbox)
        words = "scale", "--replicas=1", "--allow-one-copy"
        warnings = run(sandbox, *words, "--dry-run").json["warnings"]
        assert "Replications without a document end" in str(warnings)
        kill_when(sandbox, lambda log: "Restarted CouchDB" in log, *words)
        move(sandbox, *words)
    assert {name for name, _ in copies(sandbox)} == {sandbox.nodes[FIRST].name}
    assert ask(sandbox, FIRST, "/orders/_local/checkpoint")["seq"] == 7
    run(sandbox, "check", "--allow-one-copy").expect(0)
    start_replications_without_documents(sandbox)


def test_a_killed_drain_of_single_copies_of_a_purge_limit_and_of_replications(real_sandbox):
    """In ``orders``, the range with the quorum's placeholder has one copy, which can push to no
    other node. In ``partial``, the last range gets a placeholder, so CouchDB applies the limit
    without confirming it. The first range gets no write that saves the limit, so each restart could
    lose it."""
    sandbox, limit = form_cluster(real_sandbox(4)), "/partial/_purged_infos_limit"
    *staying, drained = sandbox.pods
    owner, words = staying[-1], ("drain", f"--pod={drained}")
    create_on(sandbox, "orders", *([pod] for pod in (drained, *staying)))
    fill(sandbox, "orders")
    for number in range(20):
        revision = ask(sandbox, FIRST, f"/orders/d{number}")["_rev"]
        ask(sandbox, FIRST, "/orders/_purge", "POST", {f"d{number}": [revision]})
    create_on(sandbox, "partial", [drained], [FIRST])
    put(sandbox, FIRST, limit, 5000)
    put(sandbox, FIRST, "/partial/_design/foo", {})  # it is in the last range
    start_replications(sandbox)
    named, drained_node = copies(sandbox), sandbox.nodes[drained].name
    with writing_client(sandbox, "orders"):
        kill_when(sandbox, lambda _: lists(sandbox, "orders", "quorum"), *words)
        sandbox.stop(owner)  # it forgets its redirects
        sandbox.start(owner)
        # It could have stopped before it got the shard map with the placeholder.
        wait_until(lambda: lists(sandbox, "orders", "quorum", owner))
        ask(sandbox, owner, "/orders/_sync_shards", "POST")
        wait_until(lambda: bool(failed_pushes(sandbox)), seconds=30)
        kill_when(sandbox, lambda _: not lists(sandbox, "partial", drained_node), *words)
        move(sandbox, *words)
    assert_no_push_is_repeated(sandbox)
    assert files(sandbox) == named | copies(sandbox)
    assert_replications_run(sandbox)
    sandbox.stop(drained)
    assert_replications_run(sandbox)
    for pod in staying:
        sandbox.stop(pod)
        sandbox.start(pod)
    sandbox.start(drained)
    form_cluster(sandbox)
    assert [ask(sandbox, pod, limit) for pod in staying] == [5000] * 3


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
    process = start_move(sandbox, "rebalance")
    wait_until(lambda: "couchdb-3" in str(ask(sandbox, FIRST, "/small/_shards")), 300)
    own = sum("/small." in path for path in ask(sandbox, "couchdb-3", "/_node/_local/_all_dbs"))
    # Without a flush, the counter is up to 10 s old, and null on a node that has just started.
    counter = "/_node/_local/_stats/couchdb/mrview/map_doc?flush=true"
    mapped = ask(sandbox, "couchdb-3", counter)["value"]
    assert mapped >= own * TINY_FILE_DOCUMENTS / 8 * 0.8 > 0
    ended = process.wait(MOVE_SECONDS).expect(0)
    seconds_left = [int(left) for left in re.findall(r"indexes: (\d+) s left", ended.err)]
    assert min(seconds_left, default=65) > 10, "it has waited for CouchDB's back-off"
