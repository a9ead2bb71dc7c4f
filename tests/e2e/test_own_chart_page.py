"""Guards against commands of docs/how-to/existing-cluster.md that fail in a real parent chart."""

import shutil

import pytest
import yaml

from tests.support.manifests.deployments import values_file
from tests.support.manifests.helm import CHART, OFFICIAL_CHART
from tests.support.pages.terminal import Terminal

PAGE = "docs/how-to/existing-cluster.md"
INSTALL = "helm upgrade --install"
SCALE = "helm upgrade db"
FIRST, SECOND = "db-couchdb-0", "db-couchdb-1"


def copy_parent_chart(release, folder):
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


def install_the_official_chart_alone(release, parent):
    """Installs it with the parent chart's values for it, but with its own generated Secret."""
    values = yaml.safe_load((parent / "values.yaml").read_text())["couchdb"]
    options = values_file(parent.parent, values | {"createAdminSecret": True})
    ended = release.helm("install", "db", str(OFFICIAL_CHART), "--wait", options)
    assert ended.returncode == 0, ended.stdout


@pytest.mark.timeout(1800)
@pytest.mark.runs(PAGE, "kubectl get pvc", "helm dependency update", INSTALL, SCALE)
def test_a_running_release_gets_a_parent_chart_and_grows(namespace, release, tmp_path):
    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    (terminal.folder / "charts").unlink()  # Helm puts the dependencies there
    copy_parent_chart(release, terminal.folder)
    install_the_official_chart_alone(release, terminal.folder)
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/first", "PUT", {"items": 7})["ok"]
    secret = namespace.get("secret", "db-couchdb")["data"]

    names = {"couchdb/couchdb": str(OFFICIAL_CHART), " --version YOURS": ""}
    terminal.follow(PAGE, "kubectl annotate", names)
    saved = yaml.safe_load(release.helm("get", "values", "db", "--output=yaml").stdout)
    (terminal.folder / "my-values.yaml").write_text(yaml.safe_dump({"couchdb": saved}))
    volumes = terminal.follow(PAGE, "kubectl get pvc")
    assert "database-storage-db-couchdb-0" in volumes
    assert '"whenScaled":"Retain"' in volumes
    assert "--replicas=1" in terminal.follow(PAGE, "helm dependency update")
    assert "The write test passed" in terminal.follow(PAGE, INSTALL)
    assert namespace.get("secret", "db-couchdb")["data"] == secret

    terminal.follow(PAGE, SCALE, {"=4": "=2"})
    assert [namespace.count_own_documents(pod, "orders") for pod in (FIRST, SECOND)] == [1, 1]
    uids = namespace.uids(FIRST, SECOND)
    assert "[cluster] n" in terminal.fail(PAGE, SCALE, {"=4": "=1"})  # the drain hook refuses
    assert namespace.uids(FIRST, SECOND) == uids
    assert namespace.ask(SECOND, "/orders/first")["items"] == 7
