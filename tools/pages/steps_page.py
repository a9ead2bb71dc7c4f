"""Writes the keys of the steps into docs/reference/output.md.

``nox -s pages`` updates it. A test checks that it is up to date.
"""

import re
import textwrap
from pathlib import Path
from typing import get_args

from couchdiscover.commands.adopt.steps import AdoptStep
from couchdiscover.commands.run.repair import steps as repair
from couchdiscover.commands.scale.steps import ScaleStep
from couchdiscover.commands.volume.steps import VolumeStep

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "output.md"
BLOCK = re.compile(r"(?<=writes this list. -->\n).*?(?=<!-- End -->)", re.DOTALL)
CLOSING_STEPS = {
    repair.CreateChecksumMarker,
    repair.DeleteDuplicateMaps,
    repair.WriteShareRecord,
    repair.WriteVolumeMarker,
}
"""The steps that the output does not list."""


def draw() -> str:
    """Returns a paragraph with the keys, which several kinds of step can share."""
    steps = {step for union in (AdoptStep, ScaleStep, VolumeStep) for step in get_args(union)}
    keys = sorted({f"`{step.key}`" for step in steps - CLOSING_STEPS})
    return f"\n{textwrap.fill(', '.join(keys), 120)}.\n\n"


def main() -> None:
    """Updates the list in the page."""
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))


if __name__ == "__main__":
    main()
