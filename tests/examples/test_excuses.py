"""Guards against an excuse of the histories that users are no longer told about."""

import re

from tests.support.data.excuses import Limit
from tests.support.manifests.examples import ROOT

LIMITS, RARE_CASES = (
    (ROOT / "docs" / "reference" / name).read_text() for name in ("limits.md", "rare-cases.md")
)


def test_each_excuse_names_the_anchor_of_one_documented_limit():
    anchors = re.findall(r'<a id="([^"]+)"></a>', LIMITS + RARE_CASES)
    assert {limit.value for limit in Limit} - {*anchors} == set()
    assert len(anchors) == len({*anchors})


def test_the_limits_stay_few_and_each_says_what_to_do():
    rows = re.findall(r"^\| <a id=.*", LIMITS, re.MULTILINE)
    assert len(rows) <= 50, "Move a rare one to rare-cases.md."
    assert [row for row in rows if not row.split("|")[-2].strip()] == []
