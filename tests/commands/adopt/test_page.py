"""Follows docs/how-to/restore.md on several nodes, whose number has changed since the backup.

The commands are those of the page. So that real nodes can take part, the sandbox plays ``kubectl``
and ``couchdiscover volume restore``. ``tests/e2e/test_restore.py`` runs both against Kubernetes.
"""

import pytest
import yaml

from couchdiscover_sandbox.testbed import AnyVolume
from tests.support.manifests.examples import EXAMPLES, ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.shell import Shell
from tests.support.running.runs import run
from tests.support.setups.nodes import ask
from tests.support.setups.real_moves import with_short_waits
from tests.support.setups.scaling import assert_data_on, with_data

pytestmark = pytest.mark.slow

PAGE = "docs/how-to/restore.md"
CREATE_NAMESPACE = 'kubectl create namespace "${CLONE'
CREATE_CLONE = 'kubectl --namespace "${CLONE:?}" apply'
WAIT_FOR_JOB = 'kubectl --namespace "${CLONE:?}" wait'
WITHOUT_HELM = ': "${STATEFULSET:?}"'

PRELUDE = """
NAMESPACE=default STATEFULSET=couchdb BACKUP=couchdb PODS=3 COUCHDB_IMAGE=couchdb CLONE=copy
couchdiscover() { echo couchdiscover "$@" >&2; }
kubectl() { echo kubectl "$@" >&2; }
"""


def manifests_in(name):
    return [*yaml.safe_load_all((EXAMPLES / "restore" / name).read_text())]


class Operator:
    """Types the commands of the page."""

    def __init__(self, sandbox):
        self._shell = Shell(EXAMPLES / "restore", prelude=PRELUDE)
        self._sandbox = sandbox
        self._snapshots = dict[str, AnyVolume]()

    def follow(self, *starts):
        """Runs the blocks that begin with these words."""
        pasted = self._shell.paste("".join(block_of(ROOT / PAGE, words) for words in starts))
        pasted.check()
        for program, *words in map(str.split, pasted.err.splitlines()):
            if words[:2] == ["volume", "restore"]:
                self._restore(words[words.index("--statefulset") + 2 :])
            elif program == "couchdiscover":
                self.couchdiscover(*words)
            else:
                self._play_kubernetes(*words)

    def couchdiscover(self, *words):
        """Runs a command that must succeed."""
        return run(self._sandbox, *words).expect(0)

    def _play_kubernetes(self, *words):
        sandbox = self._sandbox
        match words:
            case ["create", "-f", "snapshots.yaml"]:
                for snapshot in manifests_in("snapshots.yaml"):
                    pvc = snapshot["spec"]["source"]["persistentVolumeClaimName"]
                    volume = sandbox.volume(pvc.removeprefix("data-db-"))
                    self._snapshots[snapshot["metadata"]["name"]] = volume
            case ["scale", "statefulset", "couchdb", replicas]:
                sandbox.scale_with_claims(int(replicas.removeprefix("--replicas=")))
            case ["create", "namespace", name]:
                for pod in sandbox.pods:  # from now on, the sandbox is this empty namespace
                    sandbox.delete(pod)
                sandbox.scale(0)
                sandbox.rename(namespace=name)
            case ["--namespace", "copy", "apply", "-k", "."]:
                sandbox.scale(3)
            case ["--namespace", "copy", "wait", "job/couchdiscover", *_]:
                self._run_job()
            case ["wait", *_] | [_, "copy", "wait" | "logs" | "get", *_]:
                pass  # these commands only read
            case ["label" | "set" | "config", *_] | [_, _, "apply", "-f", "networkpolicy.yaml", *_]:
                pass
            case _:
                pytest.fail(f"This test does not know: {' '.join(words)}")

    def _restore(self, snapshots):
        sandbox = self._sandbox
        sandbox.scale_with_claims(0)
        for pod in filter(sandbox.has_old_volume, (f"couchdb-{number}" for number in range(4))):
            sandbox.delete_claim(pod)
        for number, name in enumerate(snapshots):
            sandbox.restore_claim(f"couchdb-{number}", self._snapshots[name])

    def _run_job(self):
        (job,) = (found for found in manifests_in("couchdiscover.yaml") if found["kind"] == "Job")
        pod = job["spec"]["template"]["spec"]
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            self.couchdiscover(*container["args"])


def restore_both_ways_after_scaling(sandbox):
    operator = Operator(sandbox)
    add_a_pod = "scale", "--replicas=4", "--no-rebalance", "--reuse-claims"
    operator.couchdiscover("scale", "--replicas=4")
    operator.couchdiscover("scale", "--replicas=3")
    operator.follow("kubectl create -f")
    operator.couchdiscover(*add_a_pod)
    ask(sandbox, "couchdb-3", "/orders", "DELETE")

    operator.follow(WITHOUT_HELM, "couchdiscover adopt -n")
    assert_data_on(sandbox, 3)
    operator.couchdiscover(*add_a_pod)  # with its former PVC, it would repeat the deletion
    assert ask(sandbox, "couchdb-3", "/orders/d0")

    operator.follow(CREATE_NAMESPACE, CREATE_CLONE, WAIT_FOR_JOB)
    assert_data_on(sandbox, 3)
    assert operator.couchdiscover("check").json["application_databases"] == 1


@pytest.mark.in_ci
@pytest.mark.runs(PAGE, "kubectl create -f", WITHOUT_HELM, "couchdiscover adopt -n")
@pytest.mark.runs(PAGE, CREATE_NAMESPACE, CREATE_CLONE, WAIT_FOR_JOB)
@pytest.mark.usefixtures("each_shell")
def test_both_restores_after_a_scale_up_and_a_scale_down(make_sandbox):
    restore_both_ways_after_scaling(with_data(make_sandbox, 3))


@pytest.mark.moves
def test_both_restores_on_real_nodes(real_sandbox):
    sandbox = with_data(real_sandbox, 3)
    restore_both_ways_after_scaling(with_short_waits(sandbox))
