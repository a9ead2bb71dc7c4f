"""Writes the table of steps in docs/reference/output.md, from the words that the log uses.

``nox -s pages`` updates it. A test checks that it is up to date.
"""

import re
from collections import defaultdict
from pathlib import Path
from typing import get_args

from couchdiscover.commands.adopt.steps import AdoptStep
from couchdiscover.commands.run.repair import steps as repair
from couchdiscover.commands.scale.steps import ScaleStep
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.engine.steps import Step

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "output.md"
BLOCK = re.compile(r"(?<=writes this table. -->\n).*?(?=<!-- End -->)", re.DOTALL)
CLOSING_STEPS = {
    repair.CreateChecksumMarker,
    repair.DeleteDuplicateMaps,
    repair.WriteShareRecord,
    repair.WriteVolumeMarker,
}
"""The steps that the output does not list."""
WITHOUT_WORDS = {
    "finish_move": "remove the old copies from the shard maps",
    "sync_settings": "copy shared settings from SOURCE to POD",
}
"""The texts for the steps that override ``describe``."""


def draw() -> str:
    """Returns a table with a row for each key, which several kinds of step can share."""
    steps = {step for union in (AdoptStep, ScaleStep, VolumeStep) for step in get_args(union)}
    texts = defaultdict[str, set[str]](set)
    for step in steps - CLOSING_STEPS:
        texts[step.key].add(WITHOUT_WORDS.get(step.key) or _words(step))
    rows = "".join(f"| `{key}` | {', or '.join(sorted(texts[key]))} |\n" for key in sorted(texts))
    return f"\n| step | what it does |\n|---|---|\n{rows}\n"


def _words(step: type[Step]) -> str:
    """Returns the step's description, with a word in capitals for each field."""
    verb, *templates = step.words
    template = re.sub(r" \({[\w.]+:size}\)", "", templates[0])
    template = re.sub(r"{[\w.]+:(?!names)([\w ]+)}", r"\1s", template)
    template = re.sub(r"{[\w.]*\.(\w+)(?::names)?}", lambda field: field[1].upper(), template)
    return f"{verb.name.lower()} {template}"


def main() -> None:
    """Updates the table in the page."""
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))


if __name__ == "__main__":
    main()
