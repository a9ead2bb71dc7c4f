"""Checks the site with its real pages. ``nox -s site`` builds it, and runs these tests."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.manifests.examples import ROOT

pytestmark = pytest.mark.skipif("BUILT_SITE" not in os.environ, reason="`nox -s site` runs it")

SITE = Path(os.environ.get("BUILT_SITE", ""))

LOADED = re.compile(
    r'<\w[^<>]* (?:src|srcset|data|poster)="([^"]*)"'
    r'|<link (?![^<>]*rel="(?:canonical|prev|next)")[^<>]*href="([^"]*)"'
)
"""The addresses in a page that a browser requests without a click."""


def pages():
    found = {path: path.read_text() for path in SITE.rglob("index.html")}
    assert SITE / "tutorial" / "index.html" in found
    return found


def test_each_page_loads_only_files_of_the_site():
    for path, html in pages().items():
        addresses = ["".join(groups) for groups in LOADED.findall(html)]
        assert any(address.endswith(".js") for address in addresses)
        assert [name for name in addresses if not (path.parent / name).is_file()] == [], path


def test_no_style_sheet_or_picture_loads_from_another_host():
    files = [*SITE.rglob("*.css"), *SITE.rglob("*.svg")]
    foreign = re.compile(r"""(?:url\(|@import |href=)["']?(?:https?:)?//""")
    assert files
    assert [path for path in files if foreign.search(path.read_text())] == []


def test_the_script_of_the_theme_needs_no_other_host_and_may_reach_none():
    """It would fetch Mermaid for a diagram, and the repository's stars for a "source" element."""
    with_diagrams = {path for path, html in pages().items() if 'class="mermaid"' in html}
    assert with_diagrams
    for path, html in pages().items():
        assert ("mermaid.tiny.js" in html) == (path in with_diagrams), path
        assert 'data-md-component="source"' not in html, path
        assert "content=\"default-src 'self' 'unsafe-inline' data:\"" in html, path


def test_the_search_shows_a_right_page_among_the_first_three():
    """It runs the site's own search. Each line of the file has a query, and the pages that help.

    Most queries were written without a look at the pages. If this fails, use the everyday
    words of a missed query where they belong, or add them to the synonyms in tools/site/search.js.
    """
    lines = Path(__file__).with_name("search-queries.tsv").read_text().splitlines()
    wanted = {query: pages.split() for query, pages in (line.split("\t") for line in lines)}
    assert all((SITE / page).is_dir() for pages in wanted.values() for page in pages)
    script = ROOT / "tests" / "support" / "pages" / "search.js"
    answers = subprocess.check_output(["node", script, SITE, *wanted]).splitlines()
    missed = {}
    for (query, pages), answer in zip(wanted.items(), answers, strict=True):
        first = [address.partition("#")[0].rstrip("/") for address in json.loads(answer)[:3]]
        assert first, query
        if {*first}.isdisjoint(pages):
            missed[query] = first
    assert len(missed) <= 0.15 * len(wanted), missed
