"""Guards against hiding databases by joining nodes, or adopting volumes, that conflict.

If two nodes have different shard maps for one database name, CouchDB keeps only one of them in use.
Such nodes must be detected beforehand.
"""

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.observation import Unaware
from couchdiscover.couch.shards import VolumeMarker
from couchdiscover.observe.join_conflicts import with_join_conflicts
from couchdiscover.observe.volume_conflicts import find_volume_conflicts
from tests.support.stubs.observations import DEAD, database, name, node, observation
from tests.support.stubs.scripted import ScriptedNodes, error, knowing

REVS_DIFF = "POST /_node/_local/_dbs/_revs_diff"
ORDERS, SHOP = database("orders", 0, revision="1-a"), database("shop", 1, revision="1-b")


@pytest.mark.parametrize(
    ("known_to_second", "conflicts"),
    [
        pytest.param(["1-a", "1-b"], {}, id="the first one is only behind"),
        pytest.param(["1-b"], {"couchdb-1": "has its own databases: shop"}, id="both have more"),
    ],
)
def test_two_members_of_which_one_does_not_list_the_other(known_to_second, conflicts):
    seen = observation(
        node(0, 1, maps=[ORDERS]),
        node(1, maps=[ORDERS, SHOP] if "1-a" in known_to_second else [SHOP]),
        overdue_members=frozenset({Unaware("couchdb-1", "couchdb-0")}),
    )
    answers = {f"couchdb-0 {REVS_DIFF}": knowing("1-a"), REVS_DIFF: knowing(*known_to_second)}
    assert with_join_conflicts(ScriptedNodes(seen, answers).readers).join_conflicts == conflicts


def test_a_node_that_cannot_be_compared_is_neither_joined_nor_refused():
    seen = observation(node(0, maps=[ORDERS]), node(1, maps=[SHOP]), size=2)
    found = with_join_conflicts(ScriptedNodes(seen, {REVS_DIFF: error(500, "timeout")}).readers)
    assert [available.pod for available in found.nodes] == ["couchdb-0"]
    assert ([*found.unavailable], found.join_conflicts) == (["couchdb-1"], {})


def with_empty_users(ordinal, holder):
    users = database("_users", holder, revision=f"1-{ordinal}")
    return node(ordinal, maps=[users], empty_system_databases=frozenset({"_users"}))


DUPLICATES = {
    "only one node has it": ([node(0), with_empty_users(1, 1)], []),
    "the cluster has it": ([with_empty_users(0, 0), with_empty_users(1, 1)], [1]),
    "two new nodes": ([node(0), with_empty_users(1, 1), with_empty_users(2, 2)], [2]),
    "under an old name": ([node(0), with_empty_users(1, DEAD)], [1]),
}


@pytest.mark.parametrize(("nodes", "pods"), DUPLICATES.values(), ids=DUPLICATES)
def test_which_empty_databases_are_duplicates(nodes, pods):
    seen = observation(*nodes, size=len(nodes))
    found = with_join_conflicts(ScriptedNodes(seen, {REVS_DIFF: knowing()}).readers)
    assert found.duplicate_system_databases == {
        f"couchdb-{ordinal}": ("_users",) for ordinal in pods
    }
    assert found.join_conflicts == {}


def test_a_node_that_has_deleted_a_database_of_the_cluster_must_not_join():
    seen = observation(node(0, maps=[ORDERS]), node(1, dbs_seq=2), size=2)
    found = with_join_conflicts(ScriptedNodes(seen, {REVS_DIFF: knowing("1-a")}).readers)
    assert found.join_conflicts == {"couchdb-1": "deleted databases of the cluster: orders"}


OLDER = database("orders", DEAD, revision="1-a")
EDITED = database("orders", 2, revision="2-b")
CREATED_AGAIN = replace(EDITED, suffix=".1800000000", revision="3-c")


@pytest.mark.parametrize(
    ("latest", "history", "is_conflict"),
    [
        pytest.param(EDITED, ["1-a"], False, id="a later revision"),
        pytest.param(EDITED, [], True, id="no common history"),
        pytest.param(CREATED_AGAIN, ["1-a"], True, id="created again under the new names"),
        pytest.param(
            replace(CREATED_AGAIN, by_range=OLDER.by_range),
            ["1-a"],
            False,
            id="created again in the old cluster",
        ),
    ],
)
def test_volumes_with_different_shard_maps(latest, history, is_conflict):
    """The volume of couchdb-0 is older than the database."""
    seen = observation(node(0), node(1, maps=[OLDER]), node(2, maps=[latest]))
    nodes = ScriptedNodes(seen, {f"couchdb-2 {REVS_DIFF}": knowing(*history, latest.revision)})
    expected = {"couchdb-1": "orders is another one on couchdb-2"} if is_conflict else {}
    assert find_volume_conflicts(nodes.readers) == expected


@pytest.mark.parametrize(
    ("old_members", "is_conflict"),
    [
        pytest.param((), False, id="adopted, so a client has deleted the old database"),
        pytest.param((DEAD,), True, id="the adoption has only begun"),
    ],
)
def test_a_database_that_was_created_again_on_a_marked_volume(old_members, is_conflict):
    marker = VolumeMarker(name(2), "2", {})
    owner = node(2, *old_members, maps=[CREATED_AGAIN], volume_marker=marker)
    seen = observation(node(0), node(1, maps=[OLDER]), owner)
    nodes = ScriptedNodes(seen, {f"couchdb-2 {REVS_DIFF}": knowing("1-a", "3-c")})
    assert bool(find_volume_conflicts(nodes.readers)) is is_conflict
