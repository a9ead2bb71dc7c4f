"""Keeps passwords and other secrets out of everything that we print.

We never print a secret on purpose, but two things could leak one. A traceback or a log line can
show the ``repr`` of an object, which ``Confidential`` prevents. And text from outside, such as an
error message that repeats our request, can contain a secret, which ``Redactor`` masks.
"""

import base64
import json
import re
from collections.abc import Callable, Iterable, Mapping
from urllib.parse import quote, quote_plus

MASK = "***"

SHORTEST = 3
"""The length of the shortest secret that we mask. Shorter ones would match all over ordinary
text."""


class Confidential:
    """Base class for values that contain secrets, whose fields logs and tracebacks must not
    show."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"

    def __rich_repr__(self) -> list[tuple[str, object]]:
        """Hides the fields from rich, which would otherwise get them from the other base class."""
        return []


class Redactor:
    """Replaces secrets with ``***``, even if they are URL-encoded, in base64, or quoted for JSON.

    A weak password such as ``couchdb`` would turn every pod name into ``***-0``. So ``names``
    returns the names that are known to be public, and we leave a secret in place where it is only a
    part of such a name. It is still masked where it is the whole name.
    """

    def __init__(self, names: Callable[[], Iterable[str]] = lambda: ()) -> None:
        self._names = names
        self._hidden: frozenset[str] = frozenset()

    def hide(self, *secrets: str) -> None:
        """Masks these values from now on, in every encoding in which they may appear."""
        for secret in secrets:
            data = secret.encode(errors="surrogateescape")  # as the environment was decoded
            forms = {secret, secret.strip(), quote(data, safe=""), quote_plus(data)}
            # The slices remove the quotation marks, and the ``b`` before those of bytes.
            forms |= {json.dumps(secret, ensure_ascii=only)[1:-1] for only in (True, False)}
            forms |= {repr(secret)[1:-1], repr(data)[2:-1]}
            for encode in (base64.b64encode, base64.urlsafe_b64encode):
                encoded = encode(data).decode()
                forms |= {encoded, encoded.rstrip("=")}
            self._hidden |= {form for form in forms if len(form) >= SHORTEST}

    def hide_environment(self, environment: Mapping[str, str]) -> None:
        """Masks the values of environment variables whose names end like those of secrets."""
        for name, value in environment.items():
            if name.endswith(("PASS", "PASSWORD", "TOKEN", "COOKIE", "SECRET")):
                self.hide(value)

    def clean(self, text: str) -> str:
        """Returns the text with all secrets masked."""
        found = [secret for secret in self._hidden if secret in text]
        if not found:
            return text
        names = _whole_words(self._names())
        # Longest first: masking a secret inside a longer one would leave the rest of that visible.
        for secret in sorted(found, key=len, reverse=True):
            text = _mask(text, secret, names)
        return text


def _whole_words(names: Iterable[str]) -> re.Pattern[str]:
    """Returns a pattern that matches any of the names as a whole word, the longest first."""
    longest_first = sorted({name for name in names if name}, key=len, reverse=True)
    alternatives = "|".join(map(re.escape, longest_first)) or r"(?!)"  # matches nothing
    # A dot after a name ends a sentence, unless a word follows it, as in a longer host name.
    return re.compile(rf"(?<![\w.@-])(?:{alternatives})(?![\w@-]|\.\w)")


def _mask(text: str, secret: str, names: re.Pattern[str]) -> str:
    """Masks each occurrence of ``secret``, unless it is a proper part of a match of ``names``."""
    spared = [match.span() for match in names.finditer(text)]

    def masked(match: re.Match[str]) -> str:
        start, end = match.span()
        is_part = any(a <= start and end <= b and (a, b) != (start, end) for a, b in spared)
        return match[0] if is_part else MASK

    return re.sub(re.escape(secret), masked, text)
