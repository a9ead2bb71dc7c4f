"""Guards against an alert rule that fires at the wrong time, or never.

The rule is taken from docs/how-to/helm.md and evaluated with the real ``promtool``.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.manifests.deployments import HELM_GUIDE
from tests.support.manifests.helm import CLUSTER_CHART, render

pytestmark = pytest.mark.slow

OURS, OTHER = "default/db-couchdb", "default/other-couchdb"
"""The label ``job`` that the Prometheus operator gives the targets of a PodMonitor."""

UNPACK = """
mkdir -p lists/partial
apt() { apt-get -qq -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" "$@"; }
apt update
apt download promtool || apt download prometheus
dpkg-deb --extract prom*.deb .
"""
"""Unpacks promtool from the system's packages, without root. conda-forge's Prometheus lacks it."""


@pytest.fixture(scope="module")
def promtool(tmp_path_factory: pytest.TempPathFactory) -> str:
    if installed := shutil.which("promtool"):
        return installed
    if not shutil.which("apt-get"):
        pytest.skip("needs promtool in PATH, or apt-get")
    folder = tmp_path_factory.mktemp("promtool")
    subprocess.run(["bash", "-ec", UNPACK], cwd=folder, timeout=300, check=True)
    return str(folder / "usr" / "bin" / "promtool")


def pod(ordinal: int, connected: str, job: str = OURS) -> list[dict[str, str]]:
    """Returns the series of one of three members. ``connected`` is in promtool's notation, with a
    value for each minute: ``3x9`` is ten times 3."""
    labels = f'job="{job}", pod="db-couchdb-{ordinal}"'
    return [
        {"series": f'couchdb_membership{{{labels}, nodes="{nodes}"}}', "values": values}
        for nodes, values in {"all_nodes": connected, "cluster_nodes": "3x20"}.items()
    ]


@pytest.mark.parametrize(
    ("series", "alerts"),
    [
        pytest.param(pod(0, "3x20") + pod(1, "3x20") + pod(2, "3x20"), 0, id="healthy"),
        pytest.param(pod(0, "2x20") + pod(1, "2x20") + pod(2, "1x20"), 3, id="a node is cut off"),
        pytest.param(pod(0, "2x20") + pod(1, "2x20"), 2, id="a pod is missing"),
        pytest.param(pod(0, "3x15 2 2 3 2 2"), 0, id="a rollout"),
        pytest.param(pod(0, "3x20", OTHER), 1, id="only another release has pods"),
        pytest.param(pod(0, "3x20") + pod(0, "1x20", OTHER), 0, id="another release is broken"),
    ],
)
def test_when_it_fires(
    promtool: str, tmp_path: Path, series: list[dict[str, str]], alerts: int
) -> None:
    section = HELM_GUIDE.read_text().partition("## Metrics")[2]
    (tmp_path / "values.yaml").write_text(re.findall(r"```yaml\n(.*?)```", section, re.DOTALL)[0])
    objects = render(CLUSTER_CHART, f"--values={tmp_path}/values.yaml")
    assert "PodMonitor/db-couchdb" in objects
    (tmp_path / "rules.yaml").write_text(
        yaml.safe_dump(objects["PrometheusRule/db-couchdb"]["spec"])
    )
    firing = {
        "expr": 'count(ALERTS{alertstate="firing"}) or vector(0)',
        "eval_time": "20m",
        "exp_samples": [{"labels": "{}", "value": alerts}],
    }
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    (tmp_path / "test.yaml").write_text(
        yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [case]})
    )
    command = [promtool, "test", "rules", f"{tmp_path}/test.yaml"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
