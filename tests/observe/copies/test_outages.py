"""Guards against overlooking a node that could have missed writes while it was away.

The tests show when a node is treated as having returned, and how long a silent node is awaited.
"""

import pytest

from couchdiscover.cluster.nodes import Config
from couchdiscover.observe.copies.outages import GRACE_SECONDS, Outages
from tests.support.stubs.observations import SAME, member, name, names, observation


def second_node(**changes):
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
def test_whether_a_node_has_returned(before, after, has_returned):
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
def test_a_silent_node_is_awaited_for_a_while(before, seconds, is_awaited):
    outages = Outages()
    outages.note_nodes(before, 0)
    outages.note_nodes(SILENT, seconds)
    assert outages.has_just_answered(name(1)) is is_awaited
