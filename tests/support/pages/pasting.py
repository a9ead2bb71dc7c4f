"""Sets up a shell for a sandbox instead of a Kubernetes cluster.

``couchdiscover`` and ``kubectl`` are stand-ins in the test's own process. So the command skips its
waits on simulated nodes, as with ``run``, and kubectl can change the sandbox. The shell sees no
output of either.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.pages.shell import Pasted, Shell, StandIn
from tests.support.running.processes import Result
from tests.support.running.runs import run
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.scaling import number_pods

COUCH = """
couch() {
  curl -fsS --user "$LOGIN" -H 'Content-Type: application/json' "$ADDRESS$2" "${@:3}"
}
"""
"""Stands in for the function of docs/how-to/repairs.md, and uses the first pod."""


@dataclass
class PastedWithRuns(Pasted):
    """What has happened to commands that were pasted beside a sandbox."""

    runs: list[Result]
    """The results of the calls of couchdiscover."""


def paste(sandbox: Sandbox, commands: str, **environment: str) -> PastedWithRuns:
    """Pastes commands into a new shell in an empty folder. couchdiscover gets ``environment``."""
    runs = list[Result]()

    def couchdiscover(words: list[str]) -> tuple[int, str]:
        runs.append(run(sandbox, *words, **environment))
        return runs[-1].code, ""

    stand_ins: dict[str, StandIn] = {
        "couchdiscover": couchdiscover,
        "kubectl": lambda words: _kubectl(sandbox, words),
    }
    with TemporaryDirectory() as folder:
        pasted = Shell(Path(folder), prelude=COUCH, stand_ins=stand_ins).paste(
            commands,
            LOGIN=f"{sandbox.deployment.user}:{sandbox.deployment.password}",
            ADDRESS="{}:{}".format(*sandbox.address(sandbox.pods[0])),
        )
    return PastedWithRuns(**vars(pasted), runs=runs)


def _kubectl(sandbox: Sandbox, words: list[str]) -> tuple[int, str]:
    match words:
        case ["patch", "statefulset", "couchdb", "--patch", patch]:
            spec = json.loads(patch)["spec"]
            number_pods(sandbox, spec["ordinals"]["start"], spec["replicas"])
        case ["wait", "--for=delete", pod, *_]:
            assert pod.removeprefix("pod/") not in sandbox.existing
        case _:
            raise AssertionError(f"no stand-in for kubectl {words}")
    return 0, ""
