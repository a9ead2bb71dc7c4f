"""Simulates ``couch_peruser``, the CouchDB feature that creates a database for each user.

The feature has two pitfalls. A node turns it off if ``_users`` does not exist a few seconds after
the node has started, which can happen in a new cluster. And only one node is responsible for each
user, so if the feature is off on that node, the user's database is not created.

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
    """Schedules the check at the end of a node's start period, which disables ``couch_peruser`` if
    the node has no shard map for ``_users`` by then."""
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
    """Whether a database is created for a new user.

    A hash of the ID selects one of ``holders``, the running nodes that store the user's document.
    If the feature is off on that node, no other node takes over.
    """
    ordered = sorted(holders, key=lambda node: node.name)
    owner = ordered[crc32(user_id.encode()) % len(ordered)]
    return user_id.startswith(USER_PREFIX) and is_enabled(owner)


def database_of(user_id: str) -> str:
    """Returns the name of a user's database."""
    return f"userdb-{user_id.removeprefix(USER_PREFIX).encode().hex()}"
