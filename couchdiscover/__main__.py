"""``python -m couchdiscover``, and the console scripts."""

import gc
import os
import sys
from contextlib import suppress


def main() -> None:
    """Runs the command line and ends the process with ``os._exit``.

    A thread that was left behind may be inside OpenSSL; the interpreter's normal shutdown would
    crash it, and the exit code would be that of the crash.
    """
    # Imported modules stay until the end. Searching them for garbage took a fifth of the time of a
    # run that finds everything done.
    gc.disable()
    from couchdiscover.cli.main import begin

    code = begin()
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):  # the reader may have gone away
            stream.flush()
    os._exit(code)


if __name__ == "__main__":
    main()
