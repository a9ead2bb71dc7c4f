"""Whether system databases without documents keep their settings when one node grows to three.

``run`` adds copies to an empty system database by editing its shard map. New files have the default
settings, and two of them outvote the ``_security`` of the original.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import ANN_ONLY
from tests.support.setups.nodes import ask, finish_setup, intercept, put
from tests.support.setups.situations import configure, restart_with_own_name

FIRST = "couchdb-0"

SETTINGS = [
    pytest.param("_security", ANN_ONLY, id="members"),
    pytest.param("_security", {}, id="public"),
    pytest.param("_revs_limit", 5, id="revs limit"),
    pytest.param("_purged_infos_limit", 5, id="purge limit"),
    pytest.param("_local/cursor", {"_id": "_local/cursor", "_rev": "0-1"}, id="local document"),
]


def copies_by_range(sandbox, database):
    return {len(names) for names in ask(sandbox, FIRST, f"/{database}/_shards")["shards"].values()}


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(("setting", "value"), SETTINGS)
def test_run_leaves_a_database_with_its_own_setting_to_rebalance(make_sandbox, setting, value):
    sandbox = form_cluster(make_sandbox(1))
    put(sandbox, FIRST, f"/_users/{setting}", value)
    before = ask(sandbox, FIRST, f"/_users/{setting}")
    sandbox.scale(3)
    run(sandbox).expect(0)
    assert "copies_too_few" in run(sandbox, "check").problems
    assert [copies_by_range(sandbox, name) for name in ("_users", "_replicator")] == [{1}, {3}]
    run(sandbox, "rebalance").expect(0)
    sandbox.network.skip(60)
    assert copies_by_range(sandbox, "_users") == {3}
    assert [ask(sandbox, pod, f"/_users/{setting}") for pod in sandbox.pods] == [before] * 3


def test_a_setting_that_arrives_after_the_observation_is_kept(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    sandbox.scale(3)

    def set_before_the_edit(_pod, request):
        if request.path.startswith("/_users/_all_docs"):
            sandbox.ask(FIRST, "PUT", "/_users/_security", ANN_ONLY)

    intercept(sandbox, set_before_the_edit)
    run(sandbox).expect(0)
    assert copies_by_range(sandbox, "_users") == {1}


def test_a_public_database_is_empty_if_new_files_are_public_too(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    put(sandbox, FIRST, "/_users/_security", {})
    sandbox.scale(3)
    configure(sandbox, sandbox.pods, "couchdb/default_security", "everyone")
    run(sandbox).expect(0)
    assert [copies_by_range(sandbox, name) for name in ("_users", "_replicator")] == [{3}, {1}]


def test_no_copy_is_added_if_new_files_would_get_other_permissions(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    configure(sandbox, [FIRST], "couchdb/default_security", "everyone")
    put(sandbox, FIRST, "/_users/_security", {})
    sandbox.scale(3)
    run(sandbox).expect(0)
    assert copies_by_range(sandbox, "_users") == {1}


def test_a_renamed_new_node_joins_although_a_script_has_set_its_permissions(make_sandbox):
    """The node still lists its old name as a member, which does not make it part of a cluster."""
    sandbox = make_sandbox(2, pod_options={"couchdb-1": {"name": "couchdb@127.0.0.1"}})
    finish_setup(sandbox, "couchdb-1")
    put(sandbox, "couchdb-1", "/_users/_security", ANN_ONLY)
    restart_with_own_name(sandbox, "couchdb-1")
    run(sandbox).expect(0)


def test_a_new_node_joins_although_a_script_has_set_its_permissions(sandbox):
    """The cluster's ``_users`` replaces the new node's, so the cluster's clients see no change."""
    before = ask(sandbox, FIRST, "/_users/_security")
    sandbox.scale(4)
    finish_setup(sandbox, "couchdb-3")
    put(sandbox, "couchdb-3", "/_users/_security", ANN_ONLY)
    run(sandbox).expect(0)
    assert ask(sandbox, "couchdb-3", "/_users/_security") == before
