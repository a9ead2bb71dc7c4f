"""Renders and installs the project's charts and ``examples/helm`` with a pinned Helm release."""

import functools
import os
import re
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from couchdiscover_sandbox.conda import PackageSet, has_builds, install
from tests.e2e.cluster.programs import HELM
from tests.support.manifests.examples import EXAMPLES, ROOT

CHART = ROOT / "charts" / "couchdiscover"
CLUSTER_CHART = ROOT / "charts" / "couchdb-cluster"


def to_install(chart: Path) -> Path:
    """Returns the packaged chart if E2E_DIST is set to a release's folder, otherwise ``chart``."""
    if dist := os.getenv("E2E_DIST"):
        (archive,) = Path(dist, "charts").glob(f"{chart.name}-[0-9]*.tgz")
        return archive
    return chart


OFFICIAL_CHART = Path(os.getenv("E2E_COUCHDB_CHART") or ROOT / "tests" / "e2e" / "couchdb")
"""The official CouchDB chart if E2E_COUCHDB_CHART is set to its folder, otherwise our stand-in."""

TIMED_OUT = "context deadline exceeded|timed out waiting"
"""Matches the errors with which Helm 4 and Helm 3 report a timeout."""

UUID = "couchdb.couchdbConfig.couchdb.uuid=0123456789abcdef0123456789abcdef"
"""The only value that ``examples/helm`` requires."""


@functools.cache
def program(version: PackageSet = HELM) -> str:
    """Returns the path of a pinned Helm release, which it installs if necessary.

    On platforms without a pinned build, it uses the Helm in PATH, or skips the test if there is
    none.
    """
    if has_builds():
        return str(install(version, print) / "bin" / "helm")
    reason = "the pinned Helm runs only on Linux on x86-64, and helm is not in PATH"
    return shutil.which("helm") or pytest.skip(reason)


def helm(*arguments: str, version: PackageSet = HELM) -> subprocess.CompletedProcess[str]:
    """Runs Helm. After a failure, stderr is appended to ``stdout``, so one string explains it."""
    command = [program(version), *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=2400, check=False)
    ended.stdout += ended.stderr if ended.returncode else ""
    return ended


def assert_failed(ended: subprocess.CompletedProcess[str], reason: str) -> None:
    """Asserts that Helm has failed, and that its output matches a regular expression."""
    assert ended.returncode == 1, ended.stdout
    assert re.search(reason, ended.stdout), ended.stdout


def name_image(chart: Path, image: str) -> None:
    """Writes couchdiscover's image into a copy of ``examples/helm``, as its values say."""
    values = chart / "values.yaml"
    values.write_text(re.sub(r"(?<=&image )\S+", image, values.read_text()))


def plain_official_values() -> dict[str, Any]:
    """Returns the values of ``examples/helm`` for the official chart, without couchdiscover."""
    values: dict[str, Any] = yaml.safe_load((EXAMPLES / "helm/values.yaml").read_text())["couchdb"]
    del values["sidecars"], values["couchdbConfig"]["couchdiscover"]
    values["couchdbConfig"]["couchdb"] = {"uuid": "0123456789abcdef" * 2}
    return values


def example_chart(folder: Path) -> Path:
    """Copies ``examples/helm`` with its dependencies into a folder, and returns the copy."""
    chart = folder / "example"
    shutil.copytree(EXAMPLES / "helm", chart, ignore=shutil.ignore_patterns("charts", "Chart.lock"))
    shutil.copytree(OFFICIAL_CHART, chart / "charts" / "couchdb")
    ours = to_install(CHART)
    copy = shutil.copytree if ours.is_dir() else shutil.copy
    copy(ours, chart / "charts" / ours.name)
    return chart


def options_for(values: Iterable[str]) -> list[str]:
    """Turns each ``KEY=VALUE`` into a ``--set`` option, and passes options through unchanged."""
    return [value if value.startswith("--") else f"--set={value}" for value in values]


def example_values(name: str) -> str:
    """Returns the option for a file in ``examples/values``."""
    return f"--values={EXAMPLES / 'values' / name}.yaml"


def render(chart: Path, *values: str, namespace: str = "default") -> dict[str, Any]:
    """Renders a chart as the release ``db``, and returns its objects by ``KIND/NAME``.

    ``values`` are as for ``options_for``. Raises AssertionError if Helm fails.
    """
    options = [f"--namespace={namespace}", *options_for(values)]
    ended = helm("template", "db", str(chart), *options)
    assert ended.returncode == 0, ended.stdout
    objects = [obj for obj in yaml.safe_load_all(ended.stdout) if obj]
    named = {f"{obj['kind']}/{obj['metadata']['name']}": obj for obj in objects}
    assert len(named) == len(objects), "two objects have the same name"
    return named


@dataclass(frozen=True)
class Release:
    """The release ``db`` of ``examples/helm``, with the images to test."""

    namespace: str
    chart: Path
    image: str
    couchdb_image: str

    def helm(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return helm(f"--namespace={self.namespace}", *arguments)

    def install(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Installs or upgrades the release, without reusing the values of the last revision."""
        repository, _, tag = self.couchdb_image.rpartition(":")
        name_image(self.chart, self.image)
        values = [UUID, "couchdb.resources.requests.cpu=50m"]
        for image in ("couchdb.image", "couchdb.initImage"):
            values += [f"{image}.repository={repository}", f"{image}.tag={tag}"]
        values_and_options = [*(f"--set-string={value}" for value in values), *options]
        return self.helm("upgrade", "--install", "db", str(self.chart), *values_and_options)

    def upgrade(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Upgrades the release with the command from the guide."""
        chart = str(self.chart)
        return self.helm("upgrade", "db", chart, "--reuse-values", "--timeout=30m", *options)


@dataclass(frozen=True)
class ClusterRelease:
    """The release ``db`` of ``charts/couchdb-cluster``, with the images to test."""

    namespace: str
    image: str
    couchdb_image: str
    version: PackageSet = HELM

    @property
    def values(self) -> list[str]:
        """Values for the images, and CPU requests so small that many pods fit on two processors."""
        images = [f"couchdiscover.image={self.image}", f"image={self.couchdb_image}"]
        return [*images, "resources.requests.cpu=20m", "couchdiscover.resources.requests.cpu=10m"]

    def helm(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return helm(f"--namespace={self.namespace}", *arguments, version=self.version)

    def succeed(self, *arguments: str) -> str:
        """Runs Helm, and returns its output. Raises AssertionError."""
        ended = self.helm(*arguments)
        assert ended.returncode == 0, ended.stdout
        return ended.stdout

    def installation(self, *values: str) -> list[str]:
        """Returns the arguments of the guide's command, with these values."""
        options = options_for([*self.values, *values])
        return ["upgrade", "--install", "db", str(to_install(CLUSTER_CHART)), "--wait", *options]

    def upgrade(self, *values: str) -> None:
        """Changes values as the guide says. Raises AssertionError."""
        options = ["--reuse-values", "--timeout=30m", *(f"--set={value}" for value in values)]
        self.succeed("upgrade", "db", str(to_install(CLUSTER_CHART)), *options)
