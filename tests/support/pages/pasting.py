"""Runs the commands of a page in bash, against a sandbox instead of a Kubernetes cluster.

``couchdiscover`` and ``kubectl`` are shell functions that hand their arguments to the test's own
process, and wait for an exit code. So the command skips its waits on simulated nodes, as with
``run``, and a stand-in for kubectl can change the sandbox. The shell sees no output of
couchdiscover, and at most one line of kubectl.
"""

import json
import os
import shlex
import socket
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.pages.blocks import LIKE_A_TERMINAL
from tests.support.running.processes import Result
from tests.support.running.runs import run
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.scaling import number_pods

FUNCTIONS = r"""
call() {
  { printf '%q ' "$@"; echo; } >&"$CALLS"
  read -r code output <&"$CALLS"
  [[ -z $output ]] || echo "$output"
  return "$code"
}
couchdiscover() { call couchdiscover "$@"; }
kubectl() { call kubectl "$@"; }
couch() {
  curl -fsS --user "$LOGIN" -H 'Content-Type: application/json' "$ADDRESS$2" "${@:3}"
}
"""
"""``couch`` stands in for that of docs/reference/problems.md, and uses the first pod."""


@dataclass
class Pasted:
    """What has happened to pasted commands."""

    code: int = 0
    """Not 0 if any line has failed."""
    out: str = ""
    runs: list[Result] = field(default_factory=list)
    """The results of the calls of couchdiscover."""


def paste(sandbox: Sandbox, commands: str) -> Pasted:
    """Runs commands in an empty folder, as if they were pasted into a terminal."""
    variables = {
        "PATH": os.environ["PATH"],
        "LOGIN": f"{sandbox.deployment.user}:{sandbox.deployment.password}",
        "ADDRESS": "{}:{}".format(*sandbox.address(sandbox.pods[0])),
    }
    pasted, (ours, theirs) = Pasted(), socket.socketpair()
    with TemporaryDirectory() as folder, ours, ours.makefile() as calls:
        output = Path(folder, ".output")
        with theirs, output.open("w") as stdout:
            shell = subprocess.Popen(
                ["bash", "-c", FUNCTIONS + LIKE_A_TERMINAL.format(commands)],
                cwd=folder,
                env=variables | {"CALLS": str(theirs.fileno())},
                stdout=stdout,
                pass_fds=[theirs.fileno()],
            )
        try:
            for program, *words in map(shlex.split, calls):
                if program == "kubectl":
                    reply = f"0 {_kubectl(sandbox, words)}"
                else:
                    pasted.runs.append(run(sandbox, *words))
                    reply = str(pasted.runs[-1].code)
                ours.sendall(f"{reply}\n".encode())
        except BaseException:
            shell.kill()
            raise
        pasted.code, pasted.out = shell.wait(), output.read_text()
    return pasted


def _kubectl(sandbox: Sandbox, words: list[str]) -> str:
    """Returns the line of the output that the pages look for, if there is one."""
    match words:
        case ["describe", "pvc", pvc]:
            pod = pvc.removeprefix("data-")
            return f"Used By: {pod if pod in sandbox.existing else '<none>'}"
        case ["delete", "pvc", pvc]:
            sandbox.delete_claim(pvc.removeprefix("data-"))
        case ["patch", "statefulset", "couchdb", "--patch", patch]:
            spec = json.loads(patch)["spec"]
            number_pods(sandbox, spec["ordinals"]["start"], spec["replicas"])
        case ["wait", "--for=delete", pod, *_]:
            assert pod.removeprefix("pod/") not in sandbox.existing
        case _:
            raise AssertionError(f"no stand-in for kubectl {words}")
    return ""
