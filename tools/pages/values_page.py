"""Writes docs/reference/chart-values.md from the two charts' ``values.yaml``.

A comment at the left margin starts a section, and explains all keys up to the next such comment or
blank line. Any other comment explains the key below or beside it, and goes into that key's row.
``nox -s pages`` updates the page. A test checks that it is up to date and has every value.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import groupby
from textwrap import dedent, fill

from tests.support.manifests.examples import ROOT

PAGE = ROOT / "docs" / "reference" / "chart-values.md"
BLOCK = re.compile(r"(?<=from values.yaml. -->\n).*?(?=<!-- End -->)", re.DOTALL)
CHARTS = ("couchdb-cluster", "couchdiscover")

KEY = re.compile(r"(?P<indent> *)(?P<key>\w+):(?P<default>.*?)(?: # (?P<remark>.*))?")
LIST_ITEM = re.compile(r" *- (?P<item>.*?)(?: # (?P<remark>.*))?")
CODE = re.compile(r"\{\{ `.*?` \}\}|`.*?`|\{\{.*?\}\}|\[\S.*\]|\{\w+:.*\}")
"""A code span, or a template or piece of YAML that a comment shows without backticks."""


@dataclass
class Value:
    name: str
    """The whole path, such as ``storage.size``."""
    default: str
    """As the file spells it. It is empty for a key that only contains other keys."""
    comments: list[str]


@dataclass
class Section:
    comment: list[str] = field(default_factory=list)
    values: list[Value] = field(default_factory=list)


def read_sections(text: str) -> Iterator[Section]:
    """Yields the sections of a values file, without the comment at its top."""
    for part in text.split("\n\n")[1:]:
        for lines in re.findall(r"(?:^#.*\n)*(?:^[^#\n].*\n)+", f"{part}\n", re.MULTILINE):
            yield read_section(lines.splitlines())


def read_section(lines: list[str]) -> Section:
    section, path, comments = Section(), list[str](), list[str]()
    for line in lines:
        if line.startswith("#"):
            section.comment.append(line[2:])
        elif line.lstrip().startswith("#"):
            comments.append(line.lstrip()[2:])
        elif found := KEY.fullmatch(line):
            path[len(found["indent"]) // 2 :] = [found["key"]]
            comments += filter(None, [found["remark"]])
            section.values.append(Value(".".join(path), found["default"].strip(), comments))
            comments = []
        elif (found := LIST_ITEM.fullmatch(line)) and not section.values[-1].default:
            section.values[-1].default = f"[{{{found['item']}}}]"
            section.values[-1].comments += filter(None, [found["remark"]])
        else:
            raise ValueError(f"values_page.py cannot read this line. Use YAML's flow style: {line}")
    return section


def as_markdown(comment: list[str]) -> str:
    """Joins the lines of a comment, marks its code, and turns the paths of pages into links."""

    def as_code(found: re.Match[str]) -> str:
        if found[0].startswith("`"):
            return found[0]
        return f"`` {found[0]} ``" if "`" in found[0] else f"`{found[0]}`"

    def as_link(found: re.Match[str]) -> str:
        words = (found["anchor"] or found["page"].rpartition("/")[2]).replace("-", " ")
        return f"[{words}](../{found[0].removeprefix('docs/')})"

    text = CODE.sub(as_code, " ".join(comment))
    return re.sub(r"docs/(?P<page>[\w/-]+)\.md(?:#(?P<anchor>[\w-]+))?", as_link, text)


def draw_section(section: Section) -> Iterator[str]:
    """Yields a section's heading, its paragraphs and examples, and its table."""
    yield "### " + ", ".join(f"`{v.name}`" for v in section.values if "." not in v.name)
    # An indented part of a comment is an example, and an empty line ends a paragraph.
    for start, lines in groupby(section.comment, lambda line: line[:1].isspace() if line else None):
        if start:
            yield "```yaml\n" + dedent("\n".join(lines)) + "\n```"
        elif start is not None:
            yield fill(as_markdown([*lines]), 120, break_long_words=False, break_on_hyphens=False)
    rows = [
        [f"`{value.name}`", value.default and f"`{value.default}`", as_markdown(value.comments)]
        for value in section.values
        if value.default or value.comments
    ]
    if all(
        "." not in name and default == rows[0][1] and not notes for name, default, notes in rows
    ):
        yield f"Default: {rows[0][1]}"
        return
    columns = 3 if any(notes for *_, notes in rows) else 2
    rows = [["value", "default", "notes"], *rows]
    head, *body = [f"| {' | '.join(row[:columns])} |" for row in rows]
    yield "\n".join([head, "|---" * columns + "|", *body])


def draw() -> str:
    """Returns the sections of both charts."""
    parts = []
    for chart in CHARTS:
        parts.append(f"## The chart `{chart}`")
        for section in read_sections((ROOT / "charts" / chart / "values.yaml").read_text()):
            parts += draw_section(section)
    return "\n" + "\n\n".join(parts) + "\n\n"


if __name__ == "__main__":
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))
