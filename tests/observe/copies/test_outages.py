"""Which nodes could have missed writes, and when a file counts as unreadable."""

from typing import Any

import pytest

from couchdiscover.cluster.nodes import Config
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import BrokenAnswer, CouchFailure, NoAnswer
from couchdiscover.couch.shards import Transfer
from couchdiscover.observe.copies.outages import GRACE_SECONDS, Outages
from tests.support.fake_nodes import DAMAGED, REFUSED, FakeNodes
from tests.support.observations import RANGE, SAME, database, member, name, names, node, observation

SHOP = database("shop", 0, 1)
PUSH = Transfer.of(SHOP.file(RANGE), name(0), name(1))
REASON = "badmatch: file_corruption"


def second_node(**changes: Any) -> Observation:
    return observation(member(0, 1), member(1, 0, **changes), size=2)


USUAL, SILENT = second_node(), observation(member(0, 1), size=2)
CUT_OFF = second_node(connected=names(1))
IN_MAINTENANCE = second_node(config=Config(SAME, maintenance="true"))


@pytest.mark.parametrize(
    ("before", "after", "has_returned"),
    [
        pytest.param(USUAL, USUAL, False, id="nothing has happened"),
        pytest.param(USUAL, second_node(uptime=5.0), True, id="a restart between observations"),
        pytest.param(USUAL, second_node(uptime=99.0), False, id="the uptime is rounded"),
        pytest.param(CUT_OFF, USUAL, True, id="connected again"),
        pytest.param(CUT_OFF, CUT_OFF, False, id="still cut off"),
        pytest.param(SILENT, USUAL, False, id="the first answer"),
        pytest.param(IN_MAINTENANCE, IN_MAINTENANCE, False, id="still in maintenance mode"),
        pytest.param(IN_MAINTENANCE, CUT_OFF, True, id="the maintenance mode has ended"),
    ],
)
def test_whether_a_node_has_returned(
    before: Observation, after: Observation, has_returned: bool
) -> None:
    outages = Outages()
    outages.note_nodes(before, 0)
    assert outages.note_nodes(after, 1).were_away == (names(1) if has_returned else names())


@pytest.mark.parametrize(
    ("before", "seconds", "is_awaited"),
    [
        pytest.param(USUAL, GRACE_SECONDS - 1, True, id="a busy node misses a request"),
        pytest.param(USUAL, GRACE_SECONDS, False, id="the node is down"),
        pytest.param(SILENT, 1, False, id="the node has never answered"),
    ],
)
def test_a_silent_node_is_awaited_for_a_while(
    before: Observation, seconds: float, is_awaited: bool
) -> None:
    outages = Outages()
    outages.note_nodes(before, 0)
    outages.note_nodes(SILENT, seconds)
    assert outages.has_just_answered(name(1)) is is_awaited


@pytest.fixture
def nodes() -> FakeNodes:
    return FakeNodes(observation(node(0, 1, maps=[SHOP]), node(1, 0, maps=[SHOP]), size=2))


@pytest.mark.parametrize(
    ("failure", "seconds", "reason"),
    [
        pytest.param(DAMAGED, GRACE_SECONDS - 1, None, id="an error could pass"),
        pytest.param(DAMAGED, GRACE_SECONDS, REASON, id="the error lasts"),
        pytest.param(BrokenAnswer("broke off"), GRACE_SECONDS, "", id="the answers break off"),
        pytest.param(NoAnswer("timed out"), GRACE_SECONDS, None, id="silence proves nothing"),
        pytest.param(REFUSED, GRACE_SECONDS, None, id="a refused login proves nothing"),
    ],
)
def test_when_a_file_is_unreadable(
    nodes: FakeNodes, failure: CouchFailure, seconds: float, reason: str | None
) -> None:
    nodes[0].failures["shop"] = failure
    outages = Outages()
    for now in (0, seconds):
        outages.note_nodes(nodes.readers.observation, now)
        outages.read_files(nodes.readers, [PUSH.source], {})
    assert [*outages.failing] == [PUSH.source]
    assert outages.unreadable.get(PUSH.source) == reason


@pytest.mark.parametrize("ordinal", [0, 1], ids=["source", "target"])
def test_a_damaged_file_that_tells_its_counts_fails_until_it_is_repaired(
    nodes: FakeNodes, ordinal: int
) -> None:
    nodes[ordinal].failures["_changes"] = DAMAGED
    outages = Outages(grace=0)
    outages.read_files(nodes.readers, [], {PUSH: 0})
    outages.read_files(nodes.readers, [], {})
    assert outages.unreadable == {PUSH[ordinal]: REASON}
    nodes[ordinal].failures.clear()
    outages.read_files(nodes.readers, [], {})
    assert not outages.failing


def test_a_missing_file_is_not_damaged(nodes: FakeNodes) -> None:
    nodes[1].remove("shop")
    outages = Outages(grace=0)
    outages.read_files(nodes.readers, [], {PUSH: 0})
    assert not outages.failing
