"""The configuration of a simulated node, in sections as ``_config`` returns them."""

import copy
import hashlib
import re
import secrets
from collections.abc import Mapping

SYSTEM_DBS = ("_users", "_replicator")
LOOPBACK = ("127.0.0.1", "::1", "localhost")

ROUNDS = 10
"""The rounds of a password hash. CouchDB's 600,000 would only take time."""

Sections = dict[str, dict[str, str]]

DEFAULT: Sections = {"chttpd": {"bind_address": LOOPBACK[0]}}
"""The settings in CouchDB's default.ini that matter here."""


def ini_value(text: str) -> str:
    """Returns a value as CouchDB reads it from an ini file; "" means that it is not set.

    A line break ends the value, surrounding blanks are removed, and a semicolon after a blank
    starts a comment (CouchDB's source, src/config/src/config.erl, ``parse_ini``).
    """
    line = re.split("\r\n|\n|\r|\032", text)[0].strip()
    return "" if line.startswith(";") else re.split("[ \t];", line)[0].strip()


def ini_sections(*parts: Mapping[str, Mapping[str, str]]) -> Sections:
    """Returns the settings that CouchDB reads from several ini files. The last value counts."""
    sections: Sections = {}
    for part in parts:
        for section, texts in part.items():
            values = {key: value for key, text in texts.items() if (value := ini_value(text))}
            sections.setdefault(section, {}).update(values)
    return sections


def is_hashed(stored: str, *, old: bool = False) -> bool:
    """Whether CouchDB treats an administrator's value as a hash, and not as a plain password.

    ``old`` means a release before 3.4, which does not know newer hashes.
    """
    return stored.startswith("-pbkdf2-") or (stored.startswith("-pbkdf2:") and not old)


def hash_password(password: str, *, old: bool = False, salt: str = "") -> str:
    """Returns the hash that CouchDB stores for an administrator. Keeps a value that is a hash."""
    if is_hashed(password, old=old):
        return password
    salt = salt or secrets.token_hex(16)
    return _hash(password, "-pbkdf2-" if old else "-pbkdf2:sha256-", salt)


def verify(stored: str, password: str) -> bool:
    """Whether a password matches a hash of any release."""
    scheme, _, rest = stored.rpartition("-")
    return stored == _hash(password, f"{scheme}-", f"{rest},".split(",")[1])


def _hash(password: str, scheme: str, salt: str) -> str:
    algorithm = "sha1" if scheme == "-pbkdf2-" else "sha256"
    key = hashlib.pbkdf2_hmac(algorithm, password.encode(), salt.encode(), ROUNDS)
    return f"{scheme}{key.hex()},{salt},{ROUNDS}"


class Config:
    """The configuration of the process (``sections``), and that in its ini files."""

    def __init__(self, sections: Sections, *, old: bool = False) -> None:
        self._old = old
        self.write_error = ""
        """Erlang's name of the error when the ini file is written, such as ``erofs``."""
        self._stored = copy.deepcopy(sections)
        admins = sections.get("admins", {}).items()
        self.plain_passwords = {user: text for user, text in admins if not is_hashed(text, old=old)}
        """The passwords that the ini files contain in plain text until the node's first start."""
        self.sections: Sections = {}
        self.reload()

    def reload(self) -> None:
        """Reads the ini files as CouchDB does when it starts, and hashes plain passwords."""
        for user, value in self._stored.get("admins", {}).items():
            self._stored["admins"][user] = hash_password(value, old=self._old)
        self.sections = copy.deepcopy(self._stored)

    def get(self, section: str, key: str, default: str | None = None) -> str | None:
        """Returns a value, or the default."""
        return self.sections.get(section, {}).get(key, default)

    def set(self, section: str, key: str, value: str | None, *, persist: bool = True) -> None:
        """Sets a value, or removes it with None. Hashes an administrator's password."""
        if section == "admins" and value is not None:
            value = hash_password(value, old=self._old)
        is_saved = persist and not self.write_error
        for sections in (self.sections, self._stored) if is_saved else (self.sections,):
            sections.setdefault(section, {}).pop(key, None)
            if value is not None:
                sections[section][key] = value

    def is_true(self, section: str, key: str) -> bool:
        """Whether a value is ``true``."""
        return self.get(section, key) == "true"

    @property
    def admins(self) -> dict[str, str]:
        """The administrators' password hashes by name."""
        return self.sections.get("admins", {})

    @property
    def secret(self) -> str | None:
        """``[chttpd_auth] secret``, which signs sessions."""
        return self.get("chttpd_auth", "secret")

    @property
    def enabled(self) -> bool:
        """Whether the node has an administrator and listens beyond loopback."""
        return bool(self.admins) and self.get("chttpd", "bind_address") not in (None, *LOOPBACK)

    @property
    def single(self) -> bool:
        """Whether the node is configured as a single node."""
        return self.get("cluster", "n") == "1" or self.is_true("couchdb", "single_node")
