"""The summary that a dry run prints before any data is moved.

An operator approves the change on the basis of this summary, so the real run must not copy, wait or
restart differently from what the summary says.
"""

import re
from collections import Counter

import pytest

from couchdiscover.commands.move.phases import REQUEST_SECONDS
from couchdiscover.couch.releases import Behaviour
from tests.support.running.runs import form_cluster, on_terminal, run
from tests.support.setups.move_trouble import interrupt_when_named
from tests.support.setups.nodes import ask, create_database_on
from tests.support.setups.places import place
from tests.support.setups.scaling import add_pending_pods, with_data
from tests.support.setups.situations import configure

AS_TEXT = "--output=text"
COLUMNS = 80


def stored_copies(sandbox):
    """Returns the database, node name and range of each copy in the shard maps."""
    rows = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
    return {
        (row["id"], name, range_)
        for row in rows
        for name, ranges in row["doc"].get("by_node", {}).items()
        for range_ in ranges
    }


def copies_by_pod(sandbox):
    pods = {node.name: pod for pod, node in sandbox.nodes.items()}
    return Counter(pods[name] for _, name, _ in stored_copies(sandbox))


def targets(ended, kind):
    return [step["target"] for step in ended.json["steps"] if step["step"] == kind]


def assert_runs_as_planned(sandbox, command, waits):
    """Compares the summary with the real run, which must wait so many times for old requests."""
    planned = run(sandbox, *command.split(), "--dry-run").expect(3, written=set())
    summary, pods = planned.json["summary"], planned.json["summary"]["pods"]
    assert Counter({pod["pod"]: pod["copies"] for pod in pods}) == copies_by_pod(sandbox)
    before = stored_copies(sandbox)
    ended = run(sandbox, *command.split()).expect(0)
    losing_copies = {database for database, _, _ in before - stored_copies(sandbox)}
    can_link = sandbox.node("couchdb-0").has(Behaviour.FEEDS_SURVIVE_REMOVED_COPIES)
    assert summary["databases_with_rewinds"] == (0 if can_link else len(losing_copies))
    assert "summary" not in ended.json
    assert Counter({pod["pod"]: pod["copies_after"] for pod in pods}) == copies_by_pod(sandbox)
    assert summary["restarts"] == sorted({*targets(ended, "restart_node")})
    assert summary["copies_to_copy"] == len(targets(ended, "copy_shards"))
    assert summary["copies_to_drop"] == len(targets(ended, "drop_copy"))
    assert summary["wait_seconds"] == waits * REQUEST_SECONDS
    simulated_seconds = ended.json["elapsed_seconds"]
    assert summary["wait_seconds"] <= simulated_seconds < (waits + 1) * REQUEST_SECONDS


@pytest.mark.parametrize(
    ("nodes", "command", "waits"),
    [
        (4, "drain --pod=couchdb-1", 2),
        # All pods share a Kubernetes node. If the dry run placed the new one elsewhere, it would
        # move a copy of every range to spread it.
        pytest.param(3, "scale --replicas=4", 1, marks=pytest.mark.slow),
        pytest.param(3, "scale --replicas=5", 1, marks=pytest.mark.slow),
        pytest.param(4, "scale --replicas=3 --phase=before", 2, marks=pytest.mark.slow),
    ],
)
def test_the_run_does_what_the_summary_says(make_sandbox, nodes, command, waits):
    assert_runs_as_planned(with_data(make_sandbox, nodes), command, waits)


@pytest.mark.slow
def test_a_rebalance_restarts_nothing(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    assert_runs_as_planned(sandbox, "scale --replicas=4 --no-rebalance", waits=0)
    assert_runs_as_planned(sandbox, "rebalance", waits=1)


@pytest.mark.slow
def test_added_copies_need_no_wait(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    create_database_on(sandbox, {sandbox.nodes[pod].name for pod in sandbox.pods[:2]})
    assert_runs_as_planned(sandbox, "rebalance", waits=0)


@pytest.mark.slow
def test_a_range_on_two_leaving_pods_waits_in_two_rounds(make_sandbox):
    sandbox = with_data(make_sandbox, 5)
    create_database_on(sandbox, {sandbox.nodes[pod].name for pod in sandbox.pods[3:]})
    assert_runs_as_planned(sandbox, "scale --replicas=3", waits=3)


@pytest.mark.slow
def test_dropped_copies_are_not_copied(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    assert_runs_as_planned(sandbox, "scale --replicas=2", waits=2)


@pytest.mark.slow
def test_the_summary_includes_the_moves_of_an_interrupted_drain(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    interrupt_when_named(sandbox, "drain", "--replicas=3")
    sandbox.network.skip(REQUEST_SECONDS)  # the lease of the interrupted run ends
    assert_runs_as_planned(sandbox, "drain --replicas=3", waits=3)


@pytest.mark.slow
def test_the_waits_include_a_slow_readiness_probe(make_sandbox):
    sandbox, period, failures = with_data(make_sandbox, 4), 30, 3
    probe = {"periodSeconds": period, "failureThreshold": failures}
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}, **probe})
    waits = run(sandbox, "drain", "--replicas=3", "--dry-run").json["summary"]["wait_seconds"]
    simulated_seconds = run(sandbox, "drain", "--replicas=3").expect(0).json["elapsed_seconds"]
    assert period * failures + REQUEST_SECONDS <= waits <= simulated_seconds


def test_the_summary_warns_of_feeds_only_if_copies_leave_an_older_release(make_sandbox):
    words = ("scale", "--replicas=4", "--dry-run", AS_TEXT)
    assert "Feeds:" not in run(with_data(make_sandbox, 3), *words).expect(3).out
    sandbox = with_data(make_sandbox, 3, version="3.5.2")
    assert "Feeds:    `_changes` could start again from zero in " in run(sandbox, *words).out
    assert "Feeds:" not in run(sandbox, *words, "--no-rebalance").out


def test_the_copies_of_an_unread_pod_count_for_the_feeds(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    dead = sandbox.nodes["couchdb-3"].name
    on_dead_pod = {database for database, name, _ in stored_copies(sandbox) if name == dead}
    sandbox.stop("couchdb-3")
    planned = run(sandbox, "scale", "--replicas=3", "--remove-unread=couchdb-3", "--dry-run")
    assert planned.json["summary"]["databases_with_rewinds"] == len(on_dead_pod) > 0


def test_a_plan_ends_with_its_advice_and_only_a_failure_with_a_link(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    for words in (
        "scale --replicas=3 --dry-run",
        "drain --replicas=3 --dry-run",
        "plan --ensure-db=a",
    ):
        planned = run(sandbox, *words.split(), AS_TEXT).expect(3)
        assert planned.last_line.startswith("Changes needed: ")
        assert "Planned steps:" in planned.out
        assert "Details:" not in planned.out
    assert "Details:" in run(sandbox, "drain", "--replicas=2", "--dry-run", AS_TEXT).expect(6).out


def test_sizes_that_were_not_read_are_unknown(make_sandbox):
    words = "scale", "--replicas=4", "--no-rebalance", "--dry-run"
    sandbox = with_data(make_sandbox, 3)
    *old, new = run(sandbox, *words).json["summary"]["pods"]
    assert {(pod["bytes"], pod["bytes_after"]) for pod in old} == {(None, None)}
    assert (new["copies"], new["bytes_after"], new["change"]) == (0, 0, "added")
    assert re.search(r"couchdb-0 +\d+ +\d+ +unknown +unknown\n", run(sandbox, *words, AS_TEXT).out)


def test_a_pod_that_does_not_answer_keeps_its_message(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    add_pending_pods(sandbox, 4)
    text = run(sandbox, "scale", "--replicas=5", "--dry-run", AS_TEXT).out
    assert re.search(r"couchdb-3( +unknown){4}\n", text)
    assert "Expected couchdb-3" in text


def test_only_the_json_and_the_debug_log_name_each_copy(make_sandbox):
    sandbox, words = with_data(make_sandbox, 4), ("drain", "--replicas=3", "--dry-run")
    steps = run(sandbox, *words).json["steps"]
    copies = [step["message"] for step in steps if step["step"] == "copy_shards"]
    usual = run(sandbox, *words, AS_TEXT, "--log-level=INFO")
    assert "shards/" not in usual.out + usual.err
    assert f"To copy:  {len(copies)} shard copies" in usual.out
    assert usual.out.count("POD ") == 1
    debug = run(sandbox, *words, AS_TEXT, "--log-level=DEBUG")
    assert all(message in debug.err for message in copies)


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(3, 5), (5, 3)])
def test_the_plan_fits_a_terminal(make_sandbox, old, new):
    sandbox = with_data(make_sandbox, old)
    lines = on_terminal(sandbox, "scale", f"--replicas={new}", "--dry-run", columns=COLUMNS)
    plan = lines[next(number for number, line in enumerate(lines) if "COPIES NOW" in line) :]
    assert max(map(len, plan)) <= COLUMNS
    assert not any("CONNECTED" in line for line in lines)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(
    ("before", "after"), [("a", "aaa"), ("aba", "abab"), ("aba", "ababa"), ("abc", "abcde")]
)
def test_new_pods_are_expected_to_share_kubernetes_nodes_if_the_others_do(
    make_sandbox, before, after
):
    sandbox = with_data(make_sandbox, len(before))
    place(sandbox, after, "nodeName")
    words = "scale", f"--replicas={len(after)}"
    pods = run(sandbox, *words, "--dry-run").json["summary"]["pods"]
    run(sandbox, *words).expect(0)
    assert Counter({pod["pod"]: pod["copies_after"] for pod in pods}) == copies_by_pod(sandbox)
