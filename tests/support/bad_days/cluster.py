"""Plays the part of Kubernetes: replaces and freezes pods, and runs their commands and Jobs.

The commands are ordinary processes with the program's own timeouts. The fork server of the other
tests stretches these timeouts, so a frozen node would only look slow to it.
"""

import math
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from couchdiscover_sandbox.real import RealNode
from tests.support.bad_days.history import Day, Event, Kind, Settings
from tests.support.bad_days.journal import Journal
from tests.support.bad_days.limits import Absence
from tests.support.data.ledger import Ledger
from tests.support.running.processes import MAX_SECONDS, Result, check_output
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

RUN = ("run", "--timeout=90s")

TIMED_OUT = 4
"""The only exit code besides 0 that a busy machine can cause."""

ATTEMPTS = 3
"""How often a command may time out before that is a fault."""

LONGEST_COMMAND_SECONDS = 900
"""Progress extends a command's timeout, so only this limit stops a command that never ends."""

REQUEST_IN_LOG = re.compile(rb": \d{3} after \d+ ms")


@dataclass(frozen=True)
class Start:
    """A pod whose initContainer, or whose container ``reopen``, has just executed ``run``."""

    pod: str
    began: float
    """When the successful ``run`` was started."""
    result: Result

    @property
    def unavailable(self) -> set[str]:
        """The pods whose nodes that run could not query."""
        return {node["pod"] for node in self.result.json["nodes"] if node["connected"] is None}


class Cluster:
    """The pods of a sandbox with real nodes that have not been started yet."""

    def __init__(
        self, sandbox: Sandbox, settings: Settings, ledger: Ledger, journal: Journal
    ) -> None:
        self.sandbox = sandbox
        self.absences = list[Absence]()
        self._settings, self._ledger, self._journal = settings, ledger, journal
        self._serving = set[str]()
        self._threads = ThreadPoolExecutor(max_workers=16)
        self._closing = threading.Event()

    @property
    def serving(self) -> list[str]:
        """The pods that are Ready and not frozen."""
        return sorted(self._serving.copy())

    @property
    def is_catching_up_slowly(self) -> bool:
        """Whether a starting node depends on the slowed replication for all new writes."""
        is_starting = any(one.responds_since < one.ended == math.inf for one in self.absences)
        return is_starting and bool(self._settings.slow)

    def close(self) -> None:
        """Interrupts the events and commands that are still running."""
        self._closing.set()
        self._threads.shutdown()

    def node(self, pod: str) -> RealNode:
        """Returns the node of a pod."""
        node = self.sandbox.existing[pod].node
        assert isinstance(node, RealNode)
        return node

    def install(self) -> None:
        """Starts all pods together, so that they form a cluster."""
        self.sandbox.starts_closed = bool(self._settings.wait)
        for pod in self.sandbox.existing.values():
            pod.initializing = True
        for started in [self._threads.submit(self._install, pod) for pod in self.sandbox.pods]:
            started.result()

    def play(self, day: Day, judge: Callable[[Start], None]) -> None:
        """Plays the events of a day side by side, and calls ``judge`` when a pod becomes Ready."""
        submit = self._threads.submit
        hanging = [event for event in day if event.kind is Kind.HANG]
        others = [submit(self._happen, event, judge) for event in day if event not in hanging]
        for future in [*others, *(submit(self._freeze, event, others) for event in hanging)]:
            future.result()

    # --- events ---

    def _happen(self, event: Event, judge: Callable[[Start], None]) -> None:
        if event.kind is Kind.FREEZE:
            self._freeze(event)
            return
        absence, job = self._begin(event), None
        if event.kind is Kind.ADD:
            self.sandbox.create(event.pod).initializing = True
            self.sandbox.scale(event.ordinal + 1, running=False)
            job = self._threads.submit(self.run_until_done, RUN)
        elif event.kind is Kind.CRASH:
            self.sandbox.existing[event.pod].initializing = True  # it stands for the failing probe
            self.node(event.pod).stop(kill=True)
            self.sandbox.publish()
        else:
            self._replace(event)
        self._pause(event.seconds)
        self._start_node(event.pod)
        absence.responds_since = time.monotonic()
        start = (self._reopen if event.kind is Kind.CRASH else self._join)(event.pod, event.killed)
        absence.ended = time.monotonic()
        if start:
            absence.unavailable = start.unavailable
            judge(start)
        if job:
            job.result()

    def _begin(self, event: Event) -> Absence:
        self._pause(event.at)
        self._journal.say(f"EVENT: {event}")
        has_lost_volume = event.kind is Kind.LOSE
        absence = Absence(event.pod, has_lost_volume, self._ledger.settled, time.monotonic())
        self.absences.append(absence)
        self._serving.discard(event.pod)
        return absence

    def _freeze(self, event: Event, until: Sequence[Future[None]] = ()) -> None:
        absence = self._begin(event)
        absence.is_frozen = True
        self.node(event.pod).send_signal(signal.SIGSTOP)
        self._pause(event.seconds)
        wait(until)
        absence.responds_since = time.monotonic()
        self.node(event.pod).send_signal(signal.SIGCONT)
        self._serving.add(event.pod)
        absence.ended = time.monotonic()
        self._journal.say(f"{event.pod} thaws")

    def _replace(self, event: Event) -> None:
        """Unlike ``Sandbox.replace``, this does not block the other pods' events meanwhile."""
        pod, node = self.sandbox.existing[event.pod], self.node(event.pod)
        pod.initializing = True
        if event.kind is Kind.STOP:
            self.sandbox.set_phase(event.pod, "terminating")
        node.stop(kill=event.kind is not Kind.STOP)
        node.wipe(data=event.kind is Kind.LOSE)
        pod.uid = str(uuid.uuid4())
        self.sandbox.set_phase(event.pod, "running" if self._settings.address else "pending")

    def _install(self, pod: str) -> None:
        self._start_node(pod)
        self._join(pod)

    def _start_node(self, pod: str) -> None:
        self._journal.say(f"{pod} starts")
        self.sandbox.set_phase(pod, "running")
        self.sandbox.initialize(pod)
        self.node(pod).start(wait=False)
        wait_until(lambda: self._closing.is_set() or self._accepts_connections(pod), pause=0.2)

    def _join(self, pod: str, killed: int = 0) -> Start | None:
        """Runs a pod's initContainer. Returns None if the pod is not Ready."""
        words = RUN if self._settings.wait else (*RUN, "--no-wait-for-copies")
        if (success := self.run_until_done(words, pod, killed)) is None:
            return None
        self._make_ready(pod)
        return Start(pod, *success)

    def _reopen(self, pod: str, killed: int) -> Start | None:
        """Plays the container ``reopen``, if the pod has it. Meanwhile, the pod becomes Ready as
        soon as ``/_up`` succeeds. Returns None unless a run has succeeded."""
        run = None
        if self.sandbox.starts_closed:
            run = self._threads.submit(self.run_until_done, RUN, pod, killed)
        while not (run and run.done()) and not self._is_up(pod):
            self._pause(0.5)
        self._make_ready(pod)
        success = run.result() if run else None
        return Start(pod, *success) if success else None

    def _make_ready(self, pod: str) -> None:
        self.sandbox.end_initialization(pod)
        self._serving.add(pod)
        self._journal.say(f"{pod} is Ready")

    def _is_up(self, pod: str) -> bool:
        try:
            host, port = self.sandbox.address(pod)
            with closing(HTTPConnection(host, port, timeout=MAX_SECONDS)) as connection:
                connection.request("GET", "/_up")
                return connection.getresponse().status == 200
        except (OSError, HTTPException):
            return False

    def _accepts_connections(self, pod: str) -> bool:
        """Like a ``tcpSocket`` probe, this succeeds before CouchDB has hashed its password."""
        with socket.socket() as probe:
            return probe.connect_ex(self.sandbox.address(pod)) == 0

    def _pause(self, seconds: float) -> None:
        if self._closing.wait(seconds):
            raise InterruptedError("The history has ended.")

    # --- commands ---

    def run_until_done(
        self, words: Sequence[str], pod: str | None = None, killed: int = 0
    ) -> tuple[float, Result] | None:
        """Repeats a command after a kill or a timeout, as Kubernetes would.

        Returns when the successful attempt began, and its result. Otherwise records a fault.
        """
        for attempt in range(ATTEMPTS + bool(killed)):
            began = time.monotonic()
            result = self.run(words, pod, killed if attempt == 0 else 0)
            if result.code == 0:
                return began, result
            if result.code not in (TIMED_OUT, -signal.SIGKILL):
                break
        name = f"`{words[0]}` in {pod or 'a Job'}"
        self._journal.fault(f"{name} ends with {result.code}: {result.last_line}")
        return None

    def run(self, words: Sequence[str], pod: str | None = None, killed: int = 0) -> Result:
        """Runs a command once. Its output and its log stay in the journal's folder."""
        name = f"{self._journal.seconds():06.1f}-{pod or 'job'}-{words[0]}"
        out, log = (self._journal.folder / f"{name}.{ending}" for ending in ("json", "log"))
        command = [sys.executable, "-m", "couchdiscover", *words, "--output=json"]
        variables = {"PATH": os.environ["PATH"], "COUCHDISCOVER_LOG_LEVEL": "DEBUG"}
        variables |= self.sandbox.environment(pod)
        with out.open("w") as stdout, log.open("w") as stderr:
            process = subprocess.Popen(command, env=variables, stdout=stdout, stderr=stderr)
        try:
            self._watch(process, log, killed)
        finally:
            process.kill()
        result = check_output(Result(process.wait(), out.read_text(), log.read_text()))
        self._journal.count(f"{words[0]} ended with {result.code}")
        said = [result.json["message"], *result.json["warnings"]] if result.code >= 0 else []
        self._journal.say(f"{name} ends with {result.code}: {' WARNING: '.join(said)}")
        return result

    def _watch(self, process: subprocess.Popen[bytes], log: Path, killed: int) -> None:
        """Returns when the process has ended, or has logged ``killed`` requests."""
        deadline = time.monotonic() + LONGEST_COMMAND_SECONDS
        while process.poll() is None:
            if killed and len(REQUEST_IN_LOG.findall(log.read_bytes())) >= killed:
                return
            assert time.monotonic() < deadline, f"a command does not end: {log.name}"
            self._pause(0.02)
