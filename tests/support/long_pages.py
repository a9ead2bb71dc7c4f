"""Keeps ``.ci/long-pages`` complete. A change to any other page gets only the short checks."""

from collections.abc import Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]

_LINES = (ROOT / ".ci" / "long-pages").read_text().splitlines()
PATTERNS = [line for line in _LINES if not line.startswith("#")]


def is_listed(page: Path) -> bool:
    """Whether ``.ci/long-pages`` has this page of the project."""
    name = page.relative_to(ROOT).as_posix()
    return any(fnmatchcase(name, pattern) for pattern in PATTERNS)


@contextmanager
def only_listed_pages() -> Iterator[None]:
    """Fails the test if it calls ``read_text`` on a page of the project that is not listed.

    It cannot see what a module reads at its import. So long tests read their pages in functions.
    """
    read_text = Path.read_text

    def read_if_listed(path: Path, *args: Any, **options: Any) -> str:
        if path.suffix == ".md" and path.is_relative_to(ROOT) and not is_listed(path):
            pytest.fail(f"A long test reads {path.relative_to(ROOT)}. Add it to .ci/long-pages.")
        return read_text(path, *args, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "read_text", read_if_listed)
        yield
