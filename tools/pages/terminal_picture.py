"""Draws the README's picture of ``couchdiscover check`` from the command's output.

``nox -s pages`` runs the command on a pseudo-terminal, and converts what it prints to SVG. A test
repeats this, so that it notices when the program's output no longer matches the picture.
"""

import io
import re
from xml.etree import ElementTree

from rich.console import Console
from rich.terminal_theme import DIMMED_MONOKAI
from rich.text import Text

from couchdiscover.output.report import DOCS
from tests.support.manifests.examples import ROOT
from tests.support.running.processes import PASSWORD
from tests.support.running.runs import form_cluster, on_terminal, run
from tests.support.setups.nodes import create_documents
from tests.support.setups.sandbox import Sandbox

PICTURE = ROOT / "docs" / "pictures" / "check.svg"
COLUMNS = 80
COMMAND = ("check", "-s", "couchdb")

WEB_FONT = re.compile(r"@font-face {.*?}\s*", re.DOTALL)
"""Rich refers to fonts on the web, which GitHub does not load for an image."""


def record(sandbox: Sandbox) -> list[str]:
    """Returns the terminal's lines for a cluster that has got a fourth node, but no rebalance."""
    form_cluster(sandbox)
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.scale(4)
    run(sandbox).expect(0)
    printed = on_terminal(sandbox, *COMMAND, columns=COLUMNS)
    # `.ci/set-owner` turns the path of the pages into a URL, which must not outdate the picture.
    return [
        f"$ couchdiscover {' '.join(COMMAND)}",
        *(line.replace(DOCS, "docs") for line in printed),
    ]


def draw(lines: list[str]) -> str:
    """Returns an SVG picture of a terminal that shows these lines, with their colours."""
    console = Console(record=True, width=COLUMNS, file=io.StringIO())
    console.print(Text.from_ansi("\n".join(lines)))
    return WEB_FONT.sub("", console.export_svg(title="", theme=DIMMED_MONOKAI, unique_id="check"))


def words_in(picture: str) -> list[str]:
    """Returns the words that an SVG picture shows."""
    texts = ElementTree.fromstring(picture).findall(".//{*}text")
    return " ".join(text.text or "" for text in texts).split()


def main() -> None:
    """Updates the picture. The nodes are simulated, because the only release that we can download
    is an old one, whose vulnerabilities ``check`` would mention."""
    with Sandbox(3, password=PASSWORD) as sandbox:
        PICTURE.write_text(draw(record(sandbox)))


if __name__ == "__main__":
    main()
