"""When the goal of shard maps is read again, and how many maps a node lacks."""

import pytest

from couchdiscover.observe.missing_maps import GoalState, count_missing, find_goal_state


@pytest.mark.parametrize(
    ("has_coordinator", "has_goal", "has_same_nodes", "state"),
    [
        pytest.param(False, False, False, GoalState.NO_CLUSTER, id="no cluster yet"),
        pytest.param(False, True, True, GoalState.NO_CLUSTER, id="the cluster is gone"),
        pytest.param(True, False, False, GoalState.INCOMPLETE, id="the first observation"),
        pytest.param(True, False, True, GoalState.INCOMPLETE, id="a member has not answered"),
        pytest.param(True, True, False, GoalState.OTHER_NODES, id="a node has come or gone"),
        pytest.param(True, True, True, GoalState.FIXED, id="the same nodes"),
    ],
)
def test_the_state_of_the_goal(
    has_coordinator: bool, has_goal: bool, has_same_nodes: bool, state: GoalState
) -> None:
    found = find_goal_state(
        has_coordinator=has_coordinator, has_goal=has_goal, has_same_nodes=has_same_nodes
    )
    assert found is state


@pytest.mark.parametrize(
    ("lacking", "has_source", "counts"),
    [
        pytest.param({}, True, {}, id="no node was behind"),
        pytest.param({"a": []}, True, {}, id="the last map has arrived"),
        pytest.param({"a": ["orders", "shop"]}, True, {"a": 2}, id="two maps are missing"),
        pytest.param({}, False, {"a": 1}, id="unknown is not complete"),
        pytest.param({"a": []}, False, {"a": 1}, id="all known maps are not enough"),
        pytest.param({"a": ["orders", "shop"]}, False, {"a": 2}, id="known maps stay missing"),
    ],
)
def test_how_many_maps_are_missing(
    lacking: dict[str, list[str]], has_source: bool, counts: dict[str, int]
) -> None:
    assert count_missing(["a"], lacking, has_source=has_source) == counts
