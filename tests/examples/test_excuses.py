"""Guards against an excuse of the histories that users are no longer told about."""

import re

from tests.support.data.excuses import Limit
from tests.support.manifests.examples import ROOT


def test_each_excuse_names_the_anchor_of_one_documented_limit():
    page = (ROOT / "docs" / "reference" / "limits.md").read_text()
    anchors = set(re.findall(r'^\* <a id="([^"]+)"></a>\S', page, re.MULTILINE))
    assert {limit.value for limit in Limit} - anchors == set()
    assert len(anchors) == page.count("\n* "), "each limit has an anchor of its own"
