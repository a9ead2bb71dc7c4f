"""Reads tables, anchors and code spans in Markdown."""

import re
from itertools import dropwhile, takewhile
from textwrap import dedent

LINK = re.compile(r"(?<=\]\()[^)\s:]+(?=\))")
"""The address of a relative link or picture."""


def rows(text: str, head: str) -> list[list[str]]:
    """Returns the cells of the table whose first line starts with ``head``."""
    table = re.search(rf"^{re.escape(head)}.*\n\|[-| :]+\n((?:\|.*\n?)+)", text, re.MULTILINE)
    assert table, head
    return [
        [cell.strip() for cell in line.strip().removeprefix("|").removesuffix("|").split("|")]
        for line in table[1].splitlines()
    ]


def anchor_of(heading: str) -> str:
    """Returns the anchor that GitHub generates for a heading."""
    return re.sub(r"[^\w -]", "", heading).strip().lower().replace(" ", "-")


def anchors(text: str) -> set[str]:
    """Returns the anchors that GitHub generates for headings, and those written in HTML."""
    headings = re.findall(r"^#+ +(.+)$", text, re.MULTILINE)
    generated = {anchor_of(heading) for heading in headings}
    return generated | set(re.findall(r'<a (?:id|name)="([^"]+)"', text))


def text_below(text: str, anchor: str, *, with_subsections: bool = True) -> str:
    """Returns the section that contains an anchor, or the whole page for the anchor ""."""
    if not anchor:
        return text
    parts = re.split(r"^(?=#+ )", text, flags=re.MULTILINE)
    first, *later = dropwhile(lambda part: anchor not in anchors(part), parts)
    deeper = first.split()[0] + "#"
    subsections = takewhile(lambda part: with_subsections and part.startswith(deeper), later)
    return first + "".join(subsections)


def code(text: str) -> list[str]:
    """Returns the code spans, without fenced blocks."""
    text = re.sub(r"^```.*?^```", "", text, flags=re.DOTALL | re.MULTILINE)
    return re.findall(r"`([^`]+)`", text)


def shell_blocks(text: str) -> list[str]:
    """Returns the fenced blocks with shell commands, without the indentation of a list."""
    return [*map(dedent, re.findall(r"```sh\n(.*?)```", text, re.DOTALL))]


def section(text: str, title: str) -> str:
    """Returns the text below a heading of the second level."""
    return text.split(f"\n## {title}\n")[1].split("\n## ", maxsplit=1)[0]
