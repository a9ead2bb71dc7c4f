"""Detects when a CouchDB release is too old to read the data on its volume.

CouchDB 3.5 writes xxHash checksums, but 3.3 knows only MD5. After a rollback, 3.3 reports no error.
It silently uses the last header of each file that it can verify (src/couch/src/couch_file.erl,
``find_header``), so every document reverts to its state at the time of the upgrade.

A warning stored in a document would vanish in the same way. However, 3.3 still lists the names of
newer files. We therefore create an empty database, the *checksum marker*, on each node that writes
xxHash. If a 3.3 node lists that database, it has been rolled back.

This module only computes, and sends no requests.
"""

from couchdiscover.cluster.nodes import Node, release_of

READS_XXHASH = (3, 4)
"""The first release that reads xxHash checksums. It writes them only if it is configured to."""

WRITES_XXHASH = (3, 5)
"""The first release that writes xxHash checksums by default."""


def reads_only_md5(version: str | None) -> bool:
    """Whether a version is known to be one that cannot read xxHash checksums."""
    return () < release_of(version) < READS_XXHASH  # () stands for a hidden version


def writes_xxhash(version: str | None, setting: str) -> bool:
    """Whether a node is known to write xxHash checksums. ``setting`` is ``Config.xxhash``."""
    if setting == "false":
        return False
    return release_of(version) >= (READS_XXHASH if setting == "true" else WRITES_XXHASH)


def needs_checksum_marker(node: Node) -> bool:
    """Whether this node writes xxHash checksums, but its volume has no checksum marker yet."""
    return writes_xxhash(node.version, node.config.xxhash) and not node.has_checksum_marker
