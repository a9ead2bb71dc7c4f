"""Runs the real command on a sandbox, for example ``run(sandbox, "check", "--wait")``.

The command writes its result as JSON and logs at DEBUG. Every run is also checked for faults that
no test should have to look for by itself: a traceback, or a password in any output, raises
AssertionError. On simulated nodes, so does an exit code 0 after which clients would get wrong
answers (see ``promises.py``).
"""

import functools
import os
import pty
import subprocess
import sys
import termios
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace

from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import Proceed
from tests.support.checks.promises import Promises
from tests.support.running.in_process import folder, run_here
from tests.support.running.processes import MAX_SECONDS, ForkServer, Result, Running
from tests.support.setups.sandbox import Sandbox


def run(sandbox: Sandbox, *words: str, pod: str | None = None, **environment: str) -> Result:
    """Runs the command to its end, from outside the cluster or as in ``pod``.

    It runs in this process with simulated time, unless the nodes are real or use https.
    """
    before = 0 if sandbox.is_real else len(sandbox.requests())
    if sandbox.needs_sockets:
        ended = start(sandbox, *words, pod=pod, **environment).wait()
    else:
        promises = Promises(sandbox, words, pod)
        ended = promises.check(run_here(sandbox, words, sandbox.environment(pod) | environment))
    return ended if sandbox.is_real else replace(ended, requests=sandbox.requests()[before:])


def start(sandbox: Sandbox, *words: str, pod: str | None = None, **environment: str) -> Running:
    """Starts the command in a separate process, and returns without waiting for it.

    Another process cannot share the simulated clock, so the sandbox follows real time from now on.
    """
    sandbox.network.follow_real_time()
    variables = sandbox.environment(pod) | environment
    check = None if sandbox.is_real else Promises(sandbox, words, pod).check
    running = fork_server().start(*words, environment=variables, real=sandbox.is_real)
    running.check = check
    return running


CONTEXT_LINE = "Using context sandbox of the kubeconfig."


def on_terminal(sandbox: Sandbox, *words: str, columns: int = 100, password: str = "") -> list[str]:
    """Runs the command on a pseudo-terminal, and returns the lines after ``CONTEXT_LINE``."""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, columns))
    command = [sys.executable, "-m", "couchdiscover", *words]
    sandbox.network.follow_real_time()
    login = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": password} if password else {}
    variables = {**sandbox.environment(), **login}
    process = subprocess.Popen(command, env=variables, stdout=terminal, stderr=terminal)
    os.close(terminal)
    data = b""
    with suppress(OSError):  # Linux reports the end of a terminal as an error
        while chunk := os.read(screen, 4096):
            data += chunk
    os.close(screen)
    process.wait(MAX_SECONDS)
    return data.decode().removeprefix(f"{CONTEXT_LINE}\r\n").splitlines()


def form_cluster(sandbox: Sandbox) -> Sandbox:
    """Forms a cluster with ``run``, and returns the sandbox."""
    ended = run(sandbox)
    ended.expect(0)
    return sandbox


def call_after_requests(
    sandbox: Sandbox, path: str, act: Callable[[], object], times: int = 1
) -> None:
    """Calls ``act`` once, after ``times`` requests whose path contains ``path``.

    The call happens just before the next such request is handled, so that an event occurs at the
    same point in every run. This replaces any earlier ``sandbox.intercept``.
    """
    count = 0

    def intercept(pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        nonlocal count
        if path in request.path:
            count += 1
            if count == times + 1:
                act()
        return proceed()

    sandbox.intercept = intercept


@functools.cache
def fork_server() -> ForkServer:
    """Returns the fork server of this test process."""
    return _open.enter_context(ForkServer())


def close() -> None:
    """Ends all started processes, and deletes their outputs."""
    _open.close()
    folder.cleanup()


_open = ExitStack()
