"""The entry point of the credentials Job: ``python -m couchdiscover.credentials``."""

import os
import sys

from couchdiscover.cli.process import catch_signals
from couchdiscover.credentials.job import main
from couchdiscover.net.runtime import Runtime

if __name__ == "__main__":
    catch_signals()  # the first process of a container ignores SIGTERM otherwise
    sys.exit(main(os.environ, Runtime()))
