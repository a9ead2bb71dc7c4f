"""Follows docs/how-to/restore.md, so that the page cannot describe a restore that does not work.

The commands are those of the page. For each ``kubectl`` command, the sandbox does what Kubernetes
and a CSI driver would do.
"""

import subprocess
from typing import Any

import pytest
import yaml

from couchdiscover_sandbox.testbed import AnyVolume
from tests.support.examples import EXAMPLES, ROOT
from tests.support.markdown import section, shell_blocks
from tests.support.nodes import Make, ask
from tests.support.runs import run, start
from tests.support.sandbox import Sandbox
from tests.support.scaling import assert_data_on, with_data

pytestmark = [pytest.mark.slow, pytest.mark.moves]

ONLY_PRINT = 'kubectl() { echo kubectl "$@"; }; couchdiscover() { echo couchdiscover "$@"; }\n'


def manifests_in(name: str) -> list[Any]:
    return [*yaml.safe_load_all((EXAMPLES / "restore" / name).read_text())]


class Operator:
    """Types the commands of the page."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._snapshots = dict[str, AnyVolume]()

    def follow(self, title: str) -> None:
        """Runs all commands of a section."""
        blocks = shell_blocks(section((ROOT / "docs/how-to/restore.md").read_text(), title))
        printed = subprocess.check_output(["bash", "-ec", ONLY_PRINT + "".join(blocks)], text=True)
        for program, *words in map(str.split, printed.splitlines()):
            (self._kubectl if program == "kubectl" else self.couchdiscover)(*words)

    def couchdiscover(self, *words: str) -> None:
        """Runs a command that must succeed."""
        sandbox = self._sandbox
        ended = start(sandbox, *words).wait(900) if sandbox.is_real else run(sandbox, *words)
        ended.expect(0)

    def _kubectl(self, *words: str) -> None:
        sandbox = self._sandbox
        match words:
            case ["create", "-f", "snapshots.yaml"]:
                for snapshot in manifests_in("snapshots.yaml"):
                    pod = snapshot["spec"]["source"]["persistentVolumeClaimName"][len("data-") :]
                    self._snapshots[snapshot["metadata"]["name"]] = sandbox.volume(pod)
            case ["apply", "-f", "volumes.yaml"]:
                self._create_pvcs()
            case ["scale", "statefulset", "couchdb", replicas]:
                sandbox.scale_with_claims(int(replicas.removeprefix("--replicas=")))
            case ["delete", "pvc", "--ignore-not-found", *pvcs]:
                pods = (pvc.removeprefix("data-") for pvc in pvcs)
                for pod in filter(sandbox.has_old_volume, pods):
                    sandbox.delete_claim(pod)
            case ["create", "namespace", name]:
                for pod in sandbox.pods:  # from now on, the sandbox is this empty namespace
                    sandbox.delete(pod)
                sandbox.scale(0)
                sandbox.rename(namespace=name)
            case ["--namespace", "copy", "apply", "-k", "."]:
                self._create_pvcs()
                sandbox.scale(3)
            case ["--namespace", "copy", "wait", *_, "job/couchdiscover"]:
                self._run_job()
            case ["get", *_] | ["--namespace", "copy", "logs", "job/couchdiscover"]:
                pass  # these commands only read
            case ["wait", *_, "snapshots.yaml"] | [*_, "-f", "networkpolicy.yaml"]:
                pass
            case _:
                pytest.fail(f"This test does not know: kubectl {' '.join(words)}")

    def _create_pvcs(self) -> None:
        for pvc in manifests_in("volumes.yaml"):
            pod = pvc["metadata"]["name"].removeprefix("data-")
            assert not self._sandbox.has_old_volume(pod), "the source of a PVC cannot change"
            self._sandbox.restore_claim(pod, self._snapshots[pvc["spec"]["dataSource"]["name"]])

    def _run_job(self) -> None:
        (job,) = (found for found in manifests_in("couchdiscover.yaml") if found["kind"] == "Job")
        pod = job["spec"]["template"]["spec"]
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            self.couchdiscover(*container["args"])


def test_both_restores_after_a_scale_up_and_a_scale_down(newest_or_real: Make) -> None:
    sandbox = with_data(newest_or_real, 3, ini={"chttpd_auth": {"iterations": "10"}})
    operator = Operator(sandbox)
    add_a_pod = "scale", "--replicas=4", "--no-rebalance", "--reuse-claims"
    operator.couchdiscover("scale", "--replicas=4")
    operator.couchdiscover("scale", "--replicas=3")
    operator.follow("Take snapshots")
    operator.couchdiscover(*add_a_pod)
    ask(sandbox, "couchdb-3", "/orders", "DELETE")

    operator.follow("Restore in place")
    assert_data_on(sandbox, 3)
    operator.couchdiscover(*add_a_pod)  # with its former PVC, it would repeat the deletion
    assert ask(sandbox, "couchdb-3", "/orders/d0")

    operator.follow("Restore under another name")
    assert_data_on(sandbox, 3)
    operator.couchdiscover("check")
