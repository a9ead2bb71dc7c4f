"""Guards against losing data when a Kubernetes node is drained or dies.

The tests follow docs/how-to/kubernetes-nodes.md in a strict namespace, while a client writes.
"""

import os
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.clients import writing_client
from tests.support.examples import ROOT
from tests.support.helm import ClusterRelease
from tests.support.kubectl import Namespace
from tests.support.pages import run_block
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)

GUIDE = "docs/how-to/kubernetes-nodes.md"
PAGE = ROOT / GUIDE
DRAIN = "couchdiscover check --statefulset db-couchdb --wait"
GIVE_UP = "couchdiscover check --statefulset db-couchdb --all-copies |"
FIRST, SECOND, _ = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]


@pytest.fixture
def workers(namespace: Namespace, cluster: ClusterRelease, strict: str) -> Iterator[list[str]]:
    """Installs the chart, and returns the Kubernetes node of each pod."""
    if "E2E_POWER" not in os.environ:
        pytest.skip("takes Kubernetes nodes away, so it needs the throw-away cluster of nox -s e2e")
    cluster.succeed(*cluster.installation(strict))
    names = [namespace.get("pod", pod)["spec"]["nodeName"] for pod in PODS]
    assert len({*names}) == 3
    yield names
    namespace.kubectl("uncordon", *names)


@pytest.mark.runs(GUIDE, DRAIN, "kubectl uncordon")
def test_each_worker_is_drained(namespace: Namespace, workers: list[str]) -> None:
    uids = namespace.uids(*PODS)
    with writing_client(namespace, FIRST, "db-couchdb") as statuses:
        for worker in workers:
            run_block(namespace, PAGE, DRAIN, NODE=worker)
            run_block(namespace, PAGE, "kubectl uncordon", NODE=worker)
    assert {*uids}.isdisjoint(namespace.uids(*PODS))
    assert "refused" not in statuses


@pytest.mark.runs(GUIDE, "NODE=", GIVE_UP, "kubectl rollout")
def test_a_worker_dies_with_its_volume(
    namespace: Namespace, cluster: ClusterRelease, workers: list[str]
) -> None:
    power = os.environ["E2E_POWER"]
    assert namespace.ask(FIRST, "/single?n=1&q=3", "PUT")["ok"]

    def assert_stops(start: str, pod: str, kept: str) -> None:
        with pytest.raises(subprocess.CalledProcessError):
            run_block(namespace, PAGE, start, POD=pod)
        assert "deletionTimestamp" not in namespace.get(kept)["metadata"]

    def has_all_ranges() -> bool:
        (report,) = namespace.couchdiscover("check", "-s", "db-couchdb")["unavailable_pods"]
        return bool(report["ranges_elsewhere"] == "yes")

    with writing_client(namespace, FIRST, "db-couchdb"):
        subprocess.run([power, "off", workers[0]], check=True)
        try:
            namespace.kubectl("wait", "--for=condition=Ready=false", f"pod/{FIRST}", "--timeout=5m")
            assert f"Kubernetes node {workers[0]}" in cluster.helm("test", "db", "--logs").stdout
            assert_stops(GIVE_UP, FIRST, f"pvc/data-{FIRST}")
            assert namespace.ask(SECOND, "/single", "DELETE")["ok"]
            wait_until(has_all_ranges, 300)
            assert_stops("NODE=", SECOND, f"node/{workers[1]}")  # its machine runs
            for start in ("NODE=", GIVE_UP, "kubectl rollout"):
                run_block(namespace, PAGE, start, POD=FIRST)
        finally:
            subprocess.run([power, "on", workers[0]], check=True)
            namespace.kubectl("wait", "--for=create", f"node/{workers[0]}", "--timeout=5m")
    namespace.assert_sessions_work(*PODS)
    cluster.succeed("test", "db")
