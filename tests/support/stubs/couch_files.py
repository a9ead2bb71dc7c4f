"""Bytes with the blocks and headers of CouchDB's files, for tests that need no CouchDB."""

import random
from hashlib import md5

from couchdiscover.couch.file_format import BLOCK

UUID, NEW_UUID = "a" * 32, "b" * 32


def data(blocks: int, seed: int = 0) -> bytes:
    """Returns whole blocks without a header."""
    chance = random.Random(seed)
    return b"".join(b"\0" + chance.randbytes(BLOCK - 1) for _ in range(blocks))


def header(uuid: str = UUID, seq: int = 1) -> bytes:
    """Returns a header, without the padding that would follow it before another write."""
    term = f"db_header {seq} {uuid} epochs".encode()
    checksum = md5(term, usedforsecurity=False).digest()
    return b"\1" + (len(checksum) + len(term)).to_bytes(4) + checksum + term


def padded(content: bytes) -> bytes:
    """Fills up the last block."""
    return content + bytes(-len(content) % BLOCK)
