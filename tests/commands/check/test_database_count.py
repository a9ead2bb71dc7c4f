"""Guards against an empty cluster that passes for a restored one, and a count that is too low."""

import pytest

from tests.support.running.runs import run
from tests.support.setups.nodes import ask, fail_requests, intercept, put, stop_pods
from tests.support.setups.orders import with_settled_orders
from tests.support.setups.shard_files import without_maps


def assert_count(sandbox, count, *words):
    ended = run(sandbox, *words)
    ended.expect(0, f"Application databases: {'unknown' if count is None else count}.")
    assert ended.json["application_databases"] == count


@pytest.mark.parametrize("command", ["check", "adopt"])
def test_system_databases_and_deleted_ones_are_not_counted(sandbox, command):
    assert_count(sandbox, 0, command)
    for database in ("_global_changes", "orders", "shop%2F_replicator", "deleted"):
        put(sandbox, "couchdb-0", f"/{database}")
    ask(sandbox, "couchdb-0", "/deleted", "DELETE")
    assert_count(sandbox, 2, command)


def test_adopt_counts_the_databases_whose_shard_maps_it_has_written(make_sandbox):
    restored = without_maps(make_sandbox, with_settled_orders(make_sandbox))
    assert run(restored, "check").json["application_databases"] is None
    assert_count(restored, 1, "adopt")


def test_a_clone_whose_replications_are_held_has_a_count(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    put(sandbox, "couchdb-0", "/_replicator/job", {"source": "http://a/b", "target": "http://a/c"})
    assert_count(sandbox.clone_into("copy", separate=True), 1, "adopt", "--replications=hold")


def test_shard_maps_that_cannot_be_read_give_no_count(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    intercept(sandbox, fail_requests(*sandbox.pods, path="/_node/_local/_dbs/_all_docs"))
    assert run(sandbox, "check").json["application_databases"] is None


def test_a_pod_that_is_stopped_or_gone_could_know_more_databases(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    stop_pods(sandbox, "couchdb-2")
    assert_count(sandbox, None, "check", "--for=serving")
    sandbox.scale(2)
    assert_count(sandbox, None, "check", "--for=serving")
    sandbox.scale(0)
    assert_count(sandbox, None, "check")
