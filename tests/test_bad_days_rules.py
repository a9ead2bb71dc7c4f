"""Guards against mistakes in the ledger of the histories, which could hide a loss of data."""

from tests.support.data.ledger import Register, Write

YESTERDAY, TODAY, RUN_BEGAN, LATER = 10, 30, 40, 50


def written(value, moment):
    return Write(value, moment, acknowledged=moment + 1)


def test_a_reader_may_see_the_last_acknowledged_write_or_a_later_one():
    register = Register([written(1, YESTERDAY), written(2, TODAY), written(3, LATER)])
    assert register.allowed(YESTERDAY) == {None, 1, 2, 3}
    assert register.allowed(RUN_BEGAN) == {2, 3}
    assert register.allowed() == {3}


def test_a_write_without_an_acknowledgement_may_or_may_not_take_effect():
    register = Register([written(1, YESTERDAY), Write(None, TODAY)])
    assert register.allowed(LATER) == {1, None}
    assert not register.exists
    assert not register.is_deleted


def test_an_acknowledged_deletion_must_not_be_undone():
    register = Register([written(1, YESTERDAY), written(None, TODAY)])
    assert register.allowed(LATER) == {None}
    assert register.is_deleted
