"""Pastes the blocks of docs/tutorial.md, and compares their output with what the page shows."""

import re
import socket
from collections.abc import Mapping

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.shell import Shell

TUTORIAL = ROOT / "docs" / "tutorial.md"
CUT = "…"
"""Marks where the page leaves out a part of the output."""
COLUMN_GAP = "  "
STABLE_COLUMNS = 4
"""How many columns of a table are the same in every run. Later ones show, for example, the age."""


def follow_section(
    shell: Shell, number: int, part: slice = slice(None), changes: Mapping[str, str] = {}
) -> str:
    """Pastes a section's blocks, or a part of them, and returns the last one's output.

    ``changes`` maps words of the blocks to their replacements. Raises AssertionError.
    """
    text = TUTORIAL.read_text().partition(f"\n## {number}. ")[2].partition("\n## ")[0]
    blocks = re.findall(r"```sh\n([^`]*)```\n\n```text\n(.*?)```", text, re.DOTALL)
    assert len(blocks) == text.count("```sh") > 0, "each command needs its output right below it"
    for block, shown in blocks[part]:
        commands = _with_port_forward(block_of(TUTORIAL, block))
        for old, new in changes.items():
            commands = commands.replace(old, new)
        pasted = shell.paste(commands)
        assert pasted.code == 0, pasted.out
        assert _missing_output(shown, pasted.out) is None, pasted.out
    return pasted.out


def _with_port_forward(block: str) -> str:
    """Repeats the port forward for a block that needs it, because it ends with each paste.

    As the page advises, we choose a free port, and do not go on before curl can connect.
    """
    if "curl_as" not in block and "$FORWARD" not in block:
        return block
    start, pause, _ = block_of(TUTORIAL, "PASSWORD=").partition("sleep 3\n")
    with socket.create_server(("localhost", 0)) as free:
        port = free.getsockname()[1]
    wait = f"for _ in {{1..60}}; do curl -so /dev/null localhost:{port} && break; sleep 1; done\n"
    commands = start + wait + block.removeprefix(start + pause)
    return commands.replace(" 5984 ", f" {port}:5984 ").replace(":5984/", f":{port}/")


def _missing_output(shown: str, printed: str) -> str | None:
    """Returns the first piece of ``shown`` that was not printed in this order, or None."""
    rest = " ".join(printed.split())
    for line in shown.splitlines():
        stable = " ".join(line.split()[:STABLE_COLUMNS]) if COLUMN_GAP in line else line
        for piece in filter(None, map(str.strip, stable.split(CUT))):
            _, found, rest = rest.partition(piece)
            if not found:
                return piece
    return None
