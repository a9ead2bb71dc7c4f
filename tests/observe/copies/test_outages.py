"""Guards against overlooking a node that could have missed writes while it was away.

The tests show when a node is treated as having returned, and how long a silent node is awaited.
"""

from couchdiscover.cluster.nodes import Config
from couchdiscover.observe.copies.outages import GRACE_SECONDS, Outages
from tests.support.cases import cases
from tests.support.stubs.observations import SAME, member, name, names, observation


def second_node(**changes):
    return observation(member(0, 1), member(1, 0, **changes), size=2)


USUAL, SILENT = second_node(), observation(member(0, 1), size=2)
CUT_OFF = second_node(connected=names(1))
IN_MAINTENANCE = second_node(config=Config(SAME, maintenance="true"))


@cases(
    ("nothing has happened", USUAL, USUAL, False),
    ("a restart between observations", USUAL, second_node(started="later"), True),
    ("time has passed", USUAL, second_node(uptime=110.0), False),
    ("connected again", CUT_OFF, USUAL, True),
    ("still cut off", CUT_OFF, CUT_OFF, False),
    ("the first answer", SILENT, USUAL, False),
    ("still in maintenance mode", IN_MAINTENANCE, IN_MAINTENANCE, False),
    ("the maintenance mode has ended", IN_MAINTENANCE, CUT_OFF, True),
)
def test_whether_a_node_has_returned(before, after, has_returned):
    outages = Outages()
    outages.note_nodes(before, 0)
    assert outages.note_nodes(after, 1).were_away == (names(1) if has_returned else names())


@cases(
    ("a busy node misses a request", USUAL, GRACE_SECONDS - 1, True),
    ("the node is down", USUAL, GRACE_SECONDS, False),
    ("the node has never answered", SILENT, 1, False),
)
def test_a_silent_node_is_awaited_for_a_while(before, seconds, is_awaited):
    outages = Outages()
    outages.note_nodes(before, 0)
    outages.note_nodes(SILENT, seconds)
    assert outages.has_just_answered(name(1)) is is_awaited
