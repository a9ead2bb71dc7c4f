"""Runs several commands concurrently in one thread, in an order that a seed determines.

When pods start together, their commands race with each other, and some bugs appear only with one
particular order of requests. Real processes would rarely hit that order, and could not repeat it.
So we run each command, and each of its threads, as a *task* (a greenlet) in simulated time:

    with Scheduler(sandbox) as scheduler:
        processes = [scheduler.start(pod=pod) for pod in sandbox.pods]
        results = [scheduler.wait(process) for process in processes]

A task is suspended whenever it sleeps, and for a random delay before and after each request. The
task that is due first runs next. The delays are guesses, not measurements, and no request times
out.
"""

import heapq
import io
import itertools
import logging
import math
import os
import random
from collections.abc import Callable, Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple, Self
from unittest.mock import patch

import requests
from greenlet import getcurrent, greenlet

from couchdiscover.cli.main import exit_code
from couchdiscover.commands.move import lease
from couchdiscover.net.deadline import Clock
from couchdiscover.net.runtime import Runtime
from couchdiscover.output.log import LOGGER
from couchdiscover_sandbox.testbed import API
from tests.support.checks.promises import Excuse, Promise, Promises
from tests.support.running.in_process import exchange, folder, resolve
from tests.support.running.processes import Result, check_output
from tests.support.running.runs import start
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

KILLED = 137
"""The exit code of a killed command."""

LONGEST_WAIT = 3600.0
"""Simulated seconds after which a wait fails."""

# The durations of Python's startup and of a step inside CouchDB, as multiples of `Delays.usual`.
PYTHON_START, STEP_OF_COUCHDB = 100, 8


class Load(Enum):
    """How busy the simulated machines are."""

    CALM = auto()
    BUSY = auto()
    STALLING = auto()
    FREEZING = auto()
    """Calm, but each process stops once with all its threads, for up to 4 s."""


class Delays(NamedTuple):
    """The distribution of the random delay before and after each request."""

    usual: float
    """The median delay, in seconds."""
    stall_chance: float = 0.0
    """The probability of a *stall*, an additional delay of up to ``longest_stall`` seconds."""
    longest_stall: float = 0.0


DELAYS = {
    Load.CALM: Delays(0.002),
    Load.BUSY: Delays(0.008, 0.02, 0.3),
    Load.STALLING: Delays(0.003, 0.01, 2.0),
    Load.FREEZING: Delays(0.002),
}


class Sent(NamedTuple):
    """A request that a command has sent."""

    time: float
    """The simulated time at which it reached the server."""
    server: str
    """The name of the pod, or ``API`` for Kubernetes."""
    what: str
    """The method and the path, such as ``GET /_membership``."""


class Killed(BaseException):
    """Imitates SIGKILL. Every further request raises it again, so the command cannot clean up."""


@dataclass
class Process:
    """A started command, with the state that a real process would have to itself."""

    name: str
    writes_left: float = math.inf
    """How many more writes it may send before it is killed. Any request counts as a write, except a
    GET or a request to ``/_session``."""
    requests_until_frozen: float = math.inf
    """Counts down to the request at which it freezes. See ``Load.FREEZING``."""
    frozen_until: float = 0.0
    out: io.StringIO = field(default_factory=io.StringIO)
    err: io.StringIO = field(default_factory=io.StringIO)
    handlers: list[logging.Handler] = field(default_factory=list)
    sent: list[Sent] = field(default_factory=list)
    result: Result | None = None
    """None while it runs."""


class Task(greenlet):
    """A thread of a process."""

    process: Process


@dataclass
class Mutex:
    """Replaces a ``threading.Lock`` that is held during requests. Waiting for a real one would stop
    all tasks, also the one that holds it."""

    sleep: Callable[[float], None]
    is_held: bool = False

    def acquire(self, blocking: bool = True, timeout: float = LONGEST_WAIT) -> bool:
        while self.is_held and blocking and timeout > 0:
            self.sleep(0.01)
            timeout -= 0.01
        was_free, self.is_held = not self.is_held, True
        return was_free

    def release(self) -> None:
        self.is_held = False

    def __enter__(self) -> None:
        assert self.acquire(), "a deadlock"

    def __exit__(self, *_: object) -> None:
        self.release()


class Scheduler:
    """A context manager that interleaves tasks in simulated time.

    Tasks only run while the test waits. When the context ends without an error, the remaining tasks
    run to completion. An exception in a task is raised in the test.
    """

    def __init__(self, sandbox: Sandbox, load: Load = Load.CALM) -> None:
        self.processes = list[Process]()
        self._sandbox, self._network, self._load = sandbox, sandbox.network, load
        self._seed = sandbox.network.random.random()
        self._chances = dict[str, random.Random]()
        self._due = list[tuple[float, int, Task]]()
        self._order = itertools.count()
        self._test = getcurrent()
        self._patches = ExitStack()

    def __enter__(self) -> Self:
        midway = partial(self._delay, "CouchDB", STEP_OF_COUCHDB)
        self._patches.enter_context(patch.multiple(self._network, sleep=self.sleep, midway=midway))
        self._patches.enter_context(patch("socket.getaddrinfo", resolve))
        self._patches.enter_context(patch.dict(os.environ))
        threading = SimpleNamespace(Lock=partial(Mutex, self.sleep))
        self._patches.enter_context(patch.object(lease, "threading", threading))
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        with self._patches:
            if error is None:
                self.wait_until(lambda: not self._due)

    # --- tasks ---

    def spawn(self, work: Callable[[], object], process: Process | None = None) -> None:
        """Starts a task."""
        task = Task(work, self._test)
        task.process = process or Process("the test")
        self._wake(task, 0.0)

    def sleep(self, seconds: float) -> None:
        """Suspends the calling task or the test for simulated seconds, while other tasks run."""
        task = getcurrent()
        if not isinstance(task, Task):
            self._play_until(self._network.now() + seconds)
        elif seconds > 0:
            self._wake(task, seconds)
            self._test.switch()

    def wait_until(self, holds: Callable[[], bool]) -> None:
        """Lets the other tasks go on until a function returns True."""
        wait_until(holds, LONGEST_WAIT, clock=self._network)

    def _wake(self, task: Task, seconds: float) -> None:
        heapq.heappush(self._due, (self._network.now() + seconds, next(self._order), task))

    def _play_until(self, end: float) -> None:
        while self._due and self._due[0][0] <= end:
            self._network.moment, _, task = heapq.heappop(self._due)
            process = task.process
            LOGGER.handlers = process.handlers
            with redirect_stdout(process.out), redirect_stderr(process.err):
                task.switch()
            process.handlers = LOGGER.handlers
        self._network.moment = end

    def _chance(self, subject: str) -> random.Random:
        """Returns a separate random generator for each subject, such as a connection.

        With a shared generator, the delays would depend on the order in which the program iterates
        over a set, which differs between two starts of Python.
        """
        if subject not in self._chances:
            self._chances[subject] = random.Random(f"{self._seed} {subject}")
        return self._chances[subject]

    def _delay(self, subject: str, factor: float = 1.0) -> None:
        delays, chance = DELAYS[self._load], self._chance(subject)
        seconds = factor * delays.usual * chance.lognormvariate(0, 0.6)
        if chance.random() < delays.stall_chance:
            seconds += chance.uniform(0, delays.longest_stall)
        self.sleep(seconds)

    # --- commands ---

    def start(
        self,
        *words: str,
        pod: str | None = None,
        writes: float = math.inf,
        at_exit: Callable[[Process], None] = lambda _: None,
    ) -> Process:
        """Starts a command as a task, and kills it once it has sent this number of ``writes``.

        The checks of ``runs.py``, and then ``at_exit``, run at the moment of its exit, before any
        other task can change the cluster.
        """
        process = Process(f"{len(self.processes) + 1}: {pod or 'Job'} {' '.join(words)}", writes)
        if self._load is Load.FREEZING:
            most = 40 * len(self._sandbox.pods)
            process.requests_until_frozen = self._chance(process.name).randint(4, most)
        promises = Promises(self._sandbox, words, pod)

        def main() -> None:
            code = self._exit_code(process, words, pod)
            process.result = Result(code, process.out.getvalue(), process.err.getvalue())
            self._network.settle()
            promises.check(check_output(process.result), self._excuses_of(process))
            at_exit(process)

        self.processes.append(process)
        self.spawn(main, process)
        return process

    def wait(self, process: Process) -> Result:
        """Waits for the end of a command, and returns its result."""
        self.wait_until(lambda: process.result is not None)
        assert process.result is not None
        return process.result

    def _excuses_of(self, process: Process) -> list[Excuse]:
        """Excuses a command for settings that another command changed after this one read them.

        The command that has written a setting last is responsible for its effect.
        """
        return [
            Excuse(Promise.IN_SERVICE, self._changed_later(process, "/maintenance_mode")),
            Excuse(Promise.SESSIONS, self._changed_later(process, "/admins/admin")),
        ]

    def _changed_later(self, process: Process, setting: str) -> set[str]:
        """Returns the pods where another run has written a setting after this one has read it."""
        read_at = {
            sent.server: sent.time for sent in process.sent if sent.what.endswith("/_config")
        }
        return {
            sent.server
            for other in self.processes
            for sent in other.sent
            if other is not process and sent.what.endswith(setting)
            if sent.time > read_at.get(sent.server, math.inf)
        }

    def _exit_code(self, process: Process, words: Sequence[str], pod: str | None) -> int:
        self._delay(process.name, PYTHON_START)
        os.environ.clear()  # the command reads it before its first request
        os.environ.update(self._sandbox.environment(pod), HOME=folder.name)
        runtime = Runtime(Clock(self._network), self._for_each, partial(self._send, process))
        try:
            return exit_code([*words, "--output=json"], runtime)
        except Killed:
            return KILLED

    def _send(
        self, process: Process, request: requests.PreparedRequest, seconds: float
    ) -> requests.Response:
        server = str(request.headers.get("Host", API)).partition(".")[0]
        connection = f"{process.name} {server}"
        self._delay(connection)
        self._wait_if_frozen(process)
        if process.writes_left <= 0:
            raise Killed
        if request.method != "GET" and request.path_url != "/_session":
            process.writes_left -= 1
        what = f"{request.method} {request.path_url}"
        process.sent.append(Sent(self._network.now(), server, what))
        answer = exchange(self._sandbox, request, seconds)
        self._delay(connection)
        return answer

    def _wait_if_frozen(self, process: Process) -> None:
        process.requests_until_frozen -= 1
        if process.requests_until_frozen == 0:
            seconds = self._chance(process.name).uniform(0.1, 4.0)
            process.frozen_until = self._network.now() + seconds
        self.sleep(process.frozen_until - self._network.now())

    def _for_each(self, items: Sequence[Any], work: Callable[[Any], Any], _: float) -> list[Any]:
        """Replaces ``for_each`` in ``net/workers.py``: each item gets a task."""
        parent = getcurrent()
        assert isinstance(parent, Task)
        results, errors = dict[int, Any](), list[BaseException]()

        def thread(number: int) -> None:
            try:
                results[number] = work(items[number])
            except (Killed, Exception) as error:  # noqa: BLE001 - the parent raises it
                errors.append(error)
            if len(results) + len(errors) == len(items):
                self._wake(parent, 0.0)

        for number in range(len(items)):
            self.spawn(partial(thread, number), parent.process)
        if items:
            self._test.switch()
        if errors:
            raise errors[0]
        return [results[number] for number in range(len(items))]


def run_together(sandbox: Sandbox, pods: Sequence[str | None]) -> list[Result]:
    """Starts ``run`` in these pods at once, and returns the results. None stands for a Job. Real
    nodes get real processes."""
    if sandbox.is_real:
        started = [start(sandbox, pod=pod) for pod in pods]
        return [running.wait() for running in started]
    with Scheduler(sandbox) as scheduler:
        processes = [scheduler.start(pod=pod) for pod in pods]
        return [scheduler.wait(process) for process in processes]
