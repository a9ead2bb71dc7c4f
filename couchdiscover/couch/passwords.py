"""Checks a password against an administrator's hash locally, without logging in.

CouchDB can lock an account after repeated failed logins, so trying a password that may be wrong is
risky. If we can read the hash from the node's configuration, we compute the result ourselves. We
support only PBKDF2 hashes, so for any other entry both ``is_hash_of`` and ``is_hash_of_another``
are false. The formats are in CouchDB's src/couch/src/couch_passwords.erl.
"""

import hashlib
import hmac
import re
from functools import lru_cache

_PBKDF2 = re.compile(
    r"-pbkdf2(?::sha(?P<bits>|224|256|384|512))?-"
    r"(?P<key>[0-9a-f]+),(?P<salt>[!-+\--~]+),(?P<rounds>[1-9][0-9]{0,6})"
)
"""Matches a PBKDF2 hash with fewer than ten million rounds, which bounds the time of a check.
CouchDB's default of 600,000 rounds takes 0.1 s."""

_HASH_PREFIXES = ("-hashed-", "-pbkdf2")
"""The prefixes by which CouchDB recognizes an administrator's entry as a hash
(src/couch/src/couch_auth_cache.erl, ``get_admin``)."""


def is_plain_password(text: str) -> bool:
    """Whether an administrator's entry is a password that CouchDB has not hashed yet."""
    return bool(text) and not text.startswith(_HASH_PREFIXES)


def is_known_hash(text: str) -> bool:
    """Whether ``text`` is a hash against which we can check a password."""
    return _PBKDF2.fullmatch(text) is not None


def is_hash_of_another(password: str, text: str) -> bool:
    """Whether ``text`` is certainly a hash of another password."""
    return is_known_hash(text) and not is_hash_of(password, text)


@lru_cache(64)
def is_hash_of(password: str, text: str) -> bool:
    """Whether ``text`` is certainly a hash of this password."""
    match = _PBKDF2.fullmatch(text)
    if match is None:
        return False
    # A hash that names no number of bits uses SHA-1.
    algorithm, salt = f"sha{match['bits'] or 1}", match["salt"].encode()
    key = hashlib.pbkdf2_hmac(algorithm, password.encode(), salt, int(match["rounds"]))
    return hmac.compare_digest(key.hex(), match["key"])
