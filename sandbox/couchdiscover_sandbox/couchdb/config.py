"""The configuration of a simulated node, in sections as ``_config`` returns them.

CouchDB's running configuration can differ from its ini files. A change that is not persisted, for
example because the file is read-only, takes effect but is lost at the next restart. ``Config``
therefore keeps both versions.

CouchDB also replaces a plain administrator password with a hash that has a random salt, so two
nodes that start with the same password end up with different hashes.
"""

import copy
import hashlib
import re
import secrets
from collections.abc import Mapping

SYSTEM_DBS = ("_users", "_replicator")
LOOPBACK = ("127.0.0.1", "::1", "localhost")

ROUNDS = 10
"""The PBKDF2 iterations of a password hash. CouchDB's 600,000 would only slow the tests down."""

Sections = dict[str, dict[str, str]]

DEFAULT: Sections = {"chttpd": {"bind_address": LOOPBACK[0]}}
"""The settings in CouchDB's default.ini that matter here."""

STARTS_CLOSED: Sections = {
    "couchdb": {"maintenance_mode": "true"},
    "couchdiscover": {"maintenance": "start"},
}
"""The ini file with which couchdiscover's chart starts each node."""


def ini_value(text: str) -> str:
    """Returns a value as CouchDB reads it from an ini file; "" means that it is not set.

    A line break ends the value, surrounding blanks are removed, and a semicolon after a blank
    starts a comment (CouchDB's source, src/config/src/config.erl, ``parse_ini``).
    """
    line = re.split("\r\n|\n|\r|\032", text)[0].strip()
    return "" if line.startswith(";") else re.split("[ \t];", line)[0].strip()


def ini_sections(*parts: Mapping[str, Mapping[str, str]]) -> Sections:
    """Returns the settings that CouchDB reads from several ini files. A later value overrides an
    earlier one, unless the later value is empty."""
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
    """Returns the hash that CouchDB stores for a password. An existing hash is returned as it
    is."""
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
    """A node's running configuration (``sections``), and the one stored in its ini files.

    ``old`` selects the password hashes of releases before 3.4.
    """

    def __init__(self, sections: Sections, *, old: bool = False) -> None:
        self._old = old
        self.write_error = ""
        """The Erlang error with which writes to the ini file fail, such as ``erofs``. It is empty
        if they succeed."""
        self._stored = copy.deepcopy(sections)
        self.first_file: Sections = {}
        """An ini file that is read at the next start, and that all stored settings override."""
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
        for section, values in self.first_file.items():
            self.sections[section] = values | self.sections.get(section, {})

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
        """Whether ``/_cluster_setup`` regards the node as enabled for a cluster: it has an
        administrator, and listens on an address other than loopback. CouchDB itself excludes only
        ``127.0.0.1`` (``is_cluster_enabled`` in src/setup/src/setup.erl)."""
        return bool(self.admins) and self.get("chttpd", "bind_address") not in (None, *LOOPBACK)

    @property
    def single(self) -> bool:
        """Whether the node is configured as a single node."""
        return self.get("cluster", "n") == "1" or self.is_true("couchdb", "single_node")
