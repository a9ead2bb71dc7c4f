"""``check --write-test`` finds nodes that cannot write, and leaves no test document behind.

A node with a full volume passes a check that only reads. The write test must notice such a node,
and must clean up even if a response is lost or a node dies.
"""

import itertools
import math

import pytest

from couchdiscover.commands.check.write_test import CLUSTER_DB, NODE_LOCAL_DB, TEST_ID_PREFIX
from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, intercept, put


def contents(sandbox):
    """Returns what a test could leave: databases, also deleted ones, changes and documents."""
    documents = ask(sandbox, "couchdb-0", f"{CLUSTER_DB}/_all_docs")["rows"]
    # CouchDB itself creates this design document soon after the database.
    found: list[object] = [row["id"] for row in documents if row["id"] != "_design/_auth"]
    for pod in sandbox.pods:
        found.append(ask(sandbox, pod, "/_node/_local/_dbs/_changes")["results"])
        for database in (NODE_LOCAL_DB, CLUSTER_DB):
            rows = ask(sandbox, pod, f"{database}/_local_docs")["rows"]
            found += [row["id"] for row in rows if row["id"].startswith(TEST_ID_PREFIX)]
    return found


def test_it_passes_and_leaves_nothing(any_sandbox):
    sandbox = form_cluster(any_sandbox(3))
    before = contents(sandbox)
    for database in (NODE_LOCAL_DB, CLUSTER_DB):
        put(sandbox, "couchdb-1", f"{database}/{TEST_ID_PREFIX}1700000000-killed", {})
    run(sandbox, "check", "--write-test").expect(0, "write test passed on 3 nodes")
    assert contents(sandbox) == before


def test_each_node_is_written_through_and_read_through_another(make_sandbox):
    ended = run(form_cluster(make_sandbox(3)), "check", "--wait", "--write-test")
    requests = [
        request
        for request in ended.requests
        if request.path.startswith(f"{CLUSTER_DB}/{TEST_ID_PREFIX}")
    ]
    pods = {
        method: [request.pod[-1] for request in requests if request.method == method]
        for method in ("PUT", "GET")
    }
    assert pods == {"PUT": ["0", "1", "2"], "GET": ["1", "2", "0"]}


def test_a_full_volume_fails_the_write_test_but_not_a_plain_check(sandbox):
    full = Response(500, {"error": "badmatch", "reason": "{error,enospc}"})

    def refuse(pod, request):
        if pod == "couchdb-1" and request.is_write and request.path.startswith(NODE_LOCAL_DB):
            return Wire((60.0,)) if "/_local/couchdiscover" in request.path else full
        return None

    intercept(sandbox, refuse)
    assert run(sandbox, "check").code == 0
    ended = run(sandbox, "check", "--write-test").expect(3)
    assert "The disks of these pods are full: couchdb-1 (enospc)." in ended.last_line


@pytest.mark.parametrize(("free", "code"), [(48_000, 3), (400_000, 3), (2_000_000, 0)])
def test_room_for_a_small_document_is_not_enough(sandbox, free, code):
    written = []

    def fill(pod, request):
        if pod == "couchdb-1" and request.method == "PUT" and NODE_LOCAL_DB in request.path:
            written.append(len(request.body))
            return Response(500, {"error": "enospc", "reason": ""}) if sum(written) > free else None
        return None

    intercept(sandbox, fill)
    ended = run(sandbox, "check", "--write-test").expect(code)
    assert ended.json["docs_url"].endswith("#a-disk-is-full") is bool(code)


def test_a_node_that_does_not_see_the_write(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    missing = Response(404, {"error": "not_found", "reason": "missing"})

    def hide_document(pod, request):
        is_test_document = request.path.startswith(f"{CLUSTER_DB}/{TEST_ID_PREFIX}")
        return missing if pod == "couchdb-1" and is_test_document else None

    intercept(sandbox, hide_document)
    run(sandbox, "check", "--write-test").expect(3, "read through couchdb-1")


def test_nothing_is_written_to_a_cluster_that_is_not_ready(make_sandbox):
    for nodes in (0, 2):
        run(make_sandbox(nodes), "check", "--write-test").expect(3, written=set())


def test_a_node_dies_after_its_write(sandbox):
    before, written = contents(sandbox), list[str]()

    def die(pod, request, proceed):
        if pod in written:
            return Wire(reset=True)
        if request.method == "PUT" and request.path.startswith(f"{CLUSTER_DB}/{TEST_ID_PREFIX}"):
            written.append(pod)
        return proceed()

    sandbox.intercept = die
    assert run(sandbox, "check", "--write-test").code == 3
    sandbox.intercept = None
    assert contents(sandbox) == before


def test_a_copy_that_deletes_late(sandbox):
    deleted = list[str]()

    def list_once_more(_, request):
        if request.method == "DELETE":
            deleted.append(request.path[request.path.index(TEST_ID_PREFIX) :])
        elif deleted and "_local_docs" in request.path:
            return Response(200, {"rows": [{"key": deleted.pop()}]})
        return None

    intercept(sandbox, list_once_more)
    run(sandbox, "check", "--write-test").expect(0)
    assert deleted == []


def test_a_document_that_stays_after_its_deletion(make_sandbox):
    """The list also has a document whose id has no time. It is not ours, and must stay."""
    sandbox = form_cluster(make_sandbox(1))
    foreign = f"{NODE_LOCAL_DB}/{TEST_ID_PREFIX}by-hand"
    put(sandbox, "couchdb-0", foreign, {})

    def ignore_deletion(_, request):
        is_ignored = request.method == "DELETE" and request.path.startswith(CLUSTER_DB)
        return Response(200, {"ok": True}) if is_ignored else None

    intercept(sandbox, ignore_deletion)
    run(sandbox, "check", "--write-test").expect(3, "the document was not deleted")
    assert ask(sandbox, "couchdb-0", foreign)


@pytest.mark.parametrize(("database", "losses", "code"), [("", 1, 0), (CLUSTER_DB, math.inf, 3)])
def test_a_write_whose_answer_is_lost_is_repeated_and_deleted(sandbox, database, losses, code):
    before, writes = contents(sandbox), itertools.count()

    def lose_answer(_, request, proceed):
        answer = proceed()
        is_meant = request.method == "PUT" and request.path.startswith(database)
        return Wire(reset=True) if is_meant and next(writes) < losses else answer

    sandbox.intercept = lose_answer
    run(sandbox, "check", "--write-test").expect(code)
    assert next(writes) > 0
    assert contents(sandbox) == before
