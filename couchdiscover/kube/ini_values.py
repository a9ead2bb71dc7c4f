"""Predicts what CouchDB reads of a user name and a password that its image writes to an ini file.

The official image writes the line ``USER = PASSWORD``, and ini files have no quoting. For example,
"plum ;tree" becomes "plum", because the rest is a comment. The Secret's password then fails, while
a much weaker one works. Source: ``parse_ini`` in src/config/src/config.erl.
"""

import re

_BLANKS = " \t\v\f"

_END = re.compile(r"[\n\r\x1a]|[ \t];")
"""Where CouchDB ends a value: at a line break or a comment."""

_IN_BOTH = {
    "a semicolon at its start or after a blank": r"(\A|[ \t]);",
    "a line break": r"[\n\r](?=[^\n\r])",
    "the control character Ctrl-Z": r"\x1a",
    "a blank at its start or end": rf"\A[{_BLANKS}]|[{_BLANKS}][\n\r]*\Z",
}
_IN_USER = {
    "a square bracket at its start": r"\A\[",
    "an equals sign after a blank": r" =( |\Z)",
    "a final line break": r"[\n\r]\Z",  # it separates the name from the password
}


def stored(text: str) -> str:
    """Returns the part of a value that CouchDB would read."""
    return _END.split(text)[0].strip(_BLANKS)


def is_shortened(text: str) -> bool:
    """Whether CouchDB would drop more of a value than a final line break, which is harmless."""
    return stored(text) != text.rstrip("\r\n")


def find_alteration(text: str, *, is_user: bool = False) -> str:
    """Names the character because of which CouchDB would store another value, or returns ""."""
    patterns = _IN_BOTH | _IN_USER if is_user else _IN_BOTH
    if name := next((name for name in patterns if re.search(patterns[name], text)), ""):
        return name
    # CouchDB trims bytes, and takes this one for a blank. It ends letters such as Å in UTF-8.
    ends_like_a_blank = text.rstrip("\r\n").encode(errors="replace").endswith(b"\x85")
    return "a last character whose final byte is 0x85" if ends_like_a_blank else ""
