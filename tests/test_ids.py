"""Guards against unreadable ids of parametrized tests.

``support/ids.py`` derives an id from a parameter's value where it can. Other values need an
explicit id.
"""

import pytest

from couchdiscover.couch.shards import Checkpoint
from tests.support.ids import LONGEST, id_of


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        pytest.param(["check", "--wait"], "(check,--wait)", id="a list"),
        pytest.param({"c", "a", "b"}, "(a,b,c)", id="a set is sorted"),
        pytest.param({"spec": {"replicas": 2}}, "(spec=(replicas=2))", id="nested mappings"),
        pytest.param(Checkpoint(7), "Checkpoint(seq=7)", id="a record without its defaults"),
        pytest.param([b"\0\xff"], r"(\x00\xff)", id="unprintable bytes"),
    ],
)
def test_an_id_shows_the_value(value, expected):
    assert id_of(value, "value") == expected


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(lambda: None, id="a lambda"),
        pytest.param([object()], id="an object in a list"),
        pytest.param("a" * (LONGEST + 1), id="a long text"),
    ],
)
def test_other_values_need_an_id(value):
    with pytest.raises(pytest.fail.Exception, match="Name the case"):
        id_of(value, "value")
