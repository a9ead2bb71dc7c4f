"""Tells whether a node's release can read the node's volume. Pure.

CouchDB 3.5 writes xxHash checksums. 3.3 knows only MD5, and silently uses the last header of each
file that it can verify (src/couch/src/couch_file.erl, ``find_header``). So every document goes back
to the time of the upgrade, and no document can be evidence. But 3.3 lists the names of newer files.
That is why the evidence is an empty file: the *checksum marker*.
"""

from couchdiscover.cluster.nodes import Node, release_of

READS_XXHASH = (3, 4)
"""The first release that reads xxHash checksums. It writes them only if it is configured to."""

WRITES_XXHASH = (3, 5)
"""The first release that writes them by default."""


def reads_only_md5(version: str | None) -> bool:
    """Whether a version is known to be one that cannot read xxHash checksums."""
    return () < release_of(version) < READS_XXHASH


def writes_xxhash(version: str | None, setting: str) -> bool:
    """Whether a node is known to write xxHash checksums. ``setting`` is ``Config.xxhash``."""
    if setting == "false":
        return False
    return release_of(version) >= (READS_XXHASH if setting == "true" else WRITES_XXHASH)


def needs_checksum_marker(node: Node) -> bool:
    """Whether a rollback of this node would hide data, and its volume does not say so yet."""
    return writes_xxhash(node.version, node.config.xxhash) and not node.has_checksum_marker
