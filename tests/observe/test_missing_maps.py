"""Guards against misjudging how many shard maps a node still lacks.

A node is compared with a goal: the shard maps that it must receive. The tests also show when that
goal is read again, and when the replication of the maps is treated as stalled.
"""

import pytest

from couchdiscover.observe.missing_maps import RING_SECONDS, MissingMaps, count_missing
from couchdiscover.output.progress import Progress
from tests.support.cases import cases
from tests.support.stubs.fake_nodes import DAMAGED, FakeNodes, ignore_progress
from tests.support.stubs.observations import database, name, node, observation

SHOP, ORDERS = database("shop", 0), database("orders", 0)


@pytest.mark.parametrize(
    ("event", "is_extended"),
    [
        ("nothing", False),
        ("a member has not answered", True),
        ("the cluster was gone", True),
        ("a node has come or gone", True),
    ],
)
def test_when_a_new_database_is_added_to_the_goal(event, is_extended):
    missing, behind = MissingMaps(ignore_progress), node(1, 0, 9)
    outside = node(9, 0, 1, maps=[SHOP])
    nodes = FakeNodes(
        observation(node(0, 1, 9, maps=[SHOP]), behind, size=2, outside_volumes={name(9): "9"}),
        outside,
    )
    if event == "a member has not answered":
        nodes[9].failures["_dbs"] = DAMAGED
    assert missing.update(nodes.readers, has_same_nodes=True).values == {name(1): 1}
    if event == "the cluster was gone":
        assert not missing.update(FakeNodes(observation()).readers, has_same_nodes=True).values

    later = FakeNodes(observation(node(0, 1, 9, maps=[SHOP, ORDERS]), behind, size=2))
    counts = missing.update(later.readers, has_same_nodes=event != "a node has come or gone").values
    assert counts == {name(1): 2 if is_extended else 1}


@cases(
    ("the last map has arrived", {"a": []}, True, {}),
    ("unknown is not complete", {}, False, {"a": 1}),
    ("all known maps are not enough", {"a": []}, False, {"a": 1}),
    ("known maps stay missing", {"a": ["orders", "shop"]}, False, {"a": 2}),
)
def test_how_many_maps_are_missing(lacking, has_source, counts):
    assert count_missing(["a"], lacking, has_source=has_source) == counts


@pytest.mark.parametrize("all_answer", [True, False])
def test_progress_is_reported_only_if_all_nodes_answer(all_answer):
    nodes = FakeNodes(observation(node(0, 1, 2, maps=[SHOP]), node(1, 0, 2), node(2, 0, 1)))
    if not all_answer:
        nodes[2].failures["_revs_diff"] = DAMAGED
    reports = list[Progress]()
    MissingMaps(reports.append).update(nodes.readers, has_same_nodes=True)
    assert [report.left for report in reports] == ([2] if all_answer else [])


def test_a_node_with_an_outdated_map_is_not_asked_for_a_deletion():
    newer = database("shop", 0, revision="2-a")
    nodes = FakeNodes(observation(node(0, 1, maps=[newer]), node(1, 0, maps=[SHOP]), size=2))
    MissingMaps(ignore_progress).update(nodes.readers, has_same_nodes=True)
    assert nodes[1].paths == ["/_node/_local/_dbs/_revs_diff"]


def test_the_maps_of_a_member_outside_the_statefulset_count():
    outside = node(9, 0, 1, maps=[SHOP, ORDERS])
    pods = node(0, 1, 9, maps=[SHOP]), node(1, 0, 9, maps=[SHOP])
    nodes = FakeNodes(observation(*pods, size=2, outside_volumes={outside.name: "9"}), outside)
    missing = MissingMaps(ignore_progress).update(nodes.readers, has_same_nodes=True)
    assert missing.values == {name(0): 1, name(1): 1}


@cases(
    ("no map has arrived", RING_SECONDS, 2, True),
    ("a map has arrived", RING_SECONDS, 1, False),
    ("CouchDB still has time", RING_SECONDS - 1, 2, False),
)
def test_when_maps_are_stalled(seconds, left, is_stalled):
    nodes = FakeNodes(observation(node(0, 1, maps=[SHOP, ORDERS]), node(1, 0), size=2))
    missing = MissingMaps(ignore_progress)
    missing.find_stalled(missing.update(nodes.readers, has_same_nodes=True).values, 0)
    assert bool(missing.find_stalled({name(1): left}, seconds)) is is_stalled


def test_equal_maps_need_no_request_and_no_progress():
    nodes = FakeNodes(observation(node(0, 1, maps=[SHOP]), node(1, 0, maps=[SHOP]), size=2))
    reports = list[Progress]()
    MissingMaps(reports.append).update(nodes.readers, has_same_nodes=True)
    assert (nodes[0].paths, nodes[1].paths, reports) == ([], [], [])
