"""Runs the shell blocks of a documentation page, so that tests execute what readers would type.

A test declares the blocks that it runs, by their page and their first words:

    @pytest.mark.runs("docs/how-to/restore.md", "kubectl scale", "couchdiscover adopt")

It then fails unless it has fetched each of them with ``block_of``, and
tests/examples/test_blocks.py fails for a block of a guide that no test declares.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import program
from tests.support.pages.markdown import LINK, shell_blocks, text_below

LIKE_A_TERMINAL = "trap 'has_failed=1' ERR\n{}\nexit $(($? || ${{has_failed:-0}}))"
"""Runs a block as if it were pasted, so that a failed line does not stop the following lines. With
``set -e``, a test would not notice a missing ``&&``. The exit code still reveals the failure."""

fetched = set[tuple[Path, str]]()
"""The blocks that the current test has fetched, each with its page."""


def block_of(page: Path, start: str) -> str:
    """Returns the page's only shell block that begins with ``start``."""
    blocks = [block for block in shell_blocks(page.read_text()) if block.startswith(start)]
    assert len(blocks) == 1, f"{len(blocks)} blocks of {page.name} begin with {start!r}"
    fetched.add((page, blocks[0]))
    return blocks[0]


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


def same_shell(folder: Path) -> str:
    """Returns commands that pass a page's variables and functions from one shell to the next."""
    names = 'compgen -v | grep -E "^([a-z]|FROM$|TO$)" | grep -v has_failed'
    return f"""
        shell_state='{folder}/shell-state'; touch "$shell_state"; . "$shell_state"
        trap '{{ declare -p $({names}); declare -f; }} >"$shell_state"' EXIT
    """


def blocks_left_out(item: pytest.Item) -> Iterator[str]:
    """Yields the blocks that a test declares, but has not fetched."""
    for mark in item.iter_markers("runs"):
        page, *starts = mark.args
        for start in starts:
            if not any(path == ROOT / page and block.startswith(start) for path, block in fetched):
                yield f"{page}: {start}"


def run_block(namespace: Namespace, page: Path, start: str, **variables: str) -> str:
    """Runs the page's only shell block that begins with ``start``, and returns its output.

    kubectl, helm and couchdiscover use the test's namespace. Raises CalledProcessError.
    """
    return run_commands(namespace, block_of(page, start), **variables)


def run_commands(namespace: Namespace, block: str, **variables: str) -> str:
    """Like ``run_block``, for a text such as several blocks that share their shell variables."""
    # Aliases, because `kill $!` would not reach the child of a function.
    aliases = f"""
        shopt -s expand_aliases
        alias kubectl='kubectl --namespace={namespace.name}'
        alias helm='{program()} --namespace={namespace.name}'
        alias couchdiscover='{sys.executable} -P -m couchdiscover'
    """
    variables |= {"COUCHDISCOVER_NAMESPACE": namespace.name, "COUCHDISCOVER_VIA": "port-forward"}
    return subprocess.check_output(
        ["bash", "-c", aliases + LIKE_A_TERMINAL.format(block)],
        text=True,
        timeout=900,
        env=os.environ | variables,
    )


def shell(commands: str, variables: dict[str, str]) -> str:
    """Runs commands that need no Kubernetes, and returns their output."""
    words = ["bash", "-uo", "pipefail", "-c", LIKE_A_TERMINAL.format(commands)]
    return subprocess.check_output(words, text=True, env={"PATH": os.environ["PATH"], **variables})
