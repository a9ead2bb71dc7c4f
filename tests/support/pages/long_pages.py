"""Ensures that ``.ci/long-pages`` lists every documentation page that a slow or e2e test reads.

For a change to an unlisted page, CI runs only the short checks. If a long test read such a page,
for example to run its commands, an edit could break that test unnoticed.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[3]

_LINES = (ROOT / ".ci" / "long-pages").read_text().splitlines()
PATTERNS = [line for line in _LINES if not line.startswith("#")]


def is_listed(page: Path) -> bool:
    """Whether ``.ci/long-pages`` has this page of the project."""
    name = page.relative_to(ROOT).as_posix()
    return any(fnmatchcase(name, pattern) for pattern in PATTERNS)


@contextmanager
def only_listed_pages() -> Iterator[None]:
    """Fails the test if it calls ``read_text`` on a page of the project that is not listed.

    This cannot detect what a module reads during its import, so long tests must read their pages
    inside functions.
    """
    read_text = Path.read_text

    def read_if_listed(path: Path, *args: Any, **options: Any) -> str:
        if path.suffix == ".md" and path.is_relative_to(ROOT) and not is_listed(path):
            pytest.fail(f"A long test reads {path.relative_to(ROOT)}. Add it to .ci/long-pages.")
        return read_text(path, *args, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "read_text", read_if_listed)
        yield
