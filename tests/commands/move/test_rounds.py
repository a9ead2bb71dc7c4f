"""How many rounds a move takes, which waits it needs, and what it says about its result.

A round is a group of moves that run together. These tests guard against unnecessary rounds and
waits, against skipping a necessary wait, and against dropping a surplus copy that has something
which the other copies lack.
"""

import re
import time

import pytest

from couchdiscover.commands.move.observe import MAX_CLOCK_SKEW_SECONDS
from couchdiscover.commands.move.phases import REQUEST_SECONDS
from couchdiscover.couch.records import MOVE_RECORD
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.http import Response
from tests.support.checks.advice import advised, assert_readable, stored_documents, succeed
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.move_trouble import ERROR, VIEW, answer_with
from tests.support.setups.nodes import (
    ask,
    create_database_on,
    create_large_database,
    intercept,
    put,
)
from tests.support.setups.places import layout
from tests.support.setups.situations import configure, make_cluster, pass_time

pytestmark = pytest.mark.slow

FINISHED = "Finished the moves"


def index_waits(ended):
    """Returns the number of rounds that have waited for CouchDB's indexer."""
    rounds = ended.err.split(FINISHED)
    return sum("to build indexes" in part for part in rounds)


@pytest.mark.parametrize("nodes", [4, 5, 7])
def test_a_first_installation_moves_nothing(make_sandbox, nodes):
    ended = run(make_sandbox(nodes), "scale", "--phase=after", "--ensure-db=a,b").expect(0)
    assert "copy_shards" not in ended.step_kinds


def on_both_leaving_pods(make):
    """Returns five nodes, and a database with a view whose range needs two rounds to leave."""
    sandbox = form_cluster(make(5))
    database = create_database_on(sandbox, {sandbox.nodes[pod].name for pod in sandbox.pods[3:]})
    put(sandbox, "couchdb-0", f"/{database}/_design/app", VIEW)
    pass_time(sandbox)
    return sandbox, database


def test_two_rounds_share_one_wait_and_name_their_phases(make_sandbox):
    sandbox, _ = on_both_leaving_pods(make_sandbox)
    documents = stored_documents(sandbox)
    ended = run(sandbox, "scale", "--replicas=3").expect(0)
    assert ended.err.count(FINISHED) == 2
    assert index_waits(ended) == 1
    assert_readable(sandbox, documents)
    progress = r"Moving .*, round (\d), phase \d of 5, ([a-z ]+): [\d.,]+ (\w+) left"
    lines = re.findall(progress, ended.err)
    phases = re.findall(r"(?:Round (\d), p|P)hase (\d) of 5: ", ended.err)
    assert phases == [*((round_, phase) for round_ in "12" for phase in "1234"), ("", "5")]
    assert {
        ("1", "copying", "kB"),
        ("1", "waiting for indexes", "s"),
        ("2", "waiting for old requests", "s"),
    } < {*lines}
    assert not re.search(r"\d of \d+ databases", ended.err)


def test_a_new_view_between_the_rounds_gets_its_wait(make_sandbox):
    sandbox, database = on_both_leaving_pods(make_sandbox)
    path = f"/{database}/_design/late"
    call_after_requests(sandbox, "/_restart", lambda: put(sandbox, "couchdb-0", path, VIEW), 0)
    ended = run(sandbox, "scale", "--replicas=3").expect(0)
    assert index_waits(ended) == 2


@pytest.mark.in_ci
def test_a_purge_between_the_rounds_stays(make_sandbox):
    sandbox, database = on_both_leaving_pods(make_sandbox)
    purge = {"secret": [ask(sandbox, "couchdb-0", f"/{database}/secret", "PUT", {})["rev"]]}
    pass_time(sandbox)
    path = f"/{database}/_purge"
    call_after_requests(
        sandbox, "/_restart", lambda: ask(sandbox, "couchdb-0", path, "POST", purge), 0
    )
    succeed(sandbox, "scale --replicas=3")
    pass_time(sandbox)
    assert (database, "secret") not in stored_documents(sandbox)


def test_views_that_answer_need_no_wait(make_sandbox):
    """``scale/test_real.py`` shows that real nodes answer if the file has the design document."""
    sandbox = form_cluster(make_sandbox(3))
    for number in range(4):
        put(sandbox, "couchdb-0", f"/db{number}?q=1")
        put(sandbox, "couchdb-0", f"/db{number}/_design/app", VIEW)
    pass_time(sandbox)
    answer_with(sandbox, Response(200, {"rows": []}), lambda request: "/_view/" in request.path)
    ended = run(sandbox, "scale", "--replicas=4").expect(0)
    assert "copy_shards" in ended.step_kinds
    assert index_waits(ended) == 0


# --- the result ---


def test_the_last_line_names_the_smallest_and_the_largest_pod(make_sandbox):
    sandbox = make_cluster(make_sandbox)
    span = r"from [\d.]+ .B on couchdb-\d to [\d.]+ .B on couchdb-\d\."
    assert re.search(f"is balanced, {span}", run(sandbox, "scale", "--replicas=4").last_line)
    sandbox = form_cluster(make_sandbox(3))
    create_large_database(sandbox, "main")
    for command in (["scale", "--replicas=5"], ["rebalance"]):
        line = run(sandbox, *command).last_line
        assert re.search(f"is uneven, {span} The ranges of main are too large to balance", line)


def test_replications_without_a_document_are_named(make_sandbox):
    sandbox = make_cluster(make_sandbox, 4)
    nodes = [node.name for node in sandbox.nodes.values()]
    jobs = [
        {"id": "1a+continuous", "node": nodes[3], "database": None},
        {"id": "2b", "node": nodes[3], "database": "_replicator"},
        {"id": "3c", "node": nodes[0], "database": None},
    ]
    answer_with(sandbox, Response(200, {"jobs": jobs}), lambda r: r.path == "/_scheduler/jobs")
    for command in ("drain --dry-run", "scale --dry-run", "scale"):
        (warning,) = run(sandbox, *command.split(), "--replicas=3").json["warnings"]
        assert "end with their pods: 1a+continuous on couchdb-3." in warning


@pytest.mark.parametrize(
    ("command", "is_broken"), [("drain", False), ("scale", False), ("scale", True)]
)
def test_our_own_restart_is_no_broken_replicator(make_sandbox, command, is_broken):
    """CouchDB cannot list its replications while a node boots."""
    sandbox, paths = make_cluster(make_sandbox, 4), set[str]()

    def fail(_, request):
        paths.add(request.path)
        fails = is_broken or "/_node/_local/_restart" in paths
        failure = Response(500, {"error": "unknown_error", "reason": "function_clause"})
        return failure if fails and request.path == "/_scheduler/jobs" else None

    intercept(sandbox, fail)
    ended = run(sandbox, command, "--replicas=3").expect(0)
    assert "restart_node" in ended.step_kinds
    assert ("Cannot tell whether replications" in str(ended.json["warnings"])) is is_broken


# --- fewer nodes than copies ---


def test_surplus_copies_are_dropped(make_sandbox):
    sandbox, command = make_cluster(make_sandbox, 4), "scale --replicas=1 --allow-one-copy"
    pass_time(sandbox)
    documents = stored_documents(sandbox)
    advised(sandbox, command, 6, "set `[cluster] n` to 1 on all nodes")
    configure(sandbox, sandbox.pods, "cluster/n", "1")
    advised(sandbox, "scale --replicas=1", 6, "--allow-one-copy")
    assert "drop " in advised(sandbox, f"{command} --dry-run", 3, "").last_line
    succeed(sandbox, command, "check --allow-one-copy")
    assert layout(sandbox, "orders") == [[0]] * 2
    assert_readable(sandbox, documents)


@pytest.mark.in_ci
def test_a_copy_is_dropped_only_when_the_others_have_everything(make_sandbox):
    """While the drain waits, one copy gets a document and a local one. Nothing replicates them."""
    sandbox = make_cluster(make_sandbox)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    shards = sandbox.node("couchdb-2").volume.shards
    path = min(path for path in shards if "/orders." in path)
    local = f"/_node/_local/{path.replace('/', '%2F')}/_local/checkpoint"

    def write():
        shards[path].put(Document.of("late", f"1-{'a' * 32}", {}))
        put(sandbox, "couchdb-2", local, {"seq": 7})

    call_after_requests(sandbox, "/_restart", write, 0)
    succeed(sandbox, "scale --replicas=2")
    for pod in sandbox.pods:
        assert "late" in sandbox.node(pod).volume.shards[path].docs
        assert ask(sandbox, pod, local)["seq"] == 7


@pytest.mark.in_ci
def test_no_copy_is_dropped_while_permissions_differ(make_sandbox):
    sandbox, security = make_cluster(make_sandbox), {"members": {"names": ["ann"]}}
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    # Each node gets another value, because CouchDB would spread a value that most copies have.
    for pod, value in (("couchdb-1", {"members": {"names": ["bob"]}}), ("couchdb-2", security)):
        for path in sandbox.node(pod).volume.shards:
            if "/orders." in path:
                put(sandbox, pod, f"/_node/_local/{path.replace('/', '%2F')}/_security", value)
    ended = run(sandbox, "scale", "--replicas=2", "--timeout=20s")
    ended.expect(4, "differ in `_security`. Set it again")
    put(sandbox, "couchdb-0", "/orders/_security", security)
    succeed(sandbox, "scale --replicas=2")
    assert ask(sandbox, "couchdb-1", "/orders/_security") == security


def test_a_cancelled_drain_drops_no_copy(make_sandbox):
    sandbox = make_cluster(make_sandbox)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    answer_with(sandbox, ERROR, lambda request: request.path.endswith("/_restart"))
    assert "drop_copy" in run(sandbox, "drain", "--replicas=2", "--timeout=20s").step_kinds
    sandbox.intercept = None
    succeed(sandbox, "drain --cancel")
    assert layout(sandbox, "orders") == [[0, 1, 2]] * 2
    assert "moves_unfinished" not in run(sandbox, "check").problems


@pytest.mark.in_ci
@pytest.mark.parametrize(("age", "waits"), [(REQUEST_SECONDS / 2, True), (REQUEST_SECONDS, False)])
def test_a_repeated_drain_allows_for_an_earlier_clock_that_was_behind(make_sandbox, age, waits):
    sandbox = make_cluster(make_sandbox, 4)
    succeed(sandbox, "drain --replicas=3")
    record = ask(sandbox, "couchdb-3", MOVE_RECORD)
    with sandbox.network.simulated():
        left_at = time.time() - age - MAX_CLOCK_SKEW_SECONDS
        put(sandbox, "couchdb-3", MOVE_RECORD, {**record, "time": left_at})
    simulated_seconds = run(sandbox, "drain", "--replicas=3").expect(0).json["elapsed_seconds"]
    assert (simulated_seconds >= REQUEST_SECONDS) is waits
