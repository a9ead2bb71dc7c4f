"""Guards against commands in the guides that nobody has ever run.

Each shell block is either declared by a test with ``pytest.mark.runs`` (tests/support/pages.py), or
is listed with a reason in ``blocks-not-run.toml``.
"""

import ast
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.support.examples import ROOT
from tests.support.markdown import shell_blocks

GUIDES = sorted(page.relative_to(ROOT).as_posix() for page in ROOT.glob("docs/**/*.md"))

NOT_RUN: dict[str, dict[str, str]] = tomllib.loads(
    Path(__file__).with_name("blocks-not-run.toml").read_text()
)
"""The reasons, by page and by the first words of the block."""


def declarations(module: str) -> Iterator[list[str]]:
    """Yields the arguments of each ``pytest.mark.runs`` in a test module.

    They must be literal strings, or constants of that module.
    """
    tree = ast.parse(module)
    constants = {
        ast.unparse(node.targets[0]): node.value
        for node in tree.body
        if isinstance(node, ast.Assign)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.mark.runs":
            yield [ast.literal_eval(constants.get(ast.unparse(arg), arg)) for arg in node.args]


@cache
def declared_starts() -> dict[str, set[str]]:
    starts = defaultdict[str, set[str]](set)
    for path in ROOT.glob("tests/**/test_*.py"):
        if "mark.runs(" in (module := path.read_text()):
            for page, *words in declarations(module):
                starts[page].update(words)
    return starts


@pytest.mark.parametrize("page", GUIDES)
def test_each_block_is_run_or_listed(page: str) -> None:
    blocks = shell_blocks((ROOT / page).read_text())
    run, listed = declared_starts()[page], NOT_RUN.get(page, {}).keys()
    for start in run | listed:
        assert sum(block.startswith(start) for block in blocks) == 1, f"not one block: {start}"
    left = [block for block in blocks if not block.startswith(tuple(run))]
    assert [block for block in left if not block.startswith(tuple(listed))] == []
    assert len(left) == len(listed), "a block that a test runs is still listed"


def test_the_list_has_only_existing_pages_and_gives_reasons() -> None:
    assert NOT_RUN.keys() <= set(GUIDES)
    assert all(reason for reasons in NOT_RUN.values() for reason in reasons.values())
