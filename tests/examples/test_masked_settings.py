"""Our ``conceal.config`` replaces CouchDB's own list of the settings that its log masks.

So a setting that a new release adds to its list stays readable until we add it too.
"""

import re

import pytest

from tests.support.manifests.examples import documents
from tests.support.manifests.helm import CLUSTER_CHART, render

SESSION_SECRET = {("chttpd_auth", "secret"), ("couch_httpd_auth", "secret")}


def masked(erlang_config):
    """Returns the pairs of a section and a key, with the key "all" for a whole section."""
    (entries,) = re.findall(r"\{sensitive,\s*#\{(.*?)\}", erlang_config, re.DOTALL)
    sections = re.findall(r'"(\w+)"\s*=>\s*(all|\[.*?\])', entries, re.DOTALL)
    assert len(sections) == entries.count("=>"), entries
    return {(section, key) for section, keys in sections for key in re.findall(r"\w+", keys)}


def lists_in(objects):
    files = (each.get("data", {}).get("conceal.config") for each in objects)
    return [masked(file) for file in files if file]


@pytest.fixture(scope="module")
def ours():
    """The list of the chart."""
    (settings,) = lists_in(render(CLUSTER_CHART).values())
    return settings


@pytest.mark.slow
def test_the_chart_and_the_examples_mask_the_same_settings(ours):
    assert ours >= SESSION_SECRET
    assert lists_in(document.content for document in documents()) == [ours]


@pytest.mark.slow
def test_we_mask_each_setting_that_the_release_masks(real_home, ours):
    (file,) = real_home.glob("lib/config-*/ebin/config.app")
    theirs = masked(file.read_text())
    assert ("admins", "all") in theirs
    assert theirs <= ours
