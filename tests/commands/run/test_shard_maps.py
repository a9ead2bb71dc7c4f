"""A node is verified only when it has received the shard maps that the other nodes had.

Until then it would tell clients that existing databases do not exist. The wait must still end if
CouchDB's replication is stuck, or if clients keep creating databases.
"""

import itertools
import re

import pytest

from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, intercept, put, send_request
from tests.support.setups.orders import with_local_documents

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


NEW = "couchdb-3"
DATABASES = [f"db{number}" for number in range(8)]


def with_databases(make, seconds_a_map=1.0):
    sandbox = form_cluster(make(3))
    for database in DATABASES:
        put(sandbox, "couchdb-0", f"/{database}?q=1")
    sandbox.slow_down_maps(seconds_a_map)
    return sandbox


def knows(sandbox, pod):
    return [name for name in ask(sandbox, pod, "/_all_dbs") if name in DATABASES]


@pytest.mark.parametrize("pod", [NEW, None])
def test_a_new_node_gets_all_maps_although_that_takes_longer_than_the_timeout(make_sandbox, pod):
    sandbox = with_databases(make_sandbox)
    sandbox.scale(4)
    ended = run(sandbox, "--timeout=3s", pod=pod).expect(0)
    assert knows(sandbox, NEW) == DATABASES
    assert "Receiving shard maps: 10 of 10 shard maps done" in ended.err


def test_maps_that_do_not_arrive(make_sandbox):
    sandbox = with_databases(make_sandbox, seconds_a_map=100)
    sandbox.scale(4)
    run(sandbox, "--timeout=1s", pod=NEW)
    sandbox.network.skip(250)  # it has the system databases now
    for words, pod in [("run", NEW), ("run", None), ("check --wait", None)]:
        ended = run(sandbox, *words.split(), "--timeout=2s", pod=pod).expect(4)
        assert f"{NEW} to have all shard maps" in ended.last_line
    assert run(sandbox, "check").code == 3
    hook = run(sandbox, "--timeout=2s", "--no-wait-for-copies", pod=NEW).expect(0)
    assert "to have all shard maps" in str(hook.json["warnings"])
    member = run(sandbox, pod="couchdb-0")
    assert member.json["elapsed_seconds"] < 3, "another node's maps keep no pod out"


@pytest.mark.parametrize(
    ("command", "pod"), [("run", "couchdb-2"), ("run", None), ("rebalance", None)]
)
def test_maps_are_copied_if_replication_is_stuck(make_sandbox, command, pod):
    """Seen on real nodes of 3.3.1, for over five minutes."""
    sandbox = with_databases(make_sandbox, seconds_a_map=1e6)
    sandbox.stop("couchdb-2")
    ask(sandbox, "couchdb-0", f"/{DATABASES[0]}", "DELETE")
    put(sandbox, "couchdb-0", "/new?q=1")
    sandbox.start("couchdb-2")
    ended = run(sandbox, command, pod=pod).expect(0)
    assert "copy_shard_maps" in ended.step_kinds, ended.last_line
    assert knows(sandbox, "couchdb-2") == DATABASES[1:]
    assert send_request(sandbox, "couchdb-2", "/new").ok


def test_a_returning_node_learns_of_deletions(make_sandbox):
    sandbox = with_databases(make_sandbox)
    sandbox.stop("couchdb-2")
    for database in DATABASES[1:]:
        ask(sandbox, "couchdb-0", f"/{database}", "DELETE")
    sandbox.start("couchdb-2")
    assert send_request(sandbox, "couchdb-2", f"/{DATABASES[-1]}").ok
    assert run(sandbox, pod="couchdb-2").code == 0
    assert knows(sandbox, "couchdb-2") == DATABASES[:1]


def test_missing_maps_stay_missing_if_the_other_nodes_stop_to_answer(make_sandbox):
    sandbox = with_databases(make_sandbox)
    sandbox.scale(4)

    def fail_peers(pod, _request):
        is_late = len(sandbox.node(NEW).dbs.docs) > 4
        return Response(500, {"error": "busy"}) if is_late and pod in sandbox.pods[:3] else None

    intercept(sandbox, fail_peers)
    assert run(sandbox, pod=NEW).code == 0
    assert knows(sandbox, NEW) == DATABASES


def test_databases_that_come_and_go_keep_no_new_pod_out(make_sandbox):
    """The new node lacks the latest database at each moment."""
    sandbox, numbers = with_databases(make_sandbox, 0.1), itertools.count()
    sandbox.scale(4)

    def churn(pod, request):
        if pod == NEW and request.path.endswith(("/_all_dbs", "/_dbs/_all_docs")):
            number = next(numbers)
            sandbox.ask("couchdb-0", "PUT", f"/temporary{number}?q=1")
            sandbox.ask("couchdb-0", "DELETE", f"/temporary{number - 3}")

    intercept(sandbox, churn)
    ended = run(sandbox, "--timeout=10s", pod=NEW).expect(0)
    assert "timeout" not in ended.last_line


def test_the_only_other_member_is_in_another_statefulset(make_sandbox):
    sandbox = with_databases(make_sandbox)
    other = make_sandbox(1, statefulset="zone-b", beside=sandbox)
    put(other, "zone-b-0", f"/_node/_local/_nodes/{sandbox.nodes['couchdb-0'].name}", {})
    sandbox.network.skip(2.5)

    def fail_relayed_reads(_pod, request):
        is_relayed = re.match("/_node/couchdb@.*/_dbs/_all_docs", request.path)
        return Response(500, {"error": "busy"}) if is_relayed else None

    intercept(other, fail_relayed_reads)
    assert run(other, "--timeout=1s", pod="zone-b-0").code == 4
    other.intercept = None
    assert run(other, pod="zone-b-0").code == 0
    assert knows(other, "zone-b-0") == DATABASES


@pytest.mark.parametrize("pod", ["couchdb-3", None])
def test_an_empty_node_gets_stalled_shard_maps(make_sandbox, pod):
    sandbox = with_local_documents(make_sandbox)
    sandbox.slow_down_maps(1e6)
    sandbox.scale(4)
    assert "copy_shard_maps" in run(sandbox, "--timeout=30s", pod=pod).expect(0).step_kinds
