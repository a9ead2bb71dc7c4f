"""Runs the command in separate processes, and defines the ``Result`` on which tests assert.

Some tests need a real process, for example to send it a signal or to talk to real nodes. Starting
Python and importing the program for each run would be slow, so ``ForkServer`` lets a long-lived
process (``fork_server.py``) fork instead.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from couchdiscover_sandbox.testbed import CouchRequest

MAX_SECONDS = 300.0
"""The longest time to wait for something, in seconds. It is enough for a busy machine."""

PASSWORD = "pass/word+with ünusual=signs"
"""The password of simulated nodes. Tests search every output for it. It is neither ASCII nor
URL-safe."""

REAL_PASSWORD = "password-of-the-test"
"""The password of real nodes, whose ini files do not accept all characters."""

LOG_LINES = 60
"""The lines at the end of the log that a failed expectation prints."""


@dataclass(frozen=True)
class Result:
    """The exit code and the output of a finished command."""

    code: int
    """The exit code, or the negated number of the signal that ended the process."""
    out: str
    err: str
    termination: str = ""
    """The termination message."""
    requests: Sequence[CouchRequest] = field(default=(), repr=False)
    """The requests to simulated nodes during the run."""

    @property
    def json(self) -> dict[str, Any]:
        """The result of a run with ``-o json``."""
        result: dict[str, Any] = json.loads(self.out)
        return result

    @property
    def result(self) -> str:
        """The name of the exit code, such as ``done``."""
        return str(self.json["result"])

    @property
    def reason(self) -> str | None:
        """The key of the problem that ended the run, None if there is none."""
        reason: str | None = self.json["reason"]
        return reason

    @property
    def connections(self) -> list[int | None]:
        """For each node, the number of members that it is connected to. None if it is
        unavailable."""
        return [node["connected"] for node in self.json["nodes"]]

    @property
    def written(self) -> set[str]:
        """The pods whose nodes received a write."""
        return {request.pod for request in self.requests if request.is_write}

    @property
    def changed(self) -> set[str]:
        """Like ``written``, but ignores the lease and the creation lock, which are only in
        memory."""
        writes = (request for request in self.requests if request.is_write)
        return {write.pod for write in writes if "/_config/couchdiscover/" not in write.path}

    @property
    def steps(self) -> list[str]:
        """The steps in the result, as ``STEP TARGET``."""
        return [f"{step['step']} {step['target']}" for step in self.json["steps"]]

    @property
    def steps_except_syncs(self) -> list[str]:
        """The steps without ``sync_shards``, because a copy on busy real nodes can lag at any
        time."""
        return [step for step in self.steps if not step.startswith("sync_shards ")]

    @property
    def step_kinds(self) -> list[str]:
        """The steps in the result without their targets."""
        return [step["step"] for step in self.json["steps"]]

    @property
    def all_problems(self) -> dict[str, str]:
        """The severity of each problem in the result, by key."""
        return {problem["reason"]: problem["severity"] for problem in self.json["problems"]}

    @property
    def problems(self) -> dict[str, str]:
        """Like ``all_problems``, without the note that even a healthy cluster of an older release
        gets, so that a test can expect the same problems with each release."""
        return {key: each for key, each in self.all_problems.items() if key != "couchdb_vulnerable"}

    @property
    def last_line(self) -> str:
        """The last line of the log, without time and level."""
        return self.err.rstrip().splitlines()[-1].split(maxsplit=2)[2]

    def expect(self, code: int, *texts: str, **properties: object) -> Self:
        """Asserts the exit code, that the last line contains the texts, and the values of
        properties such as ``reason``. A failure says what differs, and prints the log."""
        __tracebackhide__ = True
        faults = [] if self.code == code else [f"exit code {self.code} instead of {code}"]
        faults += [f"no {text!r} in the last line" for text in texts if text not in self.last_line]
        for name, wanted in properties.items():
            if (found := getattr(self, name)) != wanted:
                faults.append(f"{name} is {found!r} instead of {wanted!r}")
        lines = [line for line in self.err.splitlines() if " DEBUG " not in line]
        assert not faults, "\n".join(["; ".join(faults), *lines[-LOG_LINES:]])
        return self


def check_output(ended: Result) -> Result:
    """Returns the result. Raises AssertionError for a crash, or a password in any output."""
    assert "Traceback" not in ended.err, ended.err[-3000:]
    assert ended.code not in (1, 70), ended.err[-3000:]
    for text in (ended.out, ended.err, ended.termination):
        assert PASSWORD not in text
        assert REAL_PASSWORD not in text
    return ended


@dataclass
class Running:
    """A process that ``ForkServer`` has been asked to start."""

    outputs: Path
    """The folder with its output files: ``out``, ``err`` and ``termination``."""
    pid: int = 0
    returncode: int | None = None
    started: threading.Event = field(default_factory=threading.Event)
    over: threading.Event = field(default_factory=threading.Event)
    check: Callable[[Result], Result] | None = None
    """A further check that ``wait`` applies to the result, after ``check_output``."""

    def poll(self) -> int | None:
        """Returns the exit code, None while the process runs."""
        return self.returncode if self.over.is_set() else None

    def send_signal(self, number: int) -> None:
        """Sends a signal if the process is running. You may call this from any thread."""
        assert self.started.wait(60)
        if not self.over.is_set():
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:
                return

    def kill(self) -> None:
        """Kills the process with SIGKILL."""
        self.send_signal(signal.SIGKILL)

    def wait(self, seconds: float = MAX_SECONDS) -> Result:
        """Waits for the end and returns the result.

        Raises AssertionError for a crash, or a password in any output.
        """
        if not self.over.wait(seconds):
            self.kill()
            self.over.wait(10)
            raise AssertionError(f"did not end in {seconds} s\n{self.read('err')[-3000:]}")
        assert self.returncode is not None
        ended = check_output(
            Result(self.returncode, self.read("out"), self.read("err"), self.read("termination"))
        )
        return self.check(ended) if self.check else ended

    def read(self, name: str) -> str:
        """Returns the present content of an output: ``out``, ``err`` or ``termination``."""
        path = self.outputs / name
        return path.read_text(encoding="utf-8") if path.exists() else ""


class ForkServer:
    """A context manager that runs ``fork_server.py``, and starts commands through it.

    You may call its methods from any thread.
    """

    def __enter__(self) -> Self:
        self._folder = tempfile.TemporaryDirectory(prefix="couchdiscover-test-")

        self._process = subprocess.Popen(
            [sys.executable, str(Path(__file__).with_name("fork_server.py"))],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=Path(__file__).parents[3],
        )
        self._lock = threading.Lock()
        self._processes: dict[int, Running] = {}
        self._reader = threading.Thread(target=self._listen, daemon=True)
        self._reader.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for running in self._processes.values():
            if running.started.is_set():
                running.kill()
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait(10)
        self._reader.join(10)
        self._folder.cleanup()

    def fork(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        stdin: bytes = b"",
        real: bool = False,
    ) -> Running:
        """Starts the command with exactly this environment, and does not wait. Its pauses are
        shorter, unless the nodes are ``real``."""
        with self._lock:
            number = len(self._processes)
            outputs = Path(self._folder.name, str(number))
            outputs.mkdir()
            running = self._processes[number] = Running(outputs)
        order = {
            "id": number,
            "arguments": arguments,
            "environment": dict(environment),
            "outputs": str(outputs),
            "real": real,
        }
        if stdin:
            order["stdin"] = str(outputs / "in")
            (outputs / "in").write_bytes(stdin)
        assert self._process.stdin is not None
        with self._lock:
            self._process.stdin.write((json.dumps(order) + "\n").encode())
            self._process.stdin.flush()
        return running

    def start(
        self,
        *arguments: str,
        environment: Mapping[str, str],
        verbose: bool = True,
        real: bool = False,
    ) -> Running:
        """Starts the command in a new folder. With ``verbose`` it logs at DEBUG and writes JSON."""
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": self._folder.name,
            "COUCHDISCOVER_TERMINATION_LOG": "termination",  # in that folder
        }
        if verbose:
            variables |= {"COUCHDISCOVER_LOG_LEVEL": "DEBUG", "COUCHDISCOVER_OUTPUT": "json"}
        return self.fork(arguments, {**variables, **environment}, real=real)

    def __call__(
        self, *arguments: str, environment: Mapping[str, str], seconds: float = MAX_SECONDS
    ) -> Result:
        """Runs the command to its end."""
        return self.start(*arguments, environment=environment).wait(seconds)

    def _listen(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            facts = json.loads(line)
            running = self._processes[facts["id"]]
            if "pid" in facts:
                running.pid = facts["pid"]
                running.started.set()
            else:
                running.returncode = facts["status"]
                running.over.set()
