"""Keeps the README's links to functions current. ``nox -s pages`` runs this module.

GitHub can only link to a line number, and every edit above a function shifts that number.
"""

import ast
import re

from tests.support.manifests.examples import ROOT

README = ROOT / "README.md"
LINK = re.compile(r"\[`(?P<name>\w+)`\]\((?P<path>couchdiscover/\S+\.py)#L\d+\)")


def line_of_function(path: str, name: str) -> int:
    """Returns the line of a function or method. Raises ValueError unless there is exactly one."""
    nodes = ast.walk(ast.parse((ROOT / path).read_text()))
    lines = [
        node.lineno for node in nodes if isinstance(node, ast.FunctionDef) and node.name == name
    ]
    if len(lines) != 1:
        raise ValueError(f"README.md links to {name}, but {path} defines it {len(lines)} times")
    return lines[0]


def with_current_lines(text: str) -> str:
    """Returns a page in which each link to a function has the function's present line."""

    def updated(link: re.Match[str]) -> str:
        name, path = link["name"], link["path"]
        return f"[`{name}`]({path}#L{line_of_function(path, name)})"

    return LINK.sub(updated, text)


if __name__ == "__main__":
    README.write_text(with_current_lines(README.read_text()))
