"""Measures the time and the memory of a process."""

import os
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO


@dataclass(frozen=True)
class Cost:
    """The time that a process took, and its processor time (``cpu``), in seconds."""

    seconds: float
    cpu: float


@dataclass(frozen=True)
class Usage:
    """The cost of a command, and its peak memory in MiB."""

    cost: Cost
    memory: float


def processor_seconds(pid: int) -> float:
    """Returns the processor time that a running process has used so far (Linux only)."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = fields[11:13]  # proc_pid_stat(5): utime and stime
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def watch(
    command: Sequence[str],
    environment: Mapping[str, str],
    code: int = 0,
    log: IO[str] | None = None,
) -> Usage:
    """Runs a command, and measures its time and peak memory (Linux only).

    Its stderr goes to ``log``. Raises RuntimeError if it does not exit with ``code``.
    """
    started = time.monotonic()
    process = subprocess.Popen(
        command,
        env={**os.environ, **environment},
        stdout=subprocess.DEVNULL,
        stderr=log or subprocess.DEVNULL,
    )
    # Not rusage's maxrss, which includes the memory of the parent process at the fork.
    memory = 0.0
    status = Path(f"/proc/{process.pid}/status")
    while True:
        pid, ended, usage = os.wait4(process.pid, os.WNOHANG)
        if pid:
            break
        try:
            facts = dict(line.split(":", 1) for line in status.read_text().splitlines())
        except (OSError, ValueError):
            facts = {}
        if "VmHWM" in facts:
            memory = max(memory, int(facts["VmHWM"].split()[0]) / 1024)
        time.sleep(0.02)
    seconds = time.monotonic() - started
    process.returncode = os.waitstatus_to_exitcode(ended)
    if process.returncode != code:
        raise RuntimeError(f"{command} exited with {process.returncode}")
    return Usage(Cost(seconds, usage.ru_utime + usage.ru_stime), memory)
