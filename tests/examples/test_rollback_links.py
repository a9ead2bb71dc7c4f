"""Guards against a link that leads the reader to a database while CouchDB 3.3 still runs.

After a rollback from 3.5, one read can empty a database (docs/how-to/upgrades.md#after-a-rollback).
Most of our procedures read a database, so a link to one of them can lose data although each
block is correct on its own page. tests/diagnose/test_rollback.py follows the steps on real nodes.
"""

import re

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import linked_sections
from tests.support.pages.markdown import shell_blocks

PAGE = ROOT / "docs/how-to/upgrades.md"

REQUEST = re.compile(r"(?<![\w/-])(?:curl(?:_as|_at)?|wget|couch|couchdiscover|helm test) ")
"""A command that can open a database. couchdiscover does so if it misses the rollback."""


def sections_that_read(page, anchor):
    sections = linked_sections(page, anchor)
    return {name for name, text in sections.items() if any(map(REQUEST.search, shell_blocks(text)))}


def test_no_step_after_a_rollback_leads_to_a_read():
    steps = linked_sections(PAGE, "after-a-rollback")["upgrades.md#after-a-rollback"]
    assert "NEW_IMAGE" in steps, "the section must last until 3.3 is gone"
    assert sections_that_read(PAGE, "after-a-rollback") == set()


def test_a_read_two_links_away_is_found(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("## Steps\n\n1. Take [snapshots](backup.md#snapshots).\n")
    (tmp_path / "backup.md").write_text(
        "## Snapshots\n\nFirst [count](#count).\n\n## Count\n\n```sh\ncouchdiscover check\n```\n"
    )
    assert sections_that_read(page, "steps") == {"backup.md#count"}
