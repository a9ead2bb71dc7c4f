"""Guards against hiding databases by joining nodes, or adopting volumes, that conflict.

If two nodes have different shard maps for one database name, CouchDB keeps only one of them in use.
Such nodes must be detected beforehand.
"""

from msgspec.structs import replace

from couchdiscover.cluster.observation import Unaware
from couchdiscover.couch.shards import VolumeMarker
from couchdiscover.observe.join_conflicts import with_join_conflicts
from couchdiscover.observe.volume_conflicts import find_volume_conflicts
from tests.support.cases import cases
from tests.support.stubs.observations import DEAD, database, name, node, observation
from tests.support.stubs.scripted import ScriptedNodes, error, knowing

REVS_DIFF = "POST /_node/_local/_dbs/_revs_diff"
ORDERS, SHOP = database("orders", 0, revision="1-a"), database("shop", 1, revision="1-b")


@cases(
    ("the first one is only behind", ["1-a", "1-b"], {}),
    ("both have more", ["1-b"], {"couchdb-1": "has its own databases: shop"}),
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


@cases(
    ("only one node has it", [node(0), with_empty_users(1, 1)], []),
    ("the cluster has it", [with_empty_users(0, 0), with_empty_users(1, 1)], [1]),
    ("two new nodes", [node(0), with_empty_users(1, 1), with_empty_users(2, 2)], [2]),
    ("under an old name", [node(0), with_empty_users(1, DEAD)], [1]),
)
def test_which_empty_databases_are_duplicates(nodes, pods):
    seen = observation(*nodes, size=len(nodes))
    found = with_join_conflicts(ScriptedNodes(seen, {REVS_DIFF: knowing()}).readers)
    assert found.duplicate_system_databases == {
        f"couchdb-{ordinal}": ("_users",) for ordinal in pods
    }
    assert found.join_conflicts == {}


OLDER = database("orders", DEAD, revision="1-a")
EDITED = database("orders", 2, revision="2-b")
CREATED_AGAIN = replace(EDITED, suffix=".1800000000", revision="3-c")


@cases(
    ("a later revision", EDITED, ["1-a"], False),
    ("no common history", EDITED, [], True),
    ("created again under the new names", CREATED_AGAIN, ["1-a"], True),
    (
        "created again in the old cluster",
        replace(CREATED_AGAIN, by_range=OLDER.by_range),
        ["1-a"],
        False,
    ),
)
def test_volumes_with_different_shard_maps(latest, history, is_conflict):
    """The volume of couchdb-0 is older than the database."""
    seen = observation(node(0), node(1, maps=[OLDER]), node(2, maps=[latest]))
    nodes = ScriptedNodes(seen, {f"couchdb-2 {REVS_DIFF}": knowing(*history, latest.revision)})
    expected = {"couchdb-1": "orders is another one on couchdb-2"} if is_conflict else {}
    assert find_volume_conflicts(nodes.readers) == expected


@cases(
    ("adopted, so a client has deleted the old database", (), False),
    ("the adoption has only begun", (DEAD,), True),
)
def test_a_database_that_was_created_again_on_a_marked_volume(old_members, is_conflict):
    marker = VolumeMarker(name(2), "2", {})
    owner = node(2, *old_members, maps=[CREATED_AGAIN], volume_marker=marker)
    seen = observation(node(0), node(1, maps=[OLDER]), owner)
    nodes = ScriptedNodes(seen, {f"couchdb-2 {REVS_DIFF}": knowing("1-a", "3-c")})
    assert bool(find_volume_conflicts(nodes.readers)) is is_conflict
