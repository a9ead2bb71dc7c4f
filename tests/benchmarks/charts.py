"""Compares the charts on ordinary days, on the cluster in KUBECONFIG with the images in E2E_*.

All charts get the same images, so only their templates are compared.
"""

import os
import secrets
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

from tests.benchmarks.measure import Row, row
from tests.support.cluster.kubectl import IMAGES, Namespace
from tests.support.manifests.helm import CLUSTER_CHART, ClusterRelease, options_for
from tests.support.waiting import wait_until

POD, STATEFULSET = "db-couchdb-1", "statefulset/db-couchdb"

OFFICIAL = "the official chart"
CHANGED_SETTING = "a changed setting"


@dataclass(frozen=True)
class Chart:
    """The folder of couchdb-cluster, or of the official chart."""

    title: str
    folder: Path

    @property
    def is_official(self) -> bool:
        return self.title == OFFICIAL


@dataclass(frozen=True)
class Days:
    """What an operator does with one release of a chart. Each method raises AssertionError."""

    chart: Chart
    namespace: Namespace
    release: ClusterRelease

    def install(self) -> None:
        """The official chart leaves one request to the operator."""
        self.upgrade()
        if self.chart.is_official:
            wait_until(self._finish_cluster, 120, pause=1)

    def upgrade(self, *values: str) -> None:
        usual = _official_values(self.release) if self.chart.is_official else self.release.values
        options = ["--install", "--wait", "--timeout=10m", *options_for([*usual, *values])]
        self.release.succeed("upgrade", "db", str(self.chart.folder), *options)

    def replace_pod(self) -> None:
        self.namespace.kubectl("delete", "pod", POD)
        self.namespace.kubectl("wait", "--for=create", f"pod/{POD}")
        self.namespace.kubectl("wait", "--for=condition=Ready", f"pod/{POD}", "--timeout=5m")

    def change_setting(self) -> None:
        key = "couchdbConfig" if self.chart.is_official else "config"
        self.upgrade(f"{key}.log.level=notice")
        self.namespace.wait_for_rollout(STATEFULSET)

    def _finish_cluster(self) -> bool:
        answer = self.namespace.ask(POD, "/_cluster_setup", "POST", {"action": "finish_cluster"})
        return bool(answer.get("ok"))


TASKS: dict[str, Callable[[Days], None]] = {
    "installation": Days.install,
    "an upgrade without a change": Days.upgrade,
    "a pod is replaced": Days.replace_pod,
    CHANGED_SETTING: Days.change_setting,
}


def compare(runs: int, official: Path | None) -> list[Row]:
    """Measures our chart in turns with the ``official`` one. Exits if there is no cluster."""
    require_cluster()
    ours, rivals = (
        Chart("our chart", CLUSTER_CHART),
        [Chart(OFFICIAL, official)] if official else [],
    )
    order, turns = deque([ours, *rivals]), []
    for _ in range(runs):
        turns.append({chart: _measure(chart) for chart in order})
        order.rotate()  # so that the same chart does not always come first

    def seconds(chart: Chart, task: str) -> Sequence[float]:
        return [turn[chart][task] for turn in turns]

    group = "ordinary days with the chart"
    if not rivals:
        return [row(group, task, seconds(ours, task), "s") for task in TASKS]

    def compared(task: str, rival: Chart) -> Row:
        values, others = seconds(ours, task), seconds(rival, task)
        if task != CHANGED_SETTING:
            return row(group, task, values, "s", against=rival.title, others=others)
        # The official chart's slow probe makes each restart either short or long, so a median would
        # show only one of the two. Each turn restarts three pods.
        ours_mean, others = [mean(values)], [mean(others)]
        return row(group, task, ours_mean, "s", against=rival.title, others=others, at_most=1.5)

    return [compared(task, rival) for rival in rivals for task in TASKS]


def require_cluster() -> None:
    """Exits if there is no cluster."""
    if not all(os.getenv(name) for name in ("KUBECONFIG", *IMAGES.values())):
        sys.exit("This part needs a cluster. Start it with `python -m tests.e2e.cluster`.")


def _measure(chart: Chart) -> dict[str, float]:
    """Returns the seconds of each task, with a new release."""
    seconds = {}
    with new_namespace() as namespace:
        images = os.environ["E2E_IMAGE"], os.environ["E2E_COUCHDB_IMAGE"]
        days = Days(chart, namespace, ClusterRelease(namespace.name, *images))
        for task, work in TASKS.items():
            began = time.monotonic()
            work(days)
            seconds[task] = time.monotonic() - began
            sys.stderr.write(f"  {chart.title}, {task}: {seconds[task]:.1f} s\n")
    return seconds


@contextmanager
def new_namespace() -> Iterator[Namespace]:
    """Waits for its deletion at the end, so that its pods do not slow the next chart down."""
    with tempfile.TemporaryDirectory() as folder:
        namespace = Namespace(f"benchmark-{secrets.token_hex(4)}", Path(folder), {})
        namespace.kubectl("create", "namespace", namespace.name)
        try:
            yield namespace
        finally:
            namespace.kubectl("delete", "namespace", namespace.name)


def _official_values(release: ClusterRelease) -> list[str]:
    """The chart keeps its defaults, but gets volumes, fixed secrets, and a liveness probe that
    waits for a busy machine."""
    repository, _, tag = release.couchdb_image.rpartition(":")
    images = [
        f"{image}.repository={repository},{image}.tag={tag},{image}.pullPolicy=IfNotPresent"
        for image in ("image", "initImage")
    ]
    return [
        *images,
        f"couchdbConfig.couchdb.uuid={'ab' * 16}",
        "persistentVolume.enabled=true",
        "adminPassword=example,cookieAuthSecret=example,erlangFlags.setcookie=example",
        "erlangFlags.noshell=+Q 65536",
        "livenessProbe.initialDelaySeconds=60",
        "podSecurityContext.runAsUser=5984,podSecurityContext.fsGroup=5984",
    ]
