"""The entry point of the container ``reopen``: ``python -m couchdiscover.reopen [OPTION]...``.

The options are passed on to ``run``. The variable LOCAL_D names CouchDB's folder ``etc/local.d``,
if that is on a volume which outlives CouchDB's container. DATA names its data folder.
"""

import os
import signal
import sys
from pathlib import Path
from threading import Thread

from couchdiscover.reopen.compactions import delete_unfinished
from couchdiscover.reopen.ini import maintain
from couchdiscover.reopen.watch import Probe, supervise

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # PID 1 ignores SIGTERM otherwise
    if folder := os.getenv("LOCAL_D"):
        Thread(target=maintain, args=[Path(folder)], daemon=True).start()
    data = os.getenv("DATA", "")
    probe = Probe(when_down=lambda: delete_unfinished(Path(data))) if data else Probe()
    sys.exit(supervise(probe, [sys.executable, "-m", "couchdiscover", "run", *sys.argv[1:]]))
