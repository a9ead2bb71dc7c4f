"""Guards against a tutorial whose commands fail, or print something else than the page shows.

The test types the commands of docs/tutorial.md into one shell, as a reader would. It leaves out the
first step, because the test already has a cluster, the images and the program.
"""

import re
import shlex
from typing import NamedTuple

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import options_for
from tests.support.pages.blocks import block_of
from tests.support.pages.terminal import Terminal

PAGE = "docs/tutorial.md"
FIRST_TESTED_STEP = "\n## 2. "
END_OF_BLOCK = "--- end of a block ---"
CUT = "…"
"""Marks where the page leaves out a part of the output."""
COLUMN_GAP = "  "
STABLE_COLUMNS = 4
"""How many columns of a table are the same in every run. Later ones show, for example, the age."""


class Block(NamedTuple):
    """Commands on the page, and the output that the page shows below them."""

    commands: str
    shown: str


def blocks_of(page):
    """Returns the blocks to run. Raises AssertionError if one of them shows no output."""
    text = page.partition(FIRST_TESTED_STEP)[2]
    pairs = re.findall(r"```sh\n([^`]*)```\n\n```text\n(.*?)```", text, re.DOTALL)
    assert len(pairs) == text.count("```sh") > 0, "each command needs its output right below it"
    return [Block(*pair) for pair in pairs]


def missing_output(shown, printed):
    """Returns the first piece of ``shown`` that was not printed in this order, or None."""
    rest = " ".join(printed.split())
    for line in shown.splitlines():
        stable = " ".join(line.split()[:STABLE_COLUMNS]) if COLUMN_GAP in line else line
        for piece in filter(None, map(str.strip, stable.split(CUT))):
            _, found, rest = rest.partition(piece)
            if not found:
                return piece
    return None


def test_output_that_differs_from_the_page_is_noticed():
    shown = "POD  READY  STATUS   CONNECTED  K8S NODE\n…\n… Verified: 3 nodes …"
    printed = "POD READY STATUS CONNECTED\ncouchdb-0\n12:00 Verified: 3 nodes and 12 copies."
    assert missing_output(shown, printed) is None
    assert missing_output(shown, printed.replace("3 nodes", "2 nodes")) == "Verified: 3 nodes"


@pytest.mark.runs(
    PAGE,
    "helm upgrade --install",
    "couchdiscover check --statefulset db-couchdb\n",
    "PASSWORD=",
    "couchdiscover volume replace",
    "kubectl logs db-couchdb-2 --container couchdiscover\n",
    "curl",
    "helm upgrade db charts/couchdb-cluster --set replicas=4",
    "helm upgrade db charts/couchdb-cluster --set replicas=3",
    "couchdiscover check --statefulset db-couchdb\ncurl",
    "kill",
)
@pytest.mark.timeout(1800)
def test_each_step_prints_what_the_page_shows(namespace, cluster, tmp_path):
    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    blocks = blocks_of((ROOT / PAGE).read_text())
    for block in blocks:
        block_of(ROOT / PAGE, block.commands)  # records that this test runs the block
    commands = "".join(f"{block.commands}echo {END_OF_BLOCK}\n" for block in blocks)
    # The only difference to the page: the installation uses the images of this test.
    values = shlex.join(options_for(cluster.values))
    commands = commands.replace("--set couchdiscover.image=couchdiscover:tutorial", values)

    pasted = terminal.paste(commands)
    print(pasted.out)  # pytest shows it if the test has failed
    *printed, _ = pasted.check().split(END_OF_BLOCK)
    for block, text in zip(blocks, printed, strict=True):
        assert missing_output(block.shown, text) is None, block.commands
    assert namespace.get("statefulsets")["items"] == []
