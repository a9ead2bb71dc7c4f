"""Detects when a CouchDB release is too old to read the data on its volume.

CouchDB 3.3 silently ignores what 3.5 wrote with xxHash checksums (src/couch/src/couch_file.erl,
``find_header``), and empties a file that 3.5 has created or compacted. So each node that writes
them gets an empty database, the *checksum marker*, and a 3.3 node that lists it has been rolled
back. A document could not serve as the marker, because the rollback would hide it too.

This module only computes, and sends no requests.
"""

from couchdiscover.cluster.nodes import Node
from couchdiscover.couch.releases import Behaviour


def reads_only_md5(version: str | None) -> bool:
    """Whether a version is known to be one that cannot read xxHash checksums."""
    return Behaviour.READS_ONLY_MD5.holds_in(version)


def writes_xxhash(version: str | None, setting: str) -> bool:
    """Whether a node is known to write xxHash checksums. ``setting`` is ``Config.xxhash``."""
    if setting == "false":
        return False
    behaviour = Behaviour.CAN_WRITE_XXHASH if setting == "true" else Behaviour.WRITES_XXHASH
    return behaviour.holds_in(version)


def needs_checksum_marker(node: Node) -> bool:
    """Whether this node writes xxHash checksums, but its volume has no checksum marker yet."""
    return writes_xxhash(node.version, node.config.xxhash) and not node.has_checksum_marker
