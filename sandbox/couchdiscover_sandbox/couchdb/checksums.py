"""What a release can read of a volume to which another release has written.

Sources: experiments with CouchDB 3.5.2 and 3.3.1. Unlike there, the setting counts only when a node
starts, nothing is compacted, and a newer shard file is lost by a write, not already by a read.
"""

from couchdiscover_sandbox.couchdb.member import Member
from couchdiscover_sandbox.couchdb.volume import File, Volume


def open_volume(node: Member) -> None:
    """Makes the volume of a starting node look as its release sees it."""
    volume = node.volume
    if node.is_old:
        _hide(volume)
        return
    _reveal(volume)
    default = "true" if node.release >= (3, 5) else "false"
    writes_xxhash = node.config.get("couchdb", "write_xxhash_checksums", default) == "true"
    if writes_xxhash and volume.md5_state is None:
        volume.md5_state = _copy_files(volume) if node.members else {}


def _hide(volume: Volume) -> None:
    """Takes each file back to its last MD5 checksum. A file without one is listed, and empty."""
    before = volume.md5_state
    if before is None or volume.hidden:
        return
    files = _copy_files(volume)
    for path in files:
        volume.put_file(path, before[path].copy() if path in before else File())
    lost = {"_dbs", "_nodes"} - before.keys()  # CouchDB opens them at once, and writes a header
    volume.hidden = {path: file for path, file in files.items() if path not in lost}


def _reveal(volume: Volume) -> None:
    """Brings back what was hidden, except in the files to which CouchDB 3.3 has written."""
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
