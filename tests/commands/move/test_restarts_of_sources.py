"""A rebalance restarts nodes only if a range loses all copies that a slow upload could write to.

What could go wrong: an upload is confirmed by old files alone, a kill makes the next run forget
where the range was, an ordinary scale-up restarts a node, or the plan hides a restart.
"""

import pytest

from couchdiscover.commands.move.phases import nodes_to_restart
from couchdiscover.couch.records import EARLIER_KEY, EARLIER_SECONDS
from tests.support.checks.guard import Guard
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import write
from tests.support.setups.move_trouble import ERROR, answer_with
from tests.support.setups.nodes import ask, put
from tests.support.setups.situations import configure

pytestmark = pytest.mark.in_ci


FIRST = "couchdb-0"
REBALANCE = "rebalance", "--allow-one-copy"


def grown(make, before, after, n=3):
    sandbox = form_cluster(make(before))
    put(sandbox, FIRST, f"/orders?q=8&n={min(n, before)}")
    write(sandbox, "orders", range(800))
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


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 6)])
def test_an_ordinary_scale_up_restarts_no_node(make_sandbox, before, after):
    sandbox = grown(make_sandbox, before, after)
    assert planned_restarts(sandbox) == []
    assert restarts(sandbox) == set()


@pytest.mark.slow
@pytest.mark.parametrize("n", [1, 3])
def test_the_only_earlier_node_restarts_as_planned(make_sandbox, n):
    sandbox = grown(make_sandbox, 1, 6, n)
    assert planned_restarts(sandbox) == [FIRST]
    assert restarts(sandbox) == {FIRST}


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_run_that_is_killed_before_the_restart_leaves_it_to_the_next(make_sandbox):
    sandbox = grown(make_sandbox, 1, 2, n=1)
    answer_with(sandbox, ERROR, lambda request: request.path.endswith("/_restart"))
    run(sandbox, *REBALANCE, "--timeout=100s").expect(4)
    assert planned_restarts(sandbox) == [FIRST]
    assert restarts(sandbox) == {FIRST}
