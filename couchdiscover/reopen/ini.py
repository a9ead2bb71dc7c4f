"""Keeps the ini files in ``etc/local.d`` ready for CouchDB's next start.

Our file there sets maintenance mode, and names us as its owner, which allows ``run`` to end it.
But CouchDB saves a user's ``PUT …/_config/couchdb/maintenance_mode`` in a later file of the same
folder, which our chart preserves when CouchDB's container restarts:

* After a saved ``true`` or ``nolb``, the user's mode would come back with our name on it, and
  ``run`` would end it. So our file is empty for as long as such a mode is saved.
* A saved ``false``, with which the user ends the mode, would override our file, and the node would
  start open. So we delete that line. The running CouchDB keeps the value in memory.

The chart's ``files/start-closed.sh`` prepares our file before CouchDB's first start.
"""

import re
import sys
import time
from pathlib import Path

OUR_FILE = "00-start-closed.ini"
"""It is emptied and never deleted, because the running CouchDB can still refer to it."""

START_CLOSED = b"[couchdb]\nmaintenance_mode = true\n[couchdiscover]\nmaintenance = start\n"

PERIOD_SECONDS = 0.2
"""Shorter than a restart of CouchDB, which a script may request right after it has set the mode."""

_SAVED_MODE = re.compile(rb"^maintenance_mode *= *(\w*).*\n?", re.MULTILINE)
_CLOSING_MODES = (b"true", b"nolb")


def maintain(folder: Path) -> None:
    """Calls ``update`` forever, and reports each new failure once."""
    reported = ""
    while True:
        try:
            update(folder)
            reported = ""
        except OSError as error:
            if str(error) != reported:
                sys.stderr.write(f"Failed to prepare CouchDB's next start: {error}.\n")
            reported = str(error)
        time.sleep(PERIOD_SECONDS)


def update(folder: Path) -> None:
    """Adapts the folder's files to the mode that the user has saved. Raises OSError."""
    ours, wanted = folder / OUR_FILE, START_CLOSED
    for file in sorted(set(folder.glob("*.ini")) - {ours}):  # later files override earlier ones
        text = file.read_bytes()
        if modes := _SAVED_MODE.findall(text):
            if modes[-1] in _CLOSING_MODES:
                wanted = b""
            else:
                _replace(file, text, _SAVED_MODE.sub(b"", text))
    if (text := ours.read_bytes()) != wanted:
        _replace(ours, text, wanted)


def _replace(file: Path, old: bytes, new: bytes) -> None:
    """Replaces a file in one step, unless CouchDB has saved another setting in it meanwhile."""
    draft = file.with_suffix(".draft")
    draft.touch(file.stat().st_mode)
    draft.write_bytes(new)
    if file.read_bytes() == old:
        draft.replace(file)
