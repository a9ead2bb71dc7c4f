"""The server process behind ``processes.ForkServer``, which starts couchdiscover quickly.

Starting an interpreter and importing the program takes a third of a second, which every test that
needs a separate process would pay. So this script imports the program once, and forks for each
start. In the forked process, it also patches the clocks (see ``PAUSES`` and ``WORK``).

Each line on standard input is an *order*, a JSON object with these keys:

* ``id`` identifies the order in the replies.
* ``arguments`` and ``environment`` are those of the process.
* ``outputs`` is its working directory, where stdout and stderr become ``out`` and ``err``.
* ``real`` says whether the CouchDB nodes are real, in which case pauses are not shortened.
* ``stdin``, which is optional, is the path of a file to read from.

If the environment has ``TEST_PATCHES``, the process first calls the functions of ``patches.py``
that this variable names, because a test's own patches do not reach another process.

The script replies with ``{"id", "pid"}`` when a process starts, and with ``{"id", "status"}`` when
it ends. A negative status is the number of the signal that killed it.
"""

import gc
import importlib
import json
import os
import pkgutil
import random
import runpy
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

import couchdiscover
from couchdiscover.__main__ import main as command
from couchdiscover.cli.main import program
from couchdiscover.net.deadline import Clock, Deadline

POLL_INTERVAL = 0.01
"""Seconds between two checks for processes that have ended."""

PACE = 0.1
"""The factor for CouchDB's simulated delays in the demo, as in the fixture ``make_sandbox``."""

PAUSES = 0.3
"""The factor for the command's pauses with simulated nodes. Real nodes need the full time."""

WORK = 0.1
"""The fraction of the command's time outside pauses that counts towards its ``--timeout``.

On a busy machine, the same work takes many times as long as usual, so without this factor tests
would need very long timeouts.
"""

REQUEST_TIMEOUT = "30s"
"""The request timeout if a test sets none. On a busy machine, nodes may need seconds to answer."""


def import_all() -> None:
    """Imports the program, and builds the command line."""
    for module in pkgutil.walk_packages(couchdiscover.__path__, "couchdiscover."):
        importlib.import_module(module.name)
    program()
    gc.collect()
    gc.freeze()  # otherwise each process would copy this memory during garbage collection


def answer(**facts: Any) -> None:
    """Writes an answer to standard output."""
    os.write(1, (json.dumps(facts) + "\n").encode())


def execute(order: dict[str, Any]) -> NoReturn:
    """Executes an order in the forked process."""
    for number, name in ((1, "out"), (2, "err")):
        path = Path(order["outputs"], name)
        os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), number)
    os.dup2(os.open(order.get("stdin", os.devnull), os.O_RDONLY), 0)
    os.environ.clear()
    os.environ.update(order["environment"])
    os.chdir(order["outputs"])
    pauses = 1.0 if order["real"] else PAUSES
    if order["arguments"][:1] == ["demo"]:
        accelerate_demo(pauses)
    else:
        accelerate(pauses)
    if names := os.environ.pop("TEST_PATCHES", "").split():
        sys.path.append(str(Path(__file__).parents[3]))  # the patches import from `tests`
        patches = runpy.run_path(str(Path(__file__).with_name("patches.py")))
        for name in names:
            patches[name]()
    run_command(order["arguments"])


def accelerate(pauses: float) -> None:
    """Scales this process's sleeps by ``pauses``, while its clocks advance by the full duration."""
    sleep, monotonic = time.sleep, time.monotonic
    paused = 0.0

    def pause(seconds: float) -> None:
        nonlocal paused
        sleep(seconds * pauses)
        paused += seconds

    time.sleep = pause
    time.monotonic = lambda: monotonic() + paused * (1 - pauses)
    os.environ.setdefault("COUCHDISCOVER_REQUEST_TIMEOUT", REQUEST_TIMEOUT)
    extend_deadline(pause, lambda: monotonic() * WORK + paused * (1 - pauses * WORK))


def extend_deadline(pause: Callable[[float], None], now: Callable[[], float]) -> None:
    """Makes deadlines use a clock that counts only a part of the working time."""
    clock = Clock(SimpleNamespace(monotonic=now, sleep=pause))
    create, cap = Deadline.__init__, Deadline.cap

    def create_slow(self: Deadline, seconds: float, _: Clock) -> None:
        create(self, seconds, clock)

    def cap_work(self: Deadline, seconds: float) -> float:
        return cap(self, seconds * WORK) / WORK

    Deadline.__init__ = create_slow
    Deadline.cap = cap_work


def run_command(arguments: Sequence[str]) -> NoReturn:
    """Runs the command in this process, and ends the process."""
    random.seed()
    sys.argv = ["couchdiscover", *arguments]
    status = 70  # for unexpected ends
    try:
        command()
    except SystemExit as end:
        status = 0 if end.code is None else end.code if isinstance(end.code, int) else 70
    except BaseException as error:  # noqa: BLE001 - tests search the output for a traceback
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


# --- the demo's own processes ---


class ForkedProcess:
    """A process that was forked for the demo, with the methods of Popen that the demo uses."""

    def __init__(self, status: int) -> None:
        self._status = os.fdopen(status)
        self._pid = int(self._status.readline())
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Returns the exit code, None while the process runs."""
        if self.returncode is None and not select.select([self._status], [], [], 0)[0]:
            return None
        return self.wait()

    def wait(self) -> int:
        """Waits for the end, and returns the exit code."""
        if self.returncode is None:
            self.returncode = int(self._status.readline())
        return self.returncode

    def kill(self) -> None:
        """Kills the process if it is running."""
        with suppress(ProcessLookupError):
            os.kill(self._pid, signal.SIGKILL)


def accelerate_demo(pauses: float) -> None:
    """Makes the demo fork each command instead of starting it, and shortens CouchDB's delays.

    Forking is unsafe in a process with threads, so a helper process without any does it.
    """
    from couchdiscover_sandbox import command as demo_command
    from couchdiscover_sandbox import demo, rehearsal

    demo.play = partial(demo.play, pace=PACE)
    rehearsal.rehearse = partial(rehearsal.rehearse, pace=PACE)

    orders, ours = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    if os.fork() == 0:
        ours.close()
        serve(orders, pauses)
    orders.close()

    def start(
        words: Sequence[str], environment: Mapping[str, str], output: int | None = None
    ) -> ForkedProcess:
        if output == subprocess.DEVNULL:
            outputs = [os.open(os.devnull, os.O_WRONLY) for _ in range(2)]
        else:
            outputs = [os.dup(1 if output is None else output) for _ in range(2)]
        status_reader, status = os.pipe()
        order = json.dumps([list(words), dict(environment)]).encode()
        socket.send_fds(ours, [order], [*outputs, status])
        for number in (*outputs, status):
            os.close(number)
        return ForkedProcess(status_reader)

    demo_command.start = start


def serve(orders: socket.socket, pauses: float) -> NoReturn:
    """Forks the command for each order, until the demo ends."""
    while True:
        order, descriptors, _, _ = socket.recv_fds(orders, 1 << 17, 3)
        if not order:
            os._exit(0)
        if os.fork() == 0:
            orders.close()
            supervise(order, pauses, *descriptors)
        for number in descriptors:
            os.close(number)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def supervise(order: bytes, pauses: float, out: int, err: int, status: int) -> NoReturn:
    """Forks the command, and writes its process id and its exit code to ``status``, a line each."""
    arguments, environment = json.loads(order)
    pid = os.fork()
    if pid == 0:
        os.dup2(out, 1)
        os.dup2(err, 2)
        os.closerange(3, status + 1)
        os.environ.clear()
        os.environ.update(environment)
        accelerate(pauses)
        run_command(arguments)
    try:
        os.write(status, f"{pid}\n".encode())
    except BrokenPipeError:  # a signal has ended the demo before it could know the command
        os.kill(pid, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with suppress(BrokenPipeError):  # the demo has ended
        os.write(status, f"{code}\n".encode())
    os._exit(0)


# --- orders ---


def main() -> None:
    """Executes orders until standard input is closed."""
    import_all()
    running: dict[int, int] = {}
    rest = b""
    while True:
        if select.select([0], [], [], POLL_INTERVAL if running else None)[0]:
            data = os.read(0, 1 << 16)
            if not data:
                return
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                order = json.loads(line)
                if order["arguments"][:1] == ["demo"]:
                    importlib.import_module("couchdiscover_sandbox.rehearsal")
                    importlib.import_module("couchdiscover_sandbox.demo")
                pid = os.fork()
                if pid == 0:
                    execute(order)
                running[pid] = order["id"]
                answer(id=order["id"], pid=pid)
        while running:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                break
            answer(id=running.pop(pid), status=os.waitstatus_to_exitcode(status))


if __name__ == "__main__":
    main()
