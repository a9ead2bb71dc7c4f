"""Makes the site show the pages of ``docs/`` as GitHub shows them. ``zensical.toml`` loads it.

Zensical reads pages with Python-Markdown, whose dialect differs from GitHub's. For example, it ends
a numbered list at a paragraph that is indented by three spaces, and leaves the Markdown inside
``<details>`` unformatted. Instead of correcting each difference, this extension replaces the parser
by markdown-it, which follows the same specification as GitHub.
"""

import re
from collections import Counter
from html.parser import HTMLParser
from xml.etree.ElementTree import Element, TreeBuilder

from markdown import Extension, Markdown
from markdown.preprocessors import Preprocessor
from markdown.treeprocessors import Treeprocessor
from markdown.util import code_escape
from markdown_it import MarkdownIt
from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexers import get_lexer_by_name
from zensical.extensions.context import ContextPreprocessor

from tests.support.pages.markdown import anchor_of

GITHUB = MarkdownIt("gfm-like2", {"linkify": False})

HEADINGS = {"h1", "h2", "h3", "h4", "h5", "h6"}
TAGS_WITHOUT_END = {"br", "hr", "img", "input"}

LEFTOVER_MARKDOWN = re.compile(r"`|\*\*|\]\(|\| ?:?--|\[[!^]")
"""Signs of a code span, bold text, link, table, alert or footnote that was not recognized."""

OUTPUT_CLASSES = "highlight output no-copy"
"""For ``text`` blocks: theme/assets/pages.css styles them, and they get no copy button."""

WIDER_LABELS = '%%{init: {"flowchart": {"wrappingWidth": 190}}}%%\n'
"""By default, Mermaid wraps a label as short as "3. couchdiscover run" into three lines."""


class TreeReader(HTMLParser):
    """Reads HTML into a tree, and raises ValueError for what readers would see garbled."""

    def __init__(self) -> None:
        super().__init__()
        self.builder = TreeBuilder()
        self.open_tags: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.builder.start(tag, {name: value or "" for name, value in attrs})
        if tag in TAGS_WITHOUT_END:
            self.builder.end(tag)
        else:
            self.open_tags.append(tag)

    def handle_endtag(self, tag: str) -> None:
        if tag not in TAGS_WITHOUT_END:
            if tag != (innermost := self.open_tags.pop()):
                raise ValueError(f"<{innermost}> is not closed. Put a placeholder in backticks.")
            self.builder.end(tag)

    def handle_data(self, data: str) -> None:
        if "code" not in self.open_tags and LEFTOVER_MARKDOWN.search(data):
            raise ValueError(
                f"Readers would see raw Markdown. Look for a missing blank line: {data}"
            )
        self.builder.data(data)


def parse(page: str) -> Element:
    """Returns the HTML that GitHub would show for a page."""
    reader = TreeReader()
    reader.feed(f"<div>{GITHUB.render(page)}</div>")
    return reader.builder.close()


def text_of(element: Element) -> str:
    return "".join(element.itertext())


def add_anchors(root: Element) -> None:
    """Numbers repeated headings like GitHub, with ``-1``, where the site would append ``_1``."""
    earlier = Counter[str]()
    for heading in (element for element in root.iter() if element.tag in HEADINGS):
        anchor = anchor_of(text_of(heading))
        heading.set("id", f"{anchor}-{earlier[anchor]}" if earlier[anchor] else anchor)
        earlier[anchor] += 1


def style_warnings(root: Element) -> None:
    """Turns GitHub's ``> [!WARNING]`` into the theme's box. The pages use no other alert."""
    for alert in root.iterfind(".//div[@class]"):
        if "markdown-alert-warning" in alert.attrib["class"]:
            alert.set("class", "admonition warning")
            alert[0].set("class", "admonition-title")


def style_code(root: Element, md: Markdown) -> None:
    """Highlights the fenced blocks, and marks those that the theme should draw with Mermaid."""
    for block in root.findall(".//pre[code]"):
        language = block[0].get("class", "text").removeprefix("language-")
        if language == "mermaid":
            block.set("class", "mermaid")
            block[0].text = WIDER_LABELS + text_of(block)
        else:
            lexer = get_lexer_by_name(language)
            classes = OUTPUT_CLASSES if language == "text" else "highlight"
            formatter = HtmlFormatter(wrapcode=True, cssclass=classes)
            highlighted = highlight(text_of(block), lexer, formatter)
            block.remove(block[0])
            block.tag, block.text = "p", md.htmlStash.store(highlighted)
    for code in root.iter("code"):  # Python-Markdown would write a literal "&lt;" as an entity
        code.text = code_escape(code.text or "")


class SkipParser(Preprocessor):
    """Sets the page aside, so that Python-Markdown parses an empty one."""

    page = ""

    def run(self, lines: list[str]) -> list[str]:
        self.page = "\n".join(lines)
        return []


class BuildTree(Treeprocessor):
    """Replaces the empty page's tree, from which Zensical then takes the table of contents."""

    def __init__(self, md: Markdown, source: SkipParser) -> None:
        super().__init__(md)
        self.source = source

    def run(self, root: Element) -> Element:
        context = ContextPreprocessor.from_markdown(self.md)
        assert context
        try:
            root = parse(self.source.page)
        except ValueError as error:
            raise ValueError(f"docs/{context.page.path}: {error}") from None
        add_anchors(root)
        for title in root.findall("h1"):  # so that the navigation, the page and the search agree
            title[:], title.text = [], context.page.title
        style_warnings(root)
        style_code(root, self.md)
        return root


class LikeGitHub(Extension):
    def extendMarkdown(self, md: Markdown) -> None:  # noqa: N802
        source = SkipParser(md)
        md.preprocessors.register(source, "skip_parser", 100)
        # Under this name, it replaces the processor that would parse all text a second time.
        md.treeprocessors.register(BuildTree(md, source), "inline", 20)
