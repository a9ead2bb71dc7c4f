"""Writes docs/reference/problems.md, from the table ``PROBLEMS`` and the notes beside this file.

The notes, ``problems.md.in``, are the page without its messages and reactions, which are inserted
below the heading of each key. ``nox -s pages`` updates the page. A test checks that it is up to
date.
"""

import re
from collections import defaultdict
from pathlib import Path

from couchdiscover.diagnose.problems import ERRORS, PROBLEMS, Effect, Effects

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "problems.md"
NOTES = Path(__file__).with_name("problems.md.in")
HEADING = re.compile(r"^### (\w+)\n", re.MULTILINE)
SEVERITIES = {Effect.ERROR: "Error", Effect.WARNING: "Warning", Effect.INFO: "Information"}


def draw() -> str:
    """Returns the whole page."""
    page = HEADING.sub(lambda heading: heading[0] + _messages(heading[1]), NOTES.read_text())
    return f"{page}\n<!-- Edit tools/pages/{NOTES.name}, and run `nox -s pages`. -->\n"


def reaction(effects: Effects) -> str:
    """Returns the severity in ``check``, and how the commands differ from the page's table."""
    if effects.check is Effect.NOTHING:
        roles = {"`run`": effects.run, "`run` in a pod": effects.pod, "`adopt`": effects.adopt}
        role = next(role for role, effect in roles.items() if effect is not Effect.NOTHING)
        return f"**Only from {role},** which {_verb(roles[role])}."
    blocks = effects.check.forbids_writes
    words = [f"**{SEVERITIES.get(effects.check, 'Blocking')}.**"]
    if blocks and effects.check is not Effect.UNSAFE:
        words.append(f"Exit code {ERRORS[effects.check].exit_code}.")
    if effects.run is Effect.NOTHING:
        words.append("`run` ignores it.")
    if effects.pod is Effect.READY_WITHOUT_WRITES:
        words.append("A starting pod can still succeed.")
    if effects.wait is not effects.check:
        words.append(f"`check --wait` {_verb(effects.wait)}.")
    if (effects.adopt in ERRORS) != blocks:
        words.append(f"`adopt` {_verb(effects.adopt)}.")
    return " ".join(words)


def _verb(effect: Effect) -> str:
    if effect in ERRORS:
        return f"exits with {ERRORS[effect].exit_code}"
    return "ignores it" if effect is Effect.NOTHING else "warns"


def _whole(message: str) -> str:
    # The rest of a sentence makes no sense without the fix with which it begins.
    return (
        re.sub(r"\. \{fix\},.*", "", message)
        .replace("{fix}", "…")
        .replace("{}", "…")
        .replace("…. …", "…")
    )


def _beginning(message: str) -> str:
    return re.split(r": …|\. ", _whole(message))[0] + "…"


def _messages(key: str) -> str:
    """Returns a key's messages, grouped by reaction, and shortened if there are several."""
    rows = [row for row in PROBLEMS if row.key == key]
    groups = defaultdict[str, dict[str, None]](dict)
    reactions = defaultdict[str, set[str]](set)
    for row in rows:
        reactions[_beginning(row.text)].add(reaction(row.effects))
    for row in rows:
        # A reader needs the whole message if its beginning fits two reactions.
        is_whole = len(rows) == 1 or len(reactions[_beginning(row.text)]) > 1
        groups[reaction(row.effects)][(_whole if is_whole else _beginning)(row.text)] = None
    return "".join(
        f"\n{words}\n\n" + "\n\n".join(f"> {text}" for text in texts) + "\n"
        for words, texts in groups.items()
    )


def main() -> None:
    """Updates the page."""
    PAGE.write_text(draw())


if __name__ == "__main__":
    main()
