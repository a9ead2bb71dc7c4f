"""Guards against an alert rule that fires at the wrong time, or never.

The rules are taken from docs/how-to/helm.md and evaluated with the real ``promtool``.
"""

import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.manifests.deployments import HELM_GUIDE
from tests.support.manifests.helm import CLUSTER_CHART, render

pytestmark = pytest.mark.slow

OURS, OTHER = "default/db-couchdb", "default/other-couchdb"
"""The label ``job`` that the Prometheus operator gives the targets of a PodMonitor."""

Series = list[dict[str, str]]

UNPACK = """
mkdir -p lists/partial
apt() { apt-get -qq -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" "$@"; }
apt update
apt download promtool || apt download prometheus
dpkg-deb --extract prom*.deb .
"""
"""Unpacks promtool from the system's packages, without root. conda-forge's Prometheus lacks it."""


@pytest.fixture(scope="module")
def promtool(tmp_path_factory):
    if installed := shutil.which("promtool"):
        return installed
    if not shutil.which("apt-get"):
        pytest.skip("needs promtool in PATH, or apt-get")
    folder = tmp_path_factory.mktemp("promtool")
    subprocess.run(["bash", "-ec", UNPACK], cwd=folder, timeout=300, check=True)
    return str(folder / "usr" / "bin" / "promtool")


def pod(ordinal, connected, job=OURS):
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
def test_when_members_are_missing(promtool, tmp_path, series, alerts):
    assert_fires(promtool, tmp_path, series, "CouchDBMembersMissing", alerts)


def sidecar(restarts, reason, pod="db-couchdb-1"):
    """Returns what kube-state-metrics says about CouchDB's container."""
    labels = f'namespace="default", pod="{pod}", container="couchdb", uid="1"'
    start = "kube_pod_init_container_status"
    return [
        {"series": f"{start}_restarts_total{{{labels}}}", "values": restarts},
        {
            "series": f'{start}_last_terminated_reason{{{labels}, reason="{reason}"}}',
            "values": "1x20",
        },
    ]


def disk(available, pvc="data-db-couchdb-1"):
    """Returns what the kubelet says about a volume of 100 bytes."""
    labels = f'namespace="default", persistentvolumeclaim="{pvc}", node="worker"'
    return [
        {"series": f"kubelet_volume_stats_{name}_bytes{{{labels}}}", "values": f"{size}x20"}
        for name, size in {"available": available, "capacity": 100}.items()
    ]


@pytest.mark.parametrize(
    ("series", "name", "alerts"),
    [
        pytest.param(sidecar("0x15 1x4", "Error"), "Restarted", 1, id="a crash"),
        pytest.param(sidecar("3x20", "Error"), "Restarted", 0, id="old crashes"),
        pytest.param(sidecar("0x15 1x4", "Error", "a-couchdb-1"), "Restarted", 0, id="another's"),
        pytest.param(sidecar("0x15 1x4", "OOMKilled"), "OutOfMemory", 1, id="a kill"),
        pytest.param(sidecar("0x15 1x4", "Error"), "OutOfMemory", 0, id="no kill"),
        pytest.param(sidecar("1x20", "OOMKilled"), "OutOfMemory", 0, id="an old kill"),
        pytest.param(disk(20), "DiskFillsUp", 1, id="little room"),
        pytest.param(disk(30), "DiskFillsUp", 0, id="enough room"),
        pytest.param(disk(20, "data-a-couchdb-1"), "DiskFillsUp", 0, id="another's disk"),
    ],
)
def test_when_the_container_or_its_disk_is_in_trouble(promtool, tmp_path, series, name, alerts):
    assert_fires(promtool, tmp_path, series, f"CouchDB{name}", alerts)


def assert_fires(promtool, tmp_path, series, name, alerts):
    """Asserts how many alerts of this name are firing after 20 minutes."""
    section = HELM_GUIDE.read_text().partition("## Metrics and alerts")[2]
    (tmp_path / "values.yaml").write_text(re.findall(r"```yaml\n(.*?)```", section, re.DOTALL)[0])
    objects = render(CLUSTER_CHART, f"--values={tmp_path}/values.yaml")
    assert "PodMonitor/db-couchdb" in objects
    (tmp_path / "rules.yaml").write_text(
        yaml.safe_dump(objects["PrometheusRule/db-couchdb"]["spec"])
    )
    firing = {
        "expr": f'count(ALERTS{{alertname="{name}", alertstate="firing"}}) or vector(0)',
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
