"""Guards against an alert rule that fires at the wrong time, or never.

The rules are taken from docs/how-to/helm.md and evaluated with the real ``promtool``.
"""

import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.cases import cases
from tests.support.manifests.deployments import HELM_GUIDE, values_file, values_on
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


@pytest.fixture(scope="module")
def objects(tmp_path_factory):
    """What the chart renders from the page's values."""
    values = values_on(HELM_GUIDE, "PrometheusRule")
    return render(CLUSTER_CHART, values_file(tmp_path_factory.mktemp("values"), values))


@pytest.fixture(scope="module")
def rules(objects, tmp_path_factory):
    """A file with the page's rules, and with the general rule that most installations have."""
    general = {"name": "general", "rules": [{"alert": "TargetDown", "expr": "up == 0"}]}
    groups = [*objects["PrometheusRule/db-couchdb"]["spec"]["groups"], general]
    file = tmp_path_factory.mktemp("rules") / "rules.yaml"
    file.write_text(yaml.safe_dump({"groups": groups}))
    return file


def scrape(objects, states):
    """Returns the series that the PodMonitor collects from pods that are "open", "closed" or
    "dead". A closed node is connected to its peers, but is not Ready, and has no metrics."""
    (endpoint,) = objects["PodMonitor/db-couchdb"]["spec"]["podMetricsEndpoints"]
    filters = [rule for rule in endpoint.get("relabelings", ()) if rule["action"] == "keep"]
    connected = len(states) - states.count("dead")
    series = []
    for ordinal, state in enumerate(states):
        is_open = state == "open"
        labels = {"__meta_kubernetes_pod_ready": str(is_open).lower()}
        if all(re.fullmatch(rule["regex"], labels[rule["sourceLabels"][0]]) for rule in filters):
            up = f'up{{job="{OURS}", pod="db-couchdb-{ordinal}"}}'
            series.append({"series": up, "values": f"{is_open:d}x20"})
            series += pod(ordinal, f"{connected}x20") if is_open else []
    return series


def assert_firing(promtool, rules, series, pattern, alerts):
    """Asserts how many alerts whose names match the pattern are firing after 20 minutes."""
    firing = {
        "expr": f'count(ALERTS{{alertname=~"{pattern}", alertstate="firing"}}) or vector(0)',
        "eval_time": "20m",
        "exp_samples": [{"labels": "{}", "value": alerts}],
    }
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    file = rules.with_name("test.yaml")
    file.write_text(yaml.safe_dump({"rule_files": [rules.name], "tests": [case]}))
    command = [promtool, "test", "rules", file]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@cases(
    ("a refill", ["open", "closed", "open"], ".+", 0),
    ("two refills", ["open", "closed", "closed"], ".+", 0),
    ("a dead node", ["open", "dead", "open"], "CouchDBMembersMissing", 2),
    ("a dead node during a refill", ["open", "dead", "closed"], "CouchDBMembersMissing", 1),
    ("all are closed, so none is missing", ["closed"] * 3, "CouchDBMembersMissing|TargetDown", 0),
    ("the survivors are closed", ["closed", "dead", "closed"], "CouchDBNoNodeServes", 1),
    ("all are dead", ["dead"] * 3, "CouchDBNoNodeServes", 1),
)
def test_only_a_dead_node_is_reported_as_down(promtool, objects, rules, states, pattern, alerts):
    assert_firing(promtool, rules, scrape(objects, states), pattern, alerts)


@cases(
    ("healthy", pod(0, "3x20") + pod(1, "3x20") + pod(2, "3x20"), "MembersMissing", 0),
    ("a node is cut off", pod(0, "2x20") + pod(1, "2x20") + pod(2, "1x20"), "MembersMissing", 3),
    ("a pod is missing", pod(0, "2x20") + pod(1, "2x20"), "MembersMissing", 2),
    ("a rollout", pod(0, "3x15 2 2 3 2 2"), "MembersMissing", 0),
    ("only another release has pods", pod(0, "3x20", OTHER), "NoNodeServes", 1),
    ("another release is broken", pod(0, "3x20") + pod(0, "1x20", OTHER), "MembersMissing", 0),
    ("a crash", sidecar("0x15 1x4", "Error"), "Restarted", 1),
    ("old crashes", sidecar("3x20", "Error"), "Restarted", 0),
    ("another's", sidecar("0x15 1x4", "Error", "a-couchdb-1"), "Restarted", 0),
    ("a kill", sidecar("0x15 1x4", "OOMKilled"), "OutOfMemory", 1),
    ("no kill", sidecar("0x15 1x4", "Error"), "OutOfMemory", 0),
    ("an old kill", sidecar("1x20", "OOMKilled"), "OutOfMemory", 0),
    ("little room", disk(20), "DiskFillsUp", 1),
    ("enough room", disk(30), "DiskFillsUp", 0),
    ("another's disk", disk(20, "data-a-couchdb-1"), "DiskFillsUp", 0),
)
def test_an_alert_fires_only_for_our_trouble(promtool, rules, series, name, alerts):
    assert_firing(promtool, rules, series, f"CouchDB{name}", alerts)
