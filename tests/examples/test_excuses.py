"""Guards against an excuse of the random histories that users are no longer told about.

Each excuse names the anchor of a limit in docs/reference/limits.md. The histories are slow, but
these tests are not, so that removing such a limit fails at once.
"""

import re

import pytest

from tests.support.bad_days.limits import Limit as LimitOfBadDays
from tests.support.histories.limits import Limit
from tests.support.histories.scaling.faults import Excuse
from tests.support.manifests.examples import ROOT

PAGE = (ROOT / "docs" / "reference" / "limits.md").read_text()
ANCHORS = re.findall(r'^\* <a id="([^"]+)"></a>\S', PAGE, re.MULTILINE)


@pytest.mark.parametrize("excuse", [*Limit, *Excuse, *LimitOfBadDays], ids=str)
def test_an_excuse_names_a_documented_limit(excuse):
    assert excuse.value in ANCHORS


def test_each_limit_has_an_anchor_of_its_own():
    assert len(set(ANCHORS)) == PAGE.count("\n* ")
