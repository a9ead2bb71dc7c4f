"""The hook that runs after a Helm upgrade, if the upgrade has added no pod.

Most upgrades are of this kind, so the hook should cost hardly more than ``run``. That shortcut must
not skip work that a failed hook, a killed move or a killed drain has left unfinished.
"""

import pytest

from tests.support.checks.guard import run_and_kill
from tests.support.running.many_databases import add_databases
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, put
from tests.support.setups.scaling import (
    fail_a_split,
    with_data,
)
from tests.support.setups.situations import configure, pass_time

AFTER = ("scale", "--phase=after")


@pytest.mark.parametrize(
    ("nodes", "databases", "more"), [(3, 0, 10), pytest.param(5, 60, 16, marks=pytest.mark.slow)]
)
def test_it_needs_hardly_more_requests_than_run(make_sandbox, databases, nodes, more):
    """Only the shard splits are added, and of each node the features, the drain status and the
    share record."""
    sandbox = make_sandbox(nodes)
    run(sandbox, *AFTER).expect(0)
    add_databases(sandbox, sandbox.pods, databases)
    pass_time(sandbox)
    form_cluster(sandbox)
    hook, plain = run(sandbox, *AFTER).expect(0, steps=[]), run(sandbox)
    assert len(hook.requests) - len(plain.requests) == more
    assert hook.json["verified"] == plain.json["verified"]
    assert hook.json.keys() == plain.json.keys()


def test_a_rebalance_without_a_change_is_not_verified_again(make_sandbox):
    ended = run(with_data(make_sandbox, 4), *AFTER).expect(0, "is balanced", steps=[])
    assert ended.err.count("Joining and verifying") == 1
    assert "4 nodes" in ended.json["verified"]


def test_it_keeps_the_warnings_of_a_rebalance(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    sandbox.edit_container(readinessProbe={"httpGet": {"path": "/_up", "port": 5984}})
    configure(sandbox, ["couchdb-2"], "chttpd/require_valid_user", "true")
    fail_a_split(sandbox, "orders")
    warnings = " ".join(run(sandbox, *AFTER).expect(0).json["warnings"])
    for words in ("Settings differ", "readiness probe fail", "not finished splitting"):
        assert words in warnings


def test_a_warning_that_no_rebalance_has_ended_is_given(make_sandbox):
    """A database that is being split does not move, so it gets no more copies."""
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(4)
    put(form_cluster(sandbox), "couchdb-0", "/notes?q=1&n=1")
    fail_a_split(sandbox, "notes")
    assert "fewer copies than" in str(run(sandbox, *AFTER).expect(0).json["warnings"])


def test_it_ends_the_maintenance_mode_of_a_killed_drain(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    configure(sandbox, ["couchdb-2"], "couchdiscover/maintenance", "drain")
    configure(sandbox, ["couchdb-2"], "couchdb/maintenance_mode", "nolb")
    run(sandbox, *AFTER).expect(0)
    assert ask(sandbox, "couchdb-2", "/_up")["status"] == "ok"


def two_of_three(make):
    """After this growth, each node has each range."""
    sandbox = form_cluster(make(2, ini={"cluster": {"n": "3"}}))
    put(sandbox, "couchdb-0", "/orders?q=1")
    put(sandbox, "couchdb-0", "/orders/first", {})
    sandbox.scale(3)
    return form_cluster(sandbox)


@pytest.mark.slow
def test_it_leaves_nothing_after_a_kill(make_sandbox):
    """The hook is killed at each of its last writes."""
    whole = run(two_of_three(make_sandbox), *AFTER).expect(0)
    requests = [sent.request for sent in whole.requests]
    writes = sum(one.is_write and "/_config/couchdiscover/" not in one.path for one in requests)
    for write in range(writes - 5, writes + 1):
        sandbox = two_of_three(make_sandbox)
        run_and_kill(sandbox, write, *AFTER)
        run(sandbox, *AFTER).expect(0)
        run(sandbox, "rebalance").expect(0, steps=[])
        assert not run(sandbox, "check").expect(0).problems
