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


def pages() -> dict[Path, str]:
    found = {path: path.read_text() for path in SITE.rglob("index.html")}
    assert SITE / "tutorial" / "index.html" in found
    return found


def test_each_page_loads_only_files_of_the_site() -> None:
    for path, html in pages().items():
        addresses = ["".join(groups) for groups in LOADED.findall(html)]
        assert any(address.endswith(".js") for address in addresses)
        assert [name for name in addresses if not (path.parent / name).is_file()] == [], path


def test_no_style_sheet_or_picture_loads_from_another_host() -> None:
    files = [*SITE.rglob("*.css"), *SITE.rglob("*.svg")]
    foreign = re.compile(r"""(?:url\(|@import |href=)["']?(?:https?:)?//""")
    assert files
    assert [path for path in files if foreign.search(path.read_text())] == []


def test_the_script_of_the_theme_needs_no_other_host_and_may_reach_none() -> None:
    """It would fetch Mermaid for a diagram, and the repository's stars for a "source" element."""
    with_diagrams = {path for path, html in pages().items() if 'class="mermaid"' in html}
    assert with_diagrams
    for path, html in pages().items():
        assert ("mermaid.tiny.js" in html) == (path in with_diagrams), path
        assert 'data-md-component="source"' not in html, path
        assert "content=\"default-src 'self' 'unsafe-inline' data:\"" in html, path


PAGES_TO_FIND = {
    "add a node": "how-to/moving-data",
    "argocd": "how-to/gitops",
    "backup": "how-to/restore",
    "change password": "how-to/rotation",
    "CrashLoopBackOff": "how-to/troubleshooting",
    "deleted database": "how-to/restore",
    "disaster recovery": "how-to/restore",
    "disk full": "how-to/volumes",
    "docker compose": "how-to/compose",
    "downgrade": "how-to/upgrades",
    "forgot admin password": "how-to/rotation",
    "helm values": "reference/chart-values",
    "memory limit": "reference/chart-values",
    "node drain": "how-to/kubernetes-nodes",
    "out of memory": "how-to/troubleshooting",
    "pod pending": "how-to/troubleshooting",
    "prometheus": "how-to/helm",
    "rbac": "reference/kubernetes-access",
    "remove node": "how-to/moving-data",
    "reset password": "how-to/rotation",
    "restore snapshot": "how-to/restore",
    "rollback": "how-to/upgrades",
    "uninstall": "how-to/helm",
}
"""The page that an operator needs, by the words that they would type."""


@pytest.mark.parametrize(("query", "page"), PAGES_TO_FIND.items(), ids=list(PAGES_TO_FIND))
def test_the_search_shows_the_right_page_among_the_first_three(query: str, page: str) -> None:
    """It runs the site's own search. If it fails, put the query's words into a heading."""
    script = ROOT / "tests" / "support" / "pages" / "search.js"
    first = json.loads(subprocess.check_output(["node", script, SITE, query]))[:3]
    assert f"{page}/" in [address.partition("#")[0] for address in first], first
