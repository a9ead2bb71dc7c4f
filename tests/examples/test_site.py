"""Guards against a site that differs from GitHub, or whose build overlooks a broken page.

The tests build a site of a few small pages, with the project's own configuration.
test_built_site.py examines the real pages.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib

import pytest

from tests.support.cases import cases
from tests.support.manifests.examples import ROOT
from tools.site import scripts
from tools.site.sources import copy_pages

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # only the extra ``dev`` has Zensical

CONFIGURATION = (ROOT / "zensical.toml").read_text()
PROJECT = tomllib.loads(CONFIGURATION)["project"]
THEME = PROJECT["theme"]["custom_dir"]

PAGE = """\
# Title

1. A step with a shard
   copy, and more shard copies:

   ```sh
   true && false
   ```

   * A nested item with `a shard map`.

2. See [the examples](../examples/), [a page](../CONTRIBUTING.md#rules) and [below](#a--b-1).

> [!WARNING]
> This deletes data.

3. A step after the warning.

```text
Deleted.
```

## `a` & b

<details>
<summary>More</summary>

| term |
|---|
| Shard copies |

</details>

## `a` & b

```mermaid
flowchart LR
  a --> b
```
"""


def build(root, page):
    """Builds a site that has this text as its tutorial."""
    (root / "examples").mkdir()
    (root / "docs").mkdir()
    (root / "docs/design.md").write_text("# Design\n")
    (root / "docs/tutorial.md").write_text(page)
    (root / "zensical.toml").write_text(CONFIGURATION)
    shutil.copytree(ROOT / THEME, root / THEME)
    copy_pages(root)
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    env = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run(command, cwd=root, env=env, capture_output=True, text=True, check=False)


def test_a_page_looks_as_on_github(tmp_path):
    ended = build(tmp_path, PAGE)
    assert ended.returncode == 0, ended.stderr
    html = (tmp_path / "build/site/tutorial/index.html").read_text().partition("<h1")[2]
    tags = " ".join(re.findall(r"<(/?(?:ol|ul|pre|details|table))\b", html))
    assert tags.startswith("ol pre /pre ul /ul /ol ol /ol pre /pre details table /table /details")
    assert re.search(
        r'<div class="admonition warning">\s*<p class="admonition-title">Warning', html
    )
    assert re.findall(r'<div class="highlight(.*?)"', html) == ["", " output no-copy"]
    assert '<ol start="3">' in html
    assert '<pre class="mermaid"><code' in html
    assert "a --&gt; b" in html
    assert re.findall(r'<h2 id="(.*?)"', html) == ["a--b", "a--b-1"]
    assert f'href="{PROJECT["repo_url"]}/tree/main/examples"' in html
    assert f'href="{PROJECT["repo_url"]}/blob/main/CONTRIBUTING.md#rules"' in html
    index = json.loads((tmp_path / "build/site/search.json").read_text())["items"]
    (start,) = (item for item in index if item["location"] == "tutorial/")
    assert start["title"] == start["path"][-1], "the search must use the navigation's title"
    assert "This deletes data." in start["text"]


@cases(
    ("link", "[a](missing.md)", "page does not exist"),
    ("anchor", "[a](design.md#missing)", "anchor does not exist"),
    ("details", "<details>\n\n[a](#b)\n\n</details>", "anchor does not exist"),
    ("placeholder", "Delete <pod> now.", "tutorial.md: <pod> is not closed"),
    ("no blank line", "<details>\n**Bold**\n</details>", "raw Markdown"),
)
def test_a_broken_page_fails_the_build(tmp_path, page, message):
    ended = build(tmp_path, page)
    assert ended.returncode != 0
    assert message in ended.stdout + ended.stderr


def test_a_package_of_mermaid_with_another_checksum_is_refused(tmp_path):
    (tmp_path / "mermaid.tgz").write_text("changed")
    with pytest.raises(SystemExit, match="has the checksum"):
        scripts.unpack(scripts.MERMAID, tmp_path / "mermaid.tgz")
