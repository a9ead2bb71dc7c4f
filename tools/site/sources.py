"""Copies ``docs/`` for Zensical, and points the links that leave it at the repository.

The pages link to files such as ``../../examples/job/`` by relative paths, which work on GitHub and
in a clone. The site has no such files. A Markdown extension could not correct these links, because
Zensical checks the links in the source files.
"""

import re
import shutil
import tomllib
from pathlib import Path

from tests.support.manifests.examples import ROOT
from tests.support.pages.markdown import LINK


def with_repository_links(page: Path, docs: Path, repository: str) -> str:
    """Returns the text of a page, with the same line numbers."""

    def rewrite(link: re.Match[str]) -> str:
        name, separator, anchor = link[0].partition("#")
        target = (page.parent / name).resolve()
        if target.is_relative_to(docs):
            return link[0]
        view = "tree" if target.is_dir() else "blob"
        path = target.relative_to(docs.parent).as_posix()
        return f"{repository}/{view}/main/{path}{separator}{anchor}"

    # Without this attribute, Zensical would not check the links inside the element.
    return LINK.sub(rewrite, page.read_text()).replace("<details", "<details markdown")


def copy_pages(root: Path) -> None:
    project = tomllib.loads((root / "zensical.toml").read_text())["project"]
    docs, copy = root.resolve() / "docs", root / project["docs_dir"]
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(docs, copy)
    for page in docs.rglob("*.md"):
        text = with_repository_links(page, docs, project["repo_url"])
        (copy / page.relative_to(docs)).write_text(text)


if __name__ == "__main__":
    copy_pages(ROOT)
