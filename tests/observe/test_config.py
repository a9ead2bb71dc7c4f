"""Guards against misreading a node's configuration.

The tests show when ``/_up`` needs a login, and that node-specific settings are not compared between
nodes.
"""

import pytest

from couchdiscover.observe.config import config_of

REQUIRED = {"require_valid_user": "true"}


@pytest.mark.parametrize(
    ("chttpd", "needs_login"),
    [
        pytest.param({}, False, id="the default"),
        pytest.param(REQUIRED, True, id="all requests need a login"),
        pytest.param(REQUIRED | {"require_valid_user_except_for_up": "true"}, False, id="but /_up"),
    ],
)
def test_whether_up_needs_a_login(chttpd, needs_login):
    assert config_of({"chttpd": chttpd}).up_needs_login == needs_login


def test_settings_of_one_node_are_not_compared():
    sections = {"chttpd": {"port": "1"}, "cluster": {"n": "1", "q": "1"}, "admins": {"ann": "x"}}
    assert [*config_of(sections).common] == ["[cluster] q"]
