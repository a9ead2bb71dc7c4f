"""A rebalance restarts nodes only if a range loses all copies that a slow upload could write to.

What could go wrong: an upload is confirmed by old files alone, a kill makes the next run forget
where the range was, an ordinary scale-up restarts a node, or the plan hides a restart.
"""

import socket
import time
from base64 import b64encode
from contextlib import suppress

import pytest

from couchdiscover.commands.move.phases import nodes_to_restart
from couchdiscover.couch.records import EARLIER_KEY, EARLIER_SECONDS
from couchdiscover.couch.shards import has_hash
from couchdiscover_sandbox.http import Response
from tests.support.checks.guard import Guard
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.documents import paths_by_pod, write
from tests.support.setups.nodes import ask, intercept, put, send_request
from tests.support.setups.situations import configure

FIRST = "couchdb-0"
REBALANCE = "rebalance", "--allow-one-copy"


def grown(make, before, after, n=3, documents=800):
    sandbox = form_cluster(make(before))
    put(sandbox, FIRST, f"/orders?q=8&n={min(n, before)}")
    write(sandbox, "orders", range(documents))
    sandbox.scale(after)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", str(n))
    return sandbox


def planned_restarts(sandbox):
    return list(run(sandbox, *REBALANCE, "--dry-run").json["summary"]["restarts"])


def restarts(sandbox):
    guard = Guard(sandbox)
    steps = run(sandbox, *REBALANCE).expect(0).json["steps"]
    assert guard.harmful == []
    return {step["target"] for step in steps if step["step"] == "restart_node"}


@pytest.mark.parametrize(
    ("owners", "cordoned", "restarting"),
    [("abcd", "", ""), ("abcd", "a", "a"), ("adef", "", "abc"), ("adef", "a", "abc")],
)
def test_all_earlier_nodes_restart_when_the_last_of_them_leaves(owners, cordoned, restarting):
    assert nodes_to_restart("a", [*owners], [*"abc"], frozenset(cordoned)) == {*restarting}


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 4), (3, 5), (3, 6)])
def test_an_ordinary_scale_up_restarts_no_node(make_sandbox, before, after):
    sandbox = grown(make_sandbox, before, after)
    assert planned_restarts(sandbox) == []
    assert restarts(sandbox) == set()


@pytest.mark.parametrize("n", [1, 3])
def test_the_only_earlier_node_restarts_as_planned(make_sandbox, n):
    sandbox = grown(make_sandbox, 1, 6, n)
    assert planned_restarts(sandbox) == [FIRST]
    assert restarts(sandbox) == {FIRST}


@pytest.mark.parametrize(("age", "restarting"), [(0, {FIRST}), (EARLIER_SECONDS, set())])
def test_the_next_run_knows_where_a_range_was(make_sandbox, age, restarting):
    """The first run has only added copies, so the shard map shows no move and three nodes."""
    sandbox = grown(make_sandbox, 1, 3)
    run(sandbox, *REBALANCE).expect(0)
    for database in ask(sandbox, FIRST, "/_all_dbs"):
        document = ask(sandbox, FIRST, f"/_node/_local/_dbs/{database}")
        if EARLIER_KEY in document:
            document[EARLIER_KEY]["time"] -= age
            put(sandbox, FIRST, f"/_node/_local/_dbs/{database}", document)
    sandbox.scale(5)
    form_cluster(sandbox)
    assert {*planned_restarts(sandbox)} == restarts(sandbox) == restarting


def test_a_run_that_is_killed_before_the_restart_leaves_it_to_the_next(make_sandbox):
    sandbox = grown(make_sandbox, 1, 2, n=1)

    def fail(_pod, request):
        return Response(500, {"error": "e"}) if request.path.endswith("/_restart") else None

    intercept(sandbox, fail)
    run(sandbox, *REBALANCE, "--timeout=100s").expect(4)
    assert planned_restarts(sandbox) == [FIRST]
    assert restarts(sandbox) == {FIRST}


@pytest.mark.slow
@pytest.mark.moves
def test_an_old_file_confirms_no_slow_upload(real_sandbox):
    sandbox = grown(real_sandbox, 1, 2, n=1)
    login = b64encode(f"{sandbox.deployment.user}:{sandbox.deployment.password}".encode()).decode()
    uploads = {}
    for _, path in paths_by_pod(sandbox, "orders"):
        names = (f"slow-{number}" for number in range(999))
        name = next(n for n in names if has_hash(path.split("%2F")[1], n, partitioned=False))
        uploads[name] = link = socket.create_connection(sandbox.address("couchdb-1"), timeout=90)
        head = f"PUT /orders/{name}/a HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {login}\r\n"
        link.sendall(f"{head}Content-Type: image/png\r\nContent-Length: 500000\r\n\r\n".encode())
    moving, left = start(sandbox, *REBALANCE, TEST_PATCHES="expect_short_requests"), 500_000

    def send(size):
        for link in uploads.values():
            with suppress(OSError):
                link.sendall(b"x" * size)

    while moving.poll() is None:
        send(1000)
        left -= 1000
        time.sleep(1)
    moving.wait().expect(0)
    send(left)
    confirmed = []
    for name, link in uploads.items():
        with link, suppress(OSError):
            confirmed += [name] if link.recv(200).startswith(b"HTTP/1.1 201") else []
    sandbox.restart(FIRST)
    assert [n for n in confirmed if not send_request(sandbox, FIRST, f"/orders/{n}/a").ok] == []
