"""Finds the user name and password of CouchDB's administrator in environment variables.

The variables can be set for couchdiscover itself, or be read from the CouchDB container's template.
Their values are not always what CouchDB ends up using, because the official image writes them to an
ini file (``ini_values.py``). We shorten the values in the same way, so that a running cluster stays
usable, and note that, so that ``check`` reports it, and ``run`` forms no cluster with them.

We also recognize values with which no login can work, such as a password hash, and values that look
like an unfilled template, such as ``${PASSWORD}``, so that the user learns the likely cause.

During a password rotation, some nodes still have the previous user or password. The user can supply
these *former* credentials in COUCHDB_FORMER_USER and COUCHDB_FORMER_PASSWORD
(docs/how-to/rotation.md).
"""

import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path

from msgspec import Struct

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube import ini_values
from couchdiscover.kube.environment import ContainerEnvironment, Value
from couchdiscover.net.address import FORMER_PASSWORD, FORMER_USER, Credentials

_PAIRS = (
    ("COUCHDB_ADMIN_USER", "COUCHDB_ADMIN_PASS"),  # couchdiscover's own names, since 0.2
    ("COUCHDB_USER", "COUCHDB_PASSWORD"),  # the official image's names
)
"""The variables for the user and the password, which together define an administrator."""

_FIX = "Set COUCHDB_USER and COUCHDB_PASSWORD for couchdiscover itself."
"""Ends the messages about credentials that are missing or unusable."""

_HASH = re.compile(r"-(hashed|pbkdf2)[-:]")
"""Matches the start of a password hash (CouchDB's source, src/couch/src/couch_passwords.erl)."""

_NOT_UTF8 = re.compile("[\ud800-\udfff]")
"""Matches the surrogates that Python substitutes for invalid UTF-8 in environment variables."""

_PLACEHOLDER = re.compile(
    r"""
      .* ( \$\{.+\} | \{\{.+\}\} ) .*         # contains a template: ${NAME}, {{ .Values.x }}
    | (\$|[A-Z]{3,}) ( \(.+\) | \[.+\] )      # a substitution or cipher: $(NAME), ENC[…]
    | <.+>                                    # angle brackets: <password>, <path:…>
    | vault:.+ | [a-z][a-z0-9+-]+:\S*/\S*     # a secret store: vault:…, ref+awssecrets://…
    """,
    re.VERBOSE,
)
"""Matches a value that another program should have filled in or decrypted. A match is only a
suspicion, because a real password can have this form too."""


class Administrator(Struct, frozen=True):
    """The credentials that were found for CouchDB's administrator."""

    credentials: Credentials
    placeholder_source: str | None = None
    """Where the password or the user name comes from, if it looks like an unfilled placeholder."""


def placeholder_message(source: str) -> str:
    """Returns the message for a variable whose value looks like an unfilled placeholder."""
    return (
        f"The value of {source} looks like a placeholder that was not filled in or decrypted. Use "
        "the real value. If a webhook fills it in, set the credentials for couchdiscover itself."
    )


def own_administrator(environment: Mapping[str, str]) -> Administrator | None:
    """Returns the administrator from couchdiscover's own environment, None if it has none.

    Raises InvalidConfig if a value is invalid, or if only half of a pair is set. The caller would
    otherwise log in with the container's credentials, which the user meant to replace.
    """
    get = partial(_own_value, environment)
    if administrator := _find_administrator(get):
        return administrator
    for given, missing in (*_PAIRS, *map(reversed, _PAIRS)):
        if _stored_value(get(given)):
            raise InvalidConfig(
                f"couchdiscover has {given}, but its {missing} is missing or empty. Set both, or "
                "neither to use the credentials of CouchDB's container."
            )
    return None


def _own_value(environment: Mapping[str, str], name: str) -> Value | None:
    """Returns our own variable NAME, or else the content of the file that NAME_FILE points to."""
    if name in environment:
        return Value(environment[name], f"couchdiscover's {name}")
    path = environment.get(f"{name}_FILE")
    if not path:
        return None
    source = f"{path} (from {name}_FILE)"
    try:
        return Value(Path(path).read_text("utf-8", errors="surrogateescape"), source)
    except OSError as error:
        raise InvalidConfig(f"Cannot read {source}: {error.strerror}. Correct the path.") from None


def container_administrator(
    environment: ContainerEnvironment, own: Mapping[str, str]
) -> Administrator:
    """Returns the administrator from the environment of the CouchDB container.

    The former credentials may also be set in couchdiscover's ``own`` environment, which takes
    precedence for them. Raises InvalidConfig if no administrator is set, and NotReadyYet or Denied
    if a Kubernetes object cannot be read.
    """

    def get(name: str) -> Value | None:
        is_former = name in (FORMER_USER, FORMER_PASSWORD)
        return (_own_value(own, name) if is_former else None) or environment.get(name)

    if administrator := _find_administrator(get):
        return administrator
    raise InvalidConfig(
        "No CouchDB credentials: neither couchdiscover nor container "
        f"{environment.container.name} has COUCHDB_USER and COUCHDB_PASSWORD, or one of them is "
        f"empty. {_FIX}"
    )


def _find_administrator(get: Callable[[str], Value | None]) -> Administrator | None:
    """Returns the administrator from the first pair of variables that are both non-empty, or None.

    Raises InvalidConfig if no login can work with these values.
    """
    for pair in _PAIRS:
        given = [get(name) for name in pair]
        user, password = map(_stored_value, given)
        if user is None or password is None:
            continue
        _validate(user, password)
        former = _find_former(get, user, password)
        source, placeholder_source = password.source, None
        # The message about a failed login says where the password comes from. We append our
        # suspicion to that description. If both values are suspicious, we report the password.
        for variable, value in zip(pair, (user, password), strict=True):
            if _PLACEHOLDER.fullmatch(value.text):
                source = f"{password.source} (likely cause: {variable} looks like a placeholder)"
                placeholder_source = value.source
            elif value.text.startswith("\N{BOM}"):
                # We do not strip it: CouchDB can have read its password from the same Secret.
                source = f"{password.source} (likely cause: {variable} has a byte order mark)"
        credentials = Credentials(user.text, password.text, source, former, _shortened(given))
        return Administrator(credentials, placeholder_source)
    return None


def _shortened(values: Iterable[Value | None]) -> str:
    """Describes the first value of which CouchDB reads only a part, or returns ""."""
    for value in filter(None, values):
        if ini_values.is_shortened(value.text):
            return f"{value.source} has {ini_values.find_alteration(value.text)}"
    return ""


def _find_former(
    get: Callable[[str], Value | None], user: Value, password: Value
) -> Credentials | None:
    """Returns the credentials from before a rotation, or None if they equal the current ones.

    If only the former user or only the former password is set, the other keeps its current value.
    """
    old_user = _stored_value(get(FORMER_USER)) or user
    old_password = _stored_value(get(FORMER_PASSWORD)) or password
    if (old_user.text, old_password.text) == (user.text, password.text):
        return None
    _validate(old_user, old_password)
    return Credentials(old_user.text, old_password.text, old_password.source)


def _validate(user: Value, password: Value) -> None:
    """Raises InvalidConfig if no login with these values can work."""
    # The colon is fatal either way, but for a value like vault:… we can name the likely cause.
    if ":" in user.text and _PLACEHOLDER.fullmatch(user.text):
        raise InvalidConfig(placeholder_message(user.source))
    if ":" in user.text or _NOT_UTF8.search(user.text + password.text):
        raise InvalidConfig(
            f"Invalid user name, or invalid password in {password.source}: HTTP allows no colon in "
            "the name, and both must be UTF-8. Change them."
        )
    if _HASH.match(password.text):
        raise InvalidConfig(f"Cannot log in: {password.source} is a hash, not a password. {_FIX}")


def _stored_value(value: Value | None) -> Value | None:
    """Returns the part of a value that CouchDB would read from its ini file, or None if empty."""
    if value is None:
        return None
    text = ini_values.stored(value.text)
    return Value(text, value.source) if text else None
