"""Removes secrets from texts before they are printed."""

import base64
import json
import re
from collections.abc import Callable, Iterable, Mapping
from urllib.parse import quote, quote_plus

MASK = "***"

SHORTEST = 3
"""Characters of the shortest secret that is masked; a shorter one would mask everything."""


class Confidential:
    """Base class of values with secrets. Logs and tracebacks do not show their fields."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"

    def __rich_repr__(self) -> list[tuple[str, object]]:
        """Returns no fields to rich, which otherwise reads them from the base class."""
        return []


class Redactor:
    """Replaces secrets in texts by ``***``, also URL-encoded, in base64, or quoted for JSON.

    The program never prints a secret on purpose; this is for texts from outside, such as an error
    message that repeats the request.

    ``names`` returns the names that are known not to be secret: a password such as ``couchdb`` must
    not mask the name of every pod. A secret is left in place inside such a name, but masked if it
    is the whole name.
    """

    def __init__(self, names: Callable[[], Iterable[str]] = lambda: ()) -> None:
        self._names = names
        self._hidden: frozenset[str] = frozenset()

    def hide(self, *secrets: str) -> None:
        """Masks these values from now on, in every encoding in which they may appear."""
        for secret in secrets:
            data = secret.encode(errors="surrogateescape")  # as the environment was decoded
            forms = {secret, secret.strip(), quote(data, safe=""), quote_plus(data)}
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
        for secret in sorted(found, key=len, reverse=True):
            text = _mask(text, secret, names)
        return text


def _whole_words(names: Iterable[str]) -> re.Pattern[str]:
    """Returns a pattern that matches any of the names as a whole word, the longest first."""
    longest_first = sorted({name for name in names if name}, key=len, reverse=True)
    alternatives = "|".join(map(re.escape, longest_first)) or r"(?!)"
    return re.compile(rf"(?<![\w.@-])(?:{alternatives})(?![\w@-]|\.\w)")


def _mask(text: str, secret: str, names: re.Pattern[str]) -> str:
    spared = [match.span() for match in names.finditer(text)]

    def masked(match: re.Match[str]) -> str:
        start, end = match.span()
        is_part = any(a <= start and end <= b and (a, b) != (start, end) for a, b in spared)
        return match[0] if is_part else MASK

    return re.sub(re.escape(secret), masked, text)
