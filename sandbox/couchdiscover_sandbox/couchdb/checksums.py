"""Simulates the data that seems to vanish when a node is downgraded to CouchDB 3.3.

CouchDB 3.3 sees each file as it was at its last MD5 checksum, and the newer data reappears after an
upgrade, except in the files to which 3.3 has written (docs/how-to/upgrades.md#after-a-rollback). We
imitate this with a snapshot of the volume, taken before the first xxHash checksum is written.

Sources: experiments with CouchDB 3.5.2 and 3.3.1. The simulator differs from them in three ways: it
reads the setting only when a node starts, it compacts nothing, and a newer shard file is lost only
when 3.3 writes to it, whereas on real nodes a read is enough.
"""

from couchdiscover.couch.releases import Behaviour
from couchdiscover_sandbox.couchdb.member import Member
from couchdiscover_sandbox.couchdb.volume import File, Volume


def open_volume(node: Member) -> None:
    """Hides or restores data on a starting node's volume, depending on what its release can read.
    Takes the snapshot if the node is about to write its first xxHash checksum."""
    volume = node.volume
    if node.has(Behaviour.READS_ONLY_MD5):
        _hide(volume)
        return
    _reveal(volume)
    default = "true" if node.has(Behaviour.WRITES_XXHASH) else "false"
    writes_xxhash = node.config.get("couchdb", "write_xxhash_checksums", default) == "true"
    if writes_xxhash and volume.md5_state is None:
        volume.md5_state = _copy_files(volume) if node.members else {}


def _hide(volume: Volume) -> None:
    """Reverts each file to its state at its last MD5 checksum, and keeps the newer state in
    ``volume.hidden``. A file that never had an MD5 checksum still exists, but is empty."""
    before = volume.md5_state
    if before is None or volume.hidden:
        return
    files = _copy_files(volume)
    for path in files:
        volume.put_file(path, before[path].copy() if path in before else File())
    lost = {"_dbs", "_nodes"} - before.keys()  # CouchDB opens them at once, and writes a header
    volume.hidden = {path: file for path, file in files.items() if path not in lost}


def _reveal(volume: Volume) -> None:
    """Restores what ``_hide`` has hidden, except in the files to which CouchDB 3.3 has written."""
    if not volume.hidden:
        return
    before, now = volume.md5_state or {}, _copy_files(volume)
    for path in volume.hidden.keys() & now.keys():
        if _content(now[path]) == _content(before.get(path, File())):
            volume.put_file(path, volume.hidden[path].copy())
    volume.md5_state, volume.hidden = now, {}


def _copy_files(volume: Volume) -> dict[str, File]:
    return {path: file.copy() for path in volume.paths if (file := volume.file(path))}


def _content(file: File) -> object:
    return file.update_seq, file.local, file.settings
