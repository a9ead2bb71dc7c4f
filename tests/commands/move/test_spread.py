"""Moves keep each range spread over zones and Kubernetes nodes, and follow CouchDB's placement.

Otherwise a move could put the copies of a range in one zone, and nobody would notice until that
zone fails. If a drain cannot avoid narrowing the spread, it must warn.
"""

import pytest

from tests.support.checks.advice import assert_readable, succeed
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, create_large_database, put, start_in_order
from tests.support.setups.places import place, places_of
from tests.support.setups.situations import configure, make_cluster, pass_time, set_zones

FIRST = {("orders", "first")}


def zones_in_couchdb(sandbox):
    paths = (f"/_node/_local/_nodes/{node.name}" for node in sandbox.nodes.values())
    return [ask(sandbox, "couchdb-0", path).get("zone") for path in paths]


@pytest.mark.slow
@pytest.mark.parametrize("field", ["zone", "nodeName"])
def test_scaling_keeps_each_range_everywhere(make_sandbox, field):
    sandbox = make_cluster(make_sandbox)
    place(sandbox, "abcab", field)
    for replicas in (5, 3):
        ended = run(sandbox, "scale", f"--replicas={replicas}").expect(0)
        assert "copy_shards" in ended.step_kinds, ended.last_line
        assert (places_of(sandbox, "abcab"), ended.json["warnings"]) == ({"abc"}, [])
    assert_readable(sandbox, FIRST)


@pytest.mark.slow
def test_zones_are_named_as_the_reason_for_uneven_pods(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    create_large_database(sandbox, "main")
    place(sandbox, "abcaa")
    run(sandbox, "scale", "--replicas=5").expect(0, "so that ranges stay spread over zones")


def test_the_spread_is_not_blamed_if_a_new_cluster_has_nothing_worth_moving(make_sandbox):
    """A copy could move from couchdb-0 to couchdb-3 without narrowing the spread."""
    sandbox = form_cluster(make_sandbox(3))
    place(sandbox, "abca", "nodeName")
    ended = run(sandbox, "scale", "--replicas=4").expect(0, "balanced as far as moves help")
    assert "copy_shards" not in ended.step_kinds


@pytest.mark.slow
def test_a_drain_without_a_choice_warns(make_sandbox):
    sandbox = make_cluster(make_sandbox)
    place(sandbox, "abca")
    succeed(sandbox, "scale --replicas=4")
    for command in ("drain --pod=couchdb-2 --dry-run", "drain --pod=couchdb-2"):
        ended = run(sandbox, *command.split())
        assert "spread over fewer of them than before" in ended.json["warnings"][0]
    ended.expect(0)
    assert places_of(sandbox, "abca") == {"aab"}
    assert "copies_concentrated" not in run(sandbox, "check").problems


@pytest.mark.parametrize(("letters", "field"), [("aaaa", "nodeName"), ("aabb", "zone"), ("", "")])
def test_no_warning_if_no_move_helps(make_sandbox, letters, field):
    sandbox = make_cluster(make_sandbox, 4)
    place(sandbox, letters, field)
    assert "copies_concentrated" not in run(sandbox, "check").problems


def test_the_zones_are_shown(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    assert "ZONE" not in run(sandbox, "check", "--output=text").out
    place(sandbox, "ab")
    assert [node["zone"] for node in run(sandbox, "check").json["nodes"]] == ["a", "b"]
    rows = run(sandbox, "check", "--output=text").out.splitlines()[:3]
    assert [row.split()[-1] for row in rows] == ["ZONE", "a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("placement", "expected"), [("a:1,b:2", "abb"), ("a:2,b:2", "aabb"), ("b:1", "aab")]
)
def test_older_databases_follow_the_placement(make_sandbox, placement, expected):
    """The placement takes priority over spreading the copies, but no copy is dropped for it."""
    sandbox = make_cluster(make_sandbox)
    sandbox.scale(5)
    succeed(sandbox, "run")
    set_zones(sandbox, "aaabb")
    place(sandbox, "xyzzz")
    configure(sandbox, sandbox.pods, "cluster/placement", placement)
    succeed(sandbox, "rebalance")
    assert places_of(sandbox, "aaabb") == {expected}
    assert run(sandbox, "rebalance").steps == []
    assert_readable(sandbox, FIRST)


@pytest.mark.parametrize("in_pods", [False, True])
def test_run_sets_the_zones_that_the_placement_names(newest_or_real, in_pods):
    sandbox = start_in_order(newest_or_real(3, ini={"cluster": {"placement": "a:1,b:1"}}))
    place(sandbox, "abc")
    for pod in sandbox.pods if in_pods else [None]:
        run(sandbox, pod=pod).expect(0)
    assert zones_in_couchdb(sandbox) == ["a", "b", None]
    put(sandbox, "couchdb-2", "/orders")
    assert (places_of(sandbox, "abc"), run(sandbox).steps) == ({"ab"}, [])


def test_run_overwrites_no_zone_and_sets_no_placement(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    place(sandbox, "aa")
    assert run(sandbox).steps == []
    set_zones(sandbox, "ab")
    configure(sandbox, sandbox.pods, "cluster/placement", "a:1,b:1")
    sandbox.lose_volume("couchdb-1")
    succeed(sandbox, "run")
    pass_time(sandbox)
    assert zones_in_couchdb(sandbox) == ["a", "b"]

    place(sandbox, "aab")
    sandbox.scale(3)
    configure(sandbox, ["couchdb-2"], "cluster/placement", "a:1,b:1")
    succeed(sandbox, "run")
    assert zones_in_couchdb(sandbox) == ["a", "b", "b"]


def test_the_first_pod_of_a_rollout_with_a_placement_can_create_databases(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    place(sandbox, "abc")
    sandbox.replace("couchdb-2")
    configure(sandbox, ["couchdb-2"], "cluster/placement", "a:1,b:1,c:1")
    assert run(sandbox, pod="couchdb-2").code == 0
    put(sandbox, "couchdb-2", "/orders")
    assert places_of(sandbox, "abc") == {"abc"}
