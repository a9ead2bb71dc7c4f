"""Compares each row of ``Behaviour`` with real nodes. tests/README.md says when to run this."""

import pytest

from couchdiscover.couch.releases import Behaviour, is_untested
from tests.releases import indexes, purges, pushes, requests_and_settings  # noqa: F401 (the probes)
from tests.releases.lab import PROBES, open_lab
from tests.support.setups.releases import real_releases


@pytest.fixture(scope="module", params=real_releases(), ids=lambda release: release.version)
def shared_lab(request):
    with open_lab(request.param.find_home(request.config), 2) as lab:
        yield lab


@pytest.fixture
def lab(shared_lab):
    yield shared_lab
    shared_lab.clean()


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.parametrize("row", Behaviour, ids=lambda row: row.name)
def test_a_release_behaves_as_the_table_says(lab, row):
    version = lab.a.ask("/")["version"]
    is_present = PROBES[row](lab)
    assert is_present is row.holds_in(version), f"{version}: {row.value}"


@pytest.mark.slow
@pytest.mark.real
def test_the_release_is_in_the_table(lab):
    """This makes the nightly workflow report a new release, even if it behaves like the last."""
    version = lab.a.ask("/")["version"]
    assert not is_untested(version), f"Add {version} to TESTED, once the tests of moves pass on it."


def test_each_row_has_a_probe():
    assert PROBES.keys() == {*Behaviour}
