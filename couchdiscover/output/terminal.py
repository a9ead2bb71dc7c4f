"""Adapts text to the terminal, which on its own would break lines in the middle of a word."""

import os
import re
import shutil
import textwrap

USUAL_WIDTH = 100
"""The width that we assume if the terminal reports none, and the widest that the node table
gets."""


def terminal_width() -> int:
    """Returns the number of columns of the terminal."""
    return shutil.get_terminal_size((USUAL_WIDTH, 24)).columns


def allows_colour() -> bool:
    """Whether the terminal can show colours, and the user has not set NO_COLOR (no-color.org)."""
    return not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def wrap(text: str) -> str:
    """Breaks long lines at spaces only, so that names, links and `commands` stay whole."""
    wrapper = textwrap.TextWrapper(
        terminal_width(), subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    )
    # A line break in a pasted command would run its first half, so hide its spaces meanwhile.
    text = re.sub(r"`[^`\n]+`", lambda command: command[0].replace(" ", "\0"), text)
    return "\n".join(map(wrapper.fill, text.split("\n"))).replace("\0", " ")
