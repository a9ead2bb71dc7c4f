"""Searches for new faults: ``python -m tests.support.search --minutes 60``.

A fixed seed that has always passed finds little. So this command repeats the tests that are marked
``random``, each time with a new seed, until one fails or the time is over. Other arguments go to
pytest, such as ``-m "random and real"``.
"""

import argparse
import os
import secrets
import shlex
import signal
import subprocess
import sys
import time


def search(minutes, arguments):
    """Returns pytest's exit code if a round fails, and 0 if the time ends after a complete one."""
    deadline = time.monotonic() + 60 * minutes
    options = ["--exitfirst", "--quiet", "-m", "random and not real", *arguments]
    rounds = 0
    while True:
        seed = str(secrets.randbelow(10**9))
        command = f"COUCHDISCOVER_SEED={seed} pytest {shlex.join(options)}"
        print(command, flush=True)
        environment = {**os.environ, "COUCHDISCOVER_SEED": seed}
        pytest = [sys.executable, "-m", "pytest", *options]
        with subprocess.Popen(pytest, env=environment) as process:
            try:
                code = process.wait(deadline - time.monotonic())
            except subprocess.TimeoutExpired:
                process.send_signal(signal.SIGINT)  # so that the fixtures stop their nodes
                break
        if code:
            print(f"Failed. Repeat it with: {command}")
            return code
        rounds += 1
    print(f"Found no fault with {rounds} seeds." if rounds else "No round has ended in time.")
    return 0 if rounds else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--minutes", type=float, default=60, help="the time limit (default: 60)")
    own, others = parser.parse_known_args()
    sys.exit(search(own.minutes, others))
