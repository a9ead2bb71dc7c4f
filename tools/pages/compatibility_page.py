"""Writes the releases of CouchDB in docs/reference/compatibility.md, from ``couch/releases.py``.

``nox -s pages`` updates it. A test checks that it is up to date.
"""

import re
from pathlib import Path

from couchdiscover.couch.releases import NEWEST, OLDEST, TESTED

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "compatibility.md"
BLOCK = re.compile(r"(?<=writes this sentence. -->\n).*?(?=<!-- End -->)", re.DOTALL)


def draw() -> str:
    """Returns the sentence about the supported and the tested releases."""
    return (
        f"\nWe support CouchDB {OLDEST} to {NEWEST} in a StatefulSet, and check our assumptions "
        f"about CouchDB on {', '.join(TESTED[:-1])} and {NEWEST}.\n\n"
    )


def main() -> None:
    """Updates the sentence in the page."""
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))


if __name__ == "__main__":
    main()
