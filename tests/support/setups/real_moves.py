"""Moves on real nodes, without the waits that would make each test take minutes."""

import signal
import time
from collections.abc import Sequence
from urllib.parse import quote

from tests.support.running.processes import Result, Running
from tests.support.running.runs import start
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import put, send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

SHORT_WAITS = "expect_short_requests"

MOVE_SECONDS = 900
"""The longest time for one command, which is enough for a busy machine."""


def with_short_waits(sandbox: Sandbox) -> Sandbox:
    """Shortens the waits of all later commands, also of those that a page's block starts."""
    environment = sandbox.environment
    sandbox.environment = lambda pod=None: environment(pod) | {"TEST_PATCHES": SHORT_WAITS}
    return sandbox


def start_move(sandbox: Sandbox, *words: str, patches: str = "") -> Running:
    """Starts a command with short waits, and with these functions of ``patches.py``."""
    return start(sandbox, *words, TEST_PATCHES=f"{SHORT_WAITS} {patches}")


def move(sandbox: Sandbox, *words: str, patches: str = "") -> Result:
    """Runs such a command, which must succeed."""
    return start_move(sandbox, *words, patches=patches).wait(MOVE_SECONDS).expect(0)


def wait_for_kill(sandbox: Sandbox, process: Running) -> None:
    """Waits until a command has been killed, and ends its lease, which would delay the next."""
    process.wait(MOVE_SECONDS).expect(-signal.SIGKILL)
    end_lease(sandbox)


def end_lease(sandbox: Sandbox) -> None:
    """Ends the lease of a run that no longer exists."""
    put(sandbox, sandbox.pods[0], "/_node/_local/_config/couchdiscover/moving", "")


def create_on(sandbox: Sandbox, database: str, *pods_by_range: Sequence[str]) -> None:
    """Creates a database by its shard map, because CouchDB would choose the nodes at random."""
    width, by_range = 2**32 // len(pods_by_range), dict[str, list[str]]()
    for number, pods in enumerate(pods_by_range):
        range_ = f"{number * width:08x}-{(number + 1) * width - 1:08x}"
        by_range[range_] = [sandbox.nodes[pod].name for pod in pods]
    names = {name for owners in by_range.values() for name in owners}
    by_node = {name: [range_ for range_ in by_range if name in by_range[range_]] for name in names}
    suffix = [*f".{int(time.time())}".encode()]
    shard_map = {"shard_suffix": suffix, "by_range": by_range, "by_node": by_node, "props": {}}
    path = quote(database, safe="")
    put(sandbox, "couchdb-0", f"/_node/_local/_dbs/{path}", shard_map | {"changelog": []})
    everywhere = [*paths_by_pod(sandbox, database), *((pod, f"/{path}") for pod in sandbox.pods)]
    wait_until(lambda: all(send_request(sandbox, *each).ok for each in everywhere))
