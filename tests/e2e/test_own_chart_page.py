"""Guards against commands of docs/how-to/own-chart.md that fail in a real parent chart."""

import shutil
from pathlib import Path

import pytest
import yaml

from tests.support.helm import CHART, OFFICIAL_CHART, Release
from tests.support.kubectl import Namespace
from tests.support.terminal import Terminal

PAGE = "docs/how-to/own-chart.md"


def copy_parent_chart(release: Release, folder: Path) -> None:
    """Copies examples/helm with values for one node. Its dependencies come from local folders."""
    shutil.copytree(
        release.chart, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("charts")
    )
    chart = yaml.safe_load((folder / "Chart.yaml").read_text())
    for dependency, source in zip(chart["dependencies"], (OFFICIAL_CHART, CHART), strict=True):
        dependency |= {"repository": f"file://{source}", "version": ">= 0.0.0-0"}
    (folder / "Chart.yaml").write_text(yaml.safe_dump(chart))

    values = yaml.safe_load((folder / "values.yaml").read_text())
    repository, _, tag = release.couchdb_image.rpartition(":")
    couchdb = values["couchdb"]
    for image in ("image", "initImage"):
        couchdb[image] |= {"repository": repository, "tag": tag}
    couchdb["clusterSize"] = 1
    couchdb["couchdbConfig"]["couchdb"] = {"uuid": "0123456789abcdef" * 2}
    couchdb["resources"]["requests"]["cpu"] = "20m"
    values["couchdiscover"]["image"] = release.image
    (folder / "values.yaml").write_text(yaml.safe_dump(values))


@pytest.mark.runs(PAGE, "kubectl get pvc", "helm dependency update", "helm upgrade")
def test_the_steps(namespace: Namespace, release: Release, tmp_path: Path) -> None:
    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    (terminal.folder / "charts").unlink()  # Helm puts the dependencies there
    copy_parent_chart(release, terminal.folder)

    assert "--replicas=1" in terminal.follow(PAGE, "helm dependency update")
    assert "The write test passed" in terminal.follow(PAGE, "helm upgrade")
    volumes = terminal.follow(PAGE, "kubectl get pvc")
    assert "database-storage-db-couchdb-0" in volumes
    assert '"whenScaled":"Retain"' in volumes
