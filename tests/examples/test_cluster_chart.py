"""Renders ``charts/couchdb-cluster``. ``tests/e2e`` installs it."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from couchdiscover_sandbox.image import parse_ini
from tests.support.examples import ROOT, container, find
from tests.support.helm import CLUSTER_CHART, helm, render
from tests.support.jobs import play, pod_of
from tests.support.nodes import Make, ask
from tests.support.scaling import put_claim
from tests.support.validation import validate, violations

pytestmark = pytest.mark.proof  # they download Helm

STATEFULSET, BEFORE = "StatefulSet/db-couchdb", "Job/db-couchdiscover-before"

EVERYTHING = [
    "existingSecret=from-vault,databases={orders},imagePullSecrets[0].name=registry",
    "storage.className=fast,storage.size=1Ti,priorityClassName=high",
    "env[0].name=TZ,env[0].value=UTC,env[1].name=ERL_FLAGS,env[1].value=+S 2",
    "labels.team=data,annotations.note=a,podLabels.team=data,podAnnotations.note=a",
    "nodeSelector.disk=ssd,tolerations[0].operator=Exists,config.log.level=warning",
    "networkPolicy.clients[0].namespaceSelector.matchLabels.team=shop",
    "couchdiscover.cronJob.enabled=true,couchdiscover.env[0].name=A,couchdiscover.env[0].value=b",
]


def template(*values: str) -> Any:
    return pod_of(render(CLUSTER_CHART, *values)[STATEFULSET])


@pytest.mark.parametrize("values", [[], EVERYTHING], ids=["defaults", "everything"])
def test_objects_are_valid_restricted_and_always_the_same(values: list[str]) -> None:
    objects = render(CLUSTER_CHART, *values)
    assert objects == render(CLUSTER_CHART, *values)
    assert not [name for name in objects if name.startswith("Secret/")]
    for obj in objects.values():
        validate(obj)
        assert not (pod := pod_of(obj)) or [*violations(pod)] == []


def test_no_template_reads_the_cluster_or_is_random() -> None:
    for path in (*ROOT.glob("charts/*/templates/*"), *ROOT.glob("examples/helm/templates/*")):
        assert not re.search(r"\{\{[^}]*\b(lookup|rand[A-Z]\w*|uuidv4|now)\b", path.read_text())


def test_only_a_new_config_restarts_the_pods() -> None:
    harmless = (
        "replicas=5,databases={orders},couchdiscover.timeout=1h,couchdiscover.rebalance=false"
    )
    assert template() == template(harmless) != template("config.log.level=warning")


def test_argo_cd_notices_values_that_only_hooks_use() -> None:
    name = "ConfigMap/db-couchdb"
    assert render(CLUSTER_CHART)[name] != render(CLUSTER_CHART, "databases={orders}")[name]


def test_nothing_deletes_a_claim() -> None:
    """Claims get the labels of the selector, and Argo CD can track objects by the instance."""
    spec = render(CLUSTER_CHART)[STATEFULSET]["spec"]
    assert set(spec["persistentVolumeClaimRetentionPolicy"].values()) == {"Retain"}
    assert "app.kubernetes.io/instance" not in spec["selector"]["matchLabels"]


def test_the_config(tmp_path: Path) -> None:
    """Helm reads numbers in a file as floats, and would print 5e+07."""
    config: dict[str, object] = {
        "couchdb": {"max_document_size": 50_000_000},
        "chttpd": {"require_valid_user": True},
    }
    config |= {"log": {"level": None}}  # how --reuse-values removes a setting
    (tmp_path / "values.json").write_text(json.dumps({"config": config}))
    only = "--show-only=templates/configmap.yaml"
    text = helm("template", "db", str(CLUSTER_CHART), f"--values={tmp_path}/values.json", only)
    assert parse_ini(yaml.safe_load(text.stdout)["data"]["chart.ini"]) == {
        "chttpd": {"require_valid_user": "true", "require_valid_user_except_for_up": "true"},
        "couchdb": {"max_document_size": "50000000"},
        "log": {},
    }


def test_an_existing_secret() -> None:
    objects = render(CLUSTER_CHART, "existingSecret=from-vault")
    assert set(re.findall(r'"secretKeyRef": {"name": "([^"]*)"', json.dumps(objects))) == {
        "from-vault"
    }
    assert "secrets" not in json.dumps(objects["Role/db-couchdiscover-secrets"]["rules"])
    assert "from-vault" in json.dumps(objects["Role/db-couchdiscover"])


@pytest.mark.parametrize(
    ("image", "version"),
    [("couchdb:3.3.3", "3.3.3"), ("a:5000/couchdb:3.4@sha256:0f", "3.4"), ("a:5000/db", "latest")],
)
def test_the_first_hook_learns_the_release_of_couchdb(image: str, version: str) -> None:
    pod = pod_of(render(CLUSTER_CHART, f"image={image}")[BEFORE])
    assert f"--couchdb-version={version}" in container(pod, "couchdiscover")["args"]


@pytest.mark.parametrize(
    ("value", "word"),
    [
        ("clusterSize=5", "clusterSize"),
        ("replicas=0", "replicas"),
        ("storage.class=fast", "class"),
        ("config.level=debug", "level"),
        ("couchdiscover.rebalanse=true", "rebalanse"),
        ("couchdiscover.secret=other", "secret"),
        ("couchdiscover.includedByParent=false", "includedByParent"),
        ("config.chttpd.port=80", "use port 5984"),
        ("env[0].name=COUCHDB_PASSWORD,env[0].value=a", "use existingSecret"),
    ],
)
def test_invalid_values(value: str, word: str) -> None:
    ended = helm("template", "db", str(CLUSTER_CHART), f"--set={value}")
    assert (ended.returncode, word in ended.stdout.rpartition("Error")[2]) == (1, True)


def test_the_schema_has_all_values() -> None:
    schema = json.loads((CLUSTER_CHART / "values.schema.json").read_text())
    values = yaml.safe_load((CLUSTER_CHART / "values.yaml").read_text())
    assert schema["properties"].keys() - {"global", "enabled"} == values.keys()
    assert helm("lint", "--strict", str(CLUSTER_CHART)).returncode == 0
    example = container(find("initcontainer", "StatefulSet")["spec"]["template"], "couchdb")
    assert values["image"] == example["image"]


def test_the_longest_name_of_a_release() -> None:
    ended = helm("template", "a" * 44, str(CLUSTER_CHART))
    objects = [obj for obj in yaml.safe_load_all(ended.stdout) if obj]
    assert max(len(obj["metadata"]["name"]) for obj in objects) <= 63
    assert "at most 44 characters" in helm("template", "a" * 45, str(CLUSTER_CHART)).stdout


def test_the_hooks_in_the_sandbox(make_sandbox: Make) -> None:
    objects = render(CLUSTER_CHART, "existingSecret=db-couchdb-admin", "databases={orders,a/b}")
    sandbox = make_sandbox(4, statefulset="db-couchdb", service="db-couchdb-nodes")
    for name in ("Job/db-couchdiscover-after", "Pod/db-couchdiscover-test", BEFORE):
        assert play(sandbox, objects, name).code == 0
    assert {"orders", "a/b"} < {*ask(sandbox, "db-couchdb-0", "/_all_dbs")}

    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    sandbox.api.remove("StatefulSet", "default", "db-couchdb")
    assert "Use 4 replicas first, or delete the claims" in play(sandbox, objects, BEFORE).last_line


def test_the_examples_for_gitops() -> None:
    text = (ROOT / "docs" / "gitops.md").read_text()
    blocks = re.findall(r"```yaml\n(apiVersion.*?)```", text, re.DOTALL)
    application, _, release = (obj["spec"] for block in blocks for obj in yaml.safe_load_all(block))
    source = application["source"]
    assert ROOT / source["path"] == ROOT / release["chart"]["spec"]["chart"] == CLUSTER_CHART
    for values in (source["helm"]["valuesObject"], release["values"]):
        options = [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]
        assert "kind: CronJob" in helm("template", "db", str(CLUSTER_CHART), *options).stdout
