"""Fetches the shell blocks of a documentation page, so that tests paste what readers would type.

A test declares the blocks that it runs, by their page and their first words:

    @pytest.mark.runs("docs/how-to/restore.md", "kubectl scale", "couchdiscover adopt")

It then fails unless it has fetched each of them with ``block_of``, and
tests/examples/test_blocks.py fails for a block of a guide that no test declares.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.markdown import LINK, shell_blocks, text_below

fetched = set[tuple[Path, str]]()
"""The blocks that the current test has fetched, each with its page."""


def blocks_named(text: str, start: str) -> set[str]:
    """Returns the shell block that equals ``start``, or else those that begin with it."""
    blocks = {block for block in shell_blocks(text) if block.startswith(start)}
    return {start} if start in blocks else blocks


def block_of(page: Path, start: str) -> str:
    """Returns the page's only shell block that begins with ``start``."""
    blocks = blocks_named(page.read_text(), start)
    assert len(blocks) == 1, f"{len(blocks)} blocks of {page.name} begin with {start!r}"
    (block,) = blocks
    fetched.add((page, block))
    return block


def linked_sections(page: Path, anchor: str) -> dict[str, str]:
    """Returns a section's text, followed by that of all sections to which its links lead, however
    indirectly. The keys look like "restore.md#take-snapshots".

    The first section ends at the next heading. A linked section includes its subsections, because
    the reader can take them for a part of it.
    """
    found = {(page, anchor): text_below(page.read_text(), anchor, with_subsections=False)}
    queue = [*found]
    for source in queue:
        for link in LINK.findall(found[source]):
            path, _, fragment = link.partition("#")
            target = (source[0].parent / path).resolve() if path else source[0]
            if target.suffix == ".md" and (target, fragment) not in found:
                found[target, fragment] = text_below(target.read_text(), fragment)
                queue.append((target, fragment))
    return {f"{path.name}#{fragment}": text for (path, fragment), text in found.items()}


def filled_in(block: str, values: dict[str, str]) -> str:
    """Replaces a block's words in capitals, such as POD, as the reader does."""
    return re.sub(r"(?<![${])\b[A-Z]+\b", lambda word: values.get(word[0], word[0]), block)


def blocks_left_out(item: pytest.Item) -> Iterator[str]:
    """Yields the blocks that a test declares, but has not fetched."""
    for mark in item.iter_markers("runs"):
        page, *starts = mark.args
        for start in starts:
            if not any(path == ROOT / page and block.startswith(start) for path, block in fetched):
                yield f"{page}: {start}"
