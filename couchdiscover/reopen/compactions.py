"""Deletes the files of interrupted compactions while CouchDB is down.

CouchDB would resume such a compaction, and so bring back the documents that are purged before it
ends. Without the files, it begins again. The chart's ``files/drop-compactions.sh`` does the same
when a pod starts, but Kubernetes does not repeat it if only CouchDB restarts.

Deleting too late loses nothing: CouchDB renames a finished result to ``.compact``, which we keep,
before it removes the original (``finish_compaction_int`` in couch_bt_engine.erl).
"""

import os
import sys
from pathlib import Path

SUFFIXES = (".couch.compact.data", ".couch.compact.meta")


def delete_unfinished(data: Path) -> None:
    """Deletes these files below a folder, and reports each failure."""
    for folder, subfolders, names in os.walk(data):
        # Hidden folders have indexes, or files that an operator has moved aside.
        subfolders[:] = [name for name in subfolders if not name.startswith(".")]
        for file in (Path(folder, name) for name in names if name.endswith(SUFFIXES)):
            try:
                file.unlink(missing_ok=True)
            except OSError as error:
                sys.stderr.write(f"Failed to delete an interrupted compaction: {error}.\n")
