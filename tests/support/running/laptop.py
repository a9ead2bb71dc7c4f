"""Simulates a machine outside the cluster, which reaches the pods only through kubectl.

``Laptop`` puts ``fake_kubectl.py`` into the command's PATH, and ``hide_pods`` makes the pods'
published addresses unreachable, so that the command has to forward ports.
"""

import json
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from tests.support.running import fake_kubectl
from tests.support.running.processes import Running
from tests.support.running.runs import start
from tests.support.setups.nodes import publish_address
from tests.support.setups.sandbox import Sandbox


@dataclass
class Laptop:
    """A machine with kubectl."""

    folder: Path

    @classmethod
    def with_kubectl(cls, folder: Path) -> Self:
        """Installs ``fake_kubectl`` in a folder."""
        kubectl = folder / "kubectl"
        command = f'exec "{sys.executable}" -S "{fake_kubectl.__file__}" "$@"'
        kubectl.write_text(f"#!/bin/sh\n{command}\n")
        kubectl.chmod(0o700)
        return cls(folder)

    @property
    def environment(self) -> dict[str, str]:
        return {"PATH": str(self.folder), "FAKE_KUBECTL": str(self.folder)}

    def start(self, sandbox: Sandbox, *words: str, via: str = "auto", **variables: str) -> Running:
        pods = {pod: sandbox.address(pod) for pod in sandbox.pods}
        (self.folder / "pods.json").write_text(json.dumps(pods))
        return start(sandbox, *words, f"--via={via}", **self.environment, **variables)

    @property
    def calls(self) -> list[list[Any]]:
        """The process ID and the arguments of each call of kubectl."""
        path = self.folder / "calls"
        return [*map(json.loads, path.read_text().splitlines())] if path.exists() else []

    @property
    def children(self) -> list[int]:
        """The IDs of the kubectl processes that are still running."""
        return [pid for pid, *_ in self.calls if is_running(pid)]


def is_running(pid: int) -> bool:
    """Whether a process is alive.

    Where ``/proc`` exists, a zombie is treated as dead, because an ended process stays a zombie in
    a container without an init process.
    """
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def hide_pods(sandbox: Sandbox) -> None:
    """Publishes addresses at which nothing listens."""
    for pod in sandbox.pods:
        publish_address(sandbox, pod, "127.0.0.9")
