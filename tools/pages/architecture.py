"""Draws the picture in CONTRIBUTING.md: the program's folders and their imports.

``nox -s pages`` updates the picture. A test checks that it is up to date.
"""

import re
from pathlib import Path

import grimp

PROGRAM = "couchdiscover"
PAGE = Path(__file__).parents[2] / "CONTRIBUTING.md"
BLOCK = re.compile(r"(?<=^```mermaid\n)graph TD\n.*?(?=^```$)", re.DOTALL | re.MULTILINE)
"""Matches the generated picture. The page's hand-drawn pictures do not begin with ``graph``."""
EXCLUDED = {"__init__", "__main__"}


def read_imports() -> dict[str, frozenset[str]]:
    """Maps each top-level package or module of the program to the others that it imports."""
    graph = grimp.build_graph(PROGRAM, cache_dir=None)
    names = {name.split(".")[1] for name in graph.modules if "." in name} - EXCLUDED
    imports: dict[str, set[str]] = {name: set() for name in names}
    for importer in graph.modules:
        for imported in graph.find_modules_directly_imported_by(importer):
            source, target = (f"{name}.".split(".")[1] for name in (importer, imported))
            if source in names and target in names and source != target:
                imports[source].add(target)
    return {name: frozenset(targets) for name, targets in imports.items()}


def reduce(imports: dict[str, frozenset[str]]) -> set[tuple[str, str]]:
    """Returns the imports that no chain of other imports implies (the transitive reduction)."""

    def reachable(name: str) -> frozenset[str]:
        return imports[name].union(*(reachable(target) for target in imports[name]))

    return {
        (name, target)
        for name, targets in imports.items()
        for target in targets
        if not any(target in reachable(other) for other in targets - {target})
    }


def draw() -> str:
    """Returns the picture as Mermaid text."""
    imports = read_imports()
    lines = [f"    {source} --> {target}" for source, target in sorted(reduce(imports))]
    return "\n".join(["graph TD", *lines]) + "\n"


def main() -> None:
    """Updates the picture in the page."""
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))


if __name__ == "__main__":
    main()
