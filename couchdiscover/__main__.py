"""The entry point of ``python -m couchdiscover`` and of the console scripts."""

import gc
import os
import sys
from contextlib import suppress


def main() -> None:
    """Runs the command line, and ends the process without Python's normal shutdown.

    A worker thread that we stopped waiting for (``net/workers.py``) may still be inside OpenSSL.
    The normal shutdown would crash that thread, and the crash would replace our exit code. So we
    flush the output ourselves and call ``os._exit``.
    """
    # Imported modules are never garbage, but scanning them took a fifth of the time of a run with
    # nothing to do. cli/command.py enables the garbage collector again after the imports.
    gc.disable()
    from couchdiscover.cli.main import begin

    code = begin()
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):  # the reader may have gone away
            stream.flush()
    os._exit(code)


if __name__ == "__main__":
    main()
