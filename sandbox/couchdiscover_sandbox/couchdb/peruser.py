"""``couch_peruser``, which creates a database for each user.

Source: CouchDB's src/couch_peruser/src/couch_peruser.erl. Real nodes also catch up on existing
users when the setting changes. That is not simulated.
"""

from collections.abc import Sequence
from zlib import crc32

from couchdiscover_sandbox.couchdb.member import Member
from couchdiscover_sandbox.couchdb.network import Network

USER_PREFIX = "org.couchdb.user:"

START_PERIOD = "5"
"""The default of ``[couch_peruser] cluster_start_period``, in seconds."""


def schedule_start(node: Member, network: Network) -> None:
    """Has a node that has just started disable ``couch_peruser`` if it does not know ``_users`` at
    the end of the start period."""
    started_at = node.started_at

    def start() -> None:
        is_same_process = node.running and node.started_at == started_at
        if is_same_process and is_enabled(node) and node.map_of("_users") is None:
            node.config.set("couch_peruser", "enable", "false")

    if is_enabled(node):
        period = node.config.get("couch_peruser", "cluster_start_period") or START_PERIOD
        network.later(float(period), start)


def is_enabled(node: Member) -> bool:
    """Whether ``[couch_peruser] enable`` is true."""
    return node.config.is_true("couch_peruser", "enable")


def creates_database(user_id: str, holders: Sequence[Member]) -> bool:
    """Whether a new user gets a database. A hash of the ID selects one of the running nodes with
    the user's document, and no other node steps in."""
    ordered = sorted(holders, key=lambda node: node.name)
    owner = ordered[crc32(user_id.encode()) % len(ordered)]
    return user_id.startswith(USER_PREFIX) and is_enabled(owner)


def database_of(user_id: str) -> str:
    """Returns the name of a user's database."""
    return f"userdb-{user_id.removeprefix(USER_PREFIX).encode().hex()}"
