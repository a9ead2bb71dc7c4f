"""Guards against an excuse of the random histories that the pages no longer give to users.

Each excuse quotes a page. The histories are slow, but these tests are not, so that rewording a
quoted sentence fails at once.
"""

import pytest

from tests.support.histories.limits import Limit
from tests.support.histories.scaling.faults import Excuse
from tests.support.manifests.examples import ROOT


@pytest.mark.parametrize("limit", Limit, ids=lambda limit: limit.name)
def test_an_excuse_is_a_documented_limit(limit: Limit) -> None:
    assert (ROOT / "docs" / "reference" / "limits.md").read_text().count(limit.value) == 1


@pytest.mark.parametrize("excuse", Excuse, ids=lambda excuse: excuse.name)
def test_an_excuse_is_a_line_of_our_pages(excuse: Excuse) -> None:
    pages = ["reference/limits.md", "reference/scaling-reference.md"]
    pages += ["how-to/moving-data.md", "how-to/restore.md", "how-to/repairs.md"]
    assert any(excuse.value in (ROOT / "docs" / page).read_text() for page in pages)
