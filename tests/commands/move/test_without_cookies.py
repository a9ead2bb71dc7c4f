"""The commands still work if CouchDB accepts no session cookies.

Some of our requests normally carry a session that expires, so that they cannot take effect late.
Without sessions they must still succeed, and a move must warn that they do not expire.
"""

import pytest

from tests.support.running.runs import run
from tests.support.setups.move_trouble import WITHOUT_COOKIES
from tests.support.setups.places import place
from tests.support.setups.scaling import assert_data_on, with_data

NO_COOKIES = {"chttpd": WITHOUT_COOKIES}


def test_run_copies_stalled_shard_maps(make_sandbox):
    sandbox = with_data(make_sandbox, 3, ini=NO_COOKIES)
    sandbox.slow_down_maps(1e6)
    sandbox.scale(4)
    assert "copy_shard_maps" in run(sandbox, "--timeout=40s", pod="couchdb-3").expect(0).step_kinds


@pytest.mark.slow
def test_an_installation_in_zones(make_sandbox):
    sandbox = make_sandbox(5, ini=NO_COOKIES)
    place(sandbox, "abcab")
    assert "copy_shards" in run(sandbox, "scale", "--phase=after").expect(0).step_kinds


@pytest.mark.slow
def test_a_scale_up_without_cookies_moves_data_and_warns(make_sandbox):
    sandbox = with_data(make_sandbox, 3, ini=NO_COOKIES)
    warnings = run(sandbox, "scale", "--replicas=4").expect(0).json["warnings"]
    assert "this run's requests do not expire" in str(warnings)
    assert_data_on(sandbox, 4)
