"""Checks that the check of our promises, which runs behind all tests, is able to fail.

The tests disable parts of couchdiscover and expect that check to notice. The file also guards
against commands that never end because clients keep working.
"""

import itertools
from collections.abc import Sequence
from typing import Any

import pytest

from couchdiscover.commands.run import opening, plan
from couchdiscover.commands.run.repair import plan as repairs
from couchdiscover.diagnose import problems
from couchdiscover.engine.verdicts import Stage
from couchdiscover.observe.copies.file_settings import SettingsDiff
from tests.support.checks.guard import random_for
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, create_documents, intercept, pretend_uptime, put

POD = "couchdb-2"


def with_data(sandbox):
    form_cluster(sandbox)
    for number in range(5):
        put(sandbox, "couchdb-0", f"/db{number}?q=1")
        put(sandbox, "couchdb-0", f"/db{number}/_local/old", {})
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    sandbox.slow_down_maps()
    sandbox.network.replication.batch, sandbox.network.replication.fill_rate = 1, 0.1
    return sandbox


# --- events: each returns the pod that starts afterwards ---


def add_pod(sandbox):
    sandbox.scale(4)
    return "couchdb-3"


def restart(sandbox):
    sandbox.restart(POD)
    return POD


def lose_volume(sandbox):
    sandbox.lose_volume(POD)
    return POD


def miss_writes(sandbox):
    sandbox.stop(POD)
    for number in range(12):
        put(sandbox, "couchdb-0", f"/orders/late{number}", {})
    sandbox.start(POD)
    return POD


def miss_deletions(sandbox):
    sandbox.stop(POD)
    for number in range(5):
        ask(sandbox, "couchdb-0", f"/db{number}", "DELETE")
    sandbox.start(POD)
    return POD


@pytest.mark.parametrize(
    ("stage", "event", "objection", "is_in_pod"),
    [
        ("wait_for_shard_maps", add_pod, "lacks the shard map of", True),
        ("complete_copies", miss_deletions, "still has the deleted database", False),
        ("complete_copies", miss_writes, r"lacks \d+ documents", False),
        ("sync_settings", restart, "refuses a session from", True),
        ("end_refills", lose_volume, "is in maintenance mode", True),
    ],
)
def test_the_check_objects_without_a_stage(
    make_sandbox, monkeypatch, stage, event, objection, is_in_pod
):
    """The table of problems is emptied too, because the check accepts a reported problem."""
    sandbox = with_data(make_sandbox(3))
    pod = event(sandbox)
    if stage == "end_refills":
        assert run(sandbox, "--timeout=0.5s", pod=pod).code == 4
    nothing: Any = () if stage in ("complete_copies", "sync_settings") else Stage()
    for module in (opening, plan, repairs):
        monkeypatch.setattr(module, stage, lambda *_: nothing, raising=False)
    monkeypatch.setattr(problems, "PROBLEMS", ())
    with pytest.raises(AssertionError, match=f"(?s)Exit code 0 is not true.*{objection}"):
        run(sandbox, pod=pod if is_in_pod else None)


def test_the_check_objects_if_a_new_volume_lacks_local_documents(make_sandbox, monkeypatch):
    sandbox = with_data(make_sandbox(3))
    sandbox.network.replication.batch = 500
    monkeypatch.setattr(SettingsDiff, "is_empty", True)
    with pytest.raises(AssertionError, match="couchdb-2 lacks old in shards/"):
        run(sandbox, pod=lose_volume(sandbox))


def test_the_check_objects_if_a_node_has_not_joined(make_sandbox, monkeypatch):
    sandbox = with_data(make_sandbox(3))
    for stage in ("add_nodes", "wait_for_connections", "wait_for_system_databases"):
        monkeypatch.setattr(plan, stage, lambda *_: Stage())
    with pytest.raises(AssertionError, match="couchdb-3 lacks the shard map of"):
        run(sandbox, pod=add_pod(sandbox))


# --- clients keep working ---


def act(sandbox, action, number):
    requests: dict[str, Sequence[str]] = {
        "create": [f"/new{number}?q=1", f"/new{number}/first", f"/new{number}/_local/first"],
        "write": [f"/orders/new{number}"],
        "new local": [f"/orders/_local/device{number}"],
        "same local": ["/orders/_local/cursor"],
    }
    for path in requests[action]:
        sandbox.ask("couchdb-0", "PUT", path, {"number": number})


@pytest.mark.random
@pytest.mark.parametrize("draw", range(2))
@pytest.mark.parametrize("command", ["run in the pod", "run", "check", "check --wait", "adopt"])
def test_commands_end_while_clients_keep_working(make_sandbox, command, draw):
    """The clients act before every so many requests, so also within each observation."""
    chance, sandbox = random_for("clients", command, draw), with_data(make_sandbox(3))
    pod = chance.choice([add_pod, restart, lose_volume, miss_writes, miss_deletions])(sandbox)
    actions = chance.sample(["create", "write", "new local", "same local"], chance.randint(1, 4))
    every, requests, created_at = chance.choice([7, 19, 43]), itertools.count(), -1.0
    sandbox.network.replication.batch, sandbox.network.replication.fill_rate = 5, 5.0
    if command == "adopt":
        form_cluster(sandbox).rename(namespace="restored")
        pretend_uptime(sandbox, sandbox.pods)
    elif command.startswith("check"):
        form_cluster(sandbox)

    def work(_pod, _request):
        nonlocal created_at
        number = next(requests)
        assert number < 20_000, "the command does not end"
        # A database that is created before the adoption gets copies on the old names.
        is_adopted = sandbox.node("couchdb-0").members == sandbox.node("couchdb-0").connected
        for action in sorted(actions) if number % every == 0 and is_adopted else ():
            # Simulated requests take no time, so clients would create hundreds in a second.
            if action != "create" or sandbox.network.now() >= created_at + 0.2:
                act(sandbox, action, number)
                created_at = sandbox.network.now() if action == "create" else created_at

    intercept(sandbox, work)
    words = command.removesuffix(" in the pod").split()
    ended = run(sandbox, *words, "--timeout=30s", pod=pod if "pod" in command else None)
    ended.expect(0)
    assert "timeout" not in ended.last_line
