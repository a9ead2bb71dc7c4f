"""Runs a test in its own Linux network namespace, which contains only loopback.

Some tests need a network that the machine does not have, such as many IPv6 addresses. For a test
that is marked ``own_network``, ``plugin.py`` calls ``run_there``, which starts pytest again inside
the namespace.

This needs no privileges if the system allows ``unshare --user --net``. Otherwise the test is
skipped.
"""

import os
import subprocess
import sys
import tempfile

import pytest

INSIDE = "COUCHDISCOVER_TEST_NETWORK"
"""This variable is set in a test that already runs in a network namespace."""

SIX = "fd00:c0::"
"""The prefix of the IPv6 addresses in ``IPV6``."""

IPV6 = f"""
ip link set lo up
for number in $(seq 1 96); do
  echo "addr add {SIX}$(printf %x "$number")/128 dev lo nodad"
done | ip -6 -batch -
ip route add 10.99.0.0/24 dev lo
"""
"""96 IPv6 addresses on loopback, and the network 10.99.0.0/24, which never answers."""


def run_there(test: pytest.Item, setup: str) -> None:
    """Runs a test in a network that a script with ``ip`` commands sets up, and reports its outcome.

    The test's fixtures have already run in this process, so CouchDB was downloaded if necessary.
    """
    shell = ["unshare", "--user", "--map-root-user", "--net", "sh", "-ec"]
    try:
        ready = subprocess.run([*shell, setup], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        pytest.skip("unshare is missing")
    if ready.returncode:
        pytest.skip(f"cannot create a network namespace: {ready.stderr.strip()}")
    with tempfile.TemporaryDirectory() as folder:
        # Without a selection by marks, since the test is already selected.
        options = ["-q", "-p", "no:cacheprovider", "-n", "0", "-m", "", f"--basetemp={folder}/tmp"]
        ended = subprocess.run(
            [
                *shell,
                f'{setup}\nexec "$@"',
                "sh",
                sys.executable,
                "-m",
                "pytest",
                *options,
                test.nodeid,
            ],
            cwd=test.config.rootpath,
            env={**os.environ, INSIDE: "yes"},
            capture_output=True,
            text=True,
            check=False,
        )
    if ended.returncode or "1 passed" not in ended.stdout:
        pytest.fail(f"in a network namespace:\n{ended.stdout}\n{ended.stderr}", pytrace=False)
