"""Guards against mistakes in the chart and in ``examples/helm`` that ``helm lint`` misses.

The tests render both, and check the objects, the hooks' events and the rejection of invalid values.
"""

import re
import shutil
import textwrap
from pathlib import Path

import pytest
import yaml

from couchdiscover import __version__
from tests.support.manifests.examples import ROOT, container
from tests.support.manifests.helm import CHART, UUID, assert_failed, example_chart, helm, render
from tests.support.manifests.jobs import play, play_module, pod_of
from tests.support.manifests.validation import validate, violations
from tests.support.setups.nodes import assert_ready

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # they download Helm

BEFORE, AFTER = "db-couchdiscover-before", "db-couchdiscover-after"
SECRETS = "db-couchdiscover-secrets"

KEEP = "before-hook-creation"

AFFINITY = "affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0]"
EVERYTHING = [
    "cronJob.enabled=true",
    "imagePullSecrets[0].name=registry",
    "otherSecrets={cookie}",
    "configMaps={settings}",
    "env[0].name=COUCHDISCOVER_ENSURE_DB,env[0].value=orders",
    "podLabels.team=data,podAnnotations.note=a,nodeSelector.disk=ssd,tolerations[0].operator=Exists",
    f"{AFFINITY}.weight=1,{AFFINITY}.preference.matchExpressions[0].key=a",
    f"{AFFINITY}.preference.matchExpressions[0].operator=Exists",
]


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    return example_chart(tmp_path_factory.mktemp("helm"))


@pytest.mark.parametrize("values", [[], EVERYTHING], ids=["defaults", "everything"])
def test_all_objects_are_valid_and_restricted(example, values):
    prefixed = [f"couchdiscover.{part}" for value in values for part in value.split(",")]
    objects = render(example, UUID, *prefixed)
    assert objects["CronJob/db-couchdiscover"]["spec"]["suspend"] is not bool(values)
    for obj in objects.values():
        validate(obj)
        assert not (pod := pod_of(obj)) or [*violations(pod)] == []


def test_when_the_hooks_run(example):
    """Helm drops a Job with an unknown event, and reuses the result of a Job that it keeps."""
    objects = render(example, UUID)
    hooks = {
        name: annotations
        for name, obj in objects.items()
        if "helm.sh/hook" in (annotations := obj["metadata"].get("annotations", {}))
    }
    first = "pre-install,pre-upgrade,pre-rollback"
    kinds = ("ServiceAccount", "Role", "RoleBinding", "Job")
    assert {name: annotations["helm.sh/hook"] for name, annotations in hooks.items()} == {
        **{f"{kind}/{name}": first for kind in kinds for name in (SECRETS, BEFORE)},
        f"Job/{AFTER}": "post-install,post-upgrade,post-rollback",
        "Pod/db-couchdiscover-test": "test",
    }
    policies = {name: hook["helm.sh/hook-delete-policy"] for name, hook in hooks.items()}
    assert {name: policy for name, policy in policies.items() if policy != KEEP} == {
        f"{kind}/{SECRETS}": f"{KEEP},hook-succeeded" for kind in kinds[:3]
    }


def test_the_jobs_in_the_sandbox(example, make_sandbox):
    values = [UUID, "couchdiscover.cronJob.enabled=true"]
    values += [
        f"{key}=db-couchdb-admin" for key in ("couchdiscover.secret", "couchdb.extraSecretName")
    ]
    objects, sandbox = render(example, *values), make_sandbox(4, statefulset="db-couchdb")
    assert play(sandbox, objects, "CronJob/db-couchdiscover").reason == "volumes_empty"
    assert play(sandbox, objects, f"Job/{AFTER}").code == 0
    drained = play(sandbox, objects, f"Job/{BEFORE}")
    assert drained.last_line.startswith("It is safe to remove these pods: db-couchdb-3.")
    sandbox.scale(3)
    assert play(sandbox, objects, f"Job/{AFTER}").code == 0
    assert_ready(sandbox)


def test_the_first_hook_notices_another_name(example, make_sandbox):
    objects, sandbox = render(example, UUID), make_sandbox(4, statefulset="shop-couchdb")
    for release, code in (("db", 2), ("other", 0)):
        sandbox.edit_statefulset("metadata", labels={"release": release})
        assert play(sandbox, objects, f"Job/{BEFORE}").code == code


def test_the_ways_past_a_refusal_are_values(example):
    values = ["reuseClaims=true", "removeUnread={db-couchdb-3,db-couchdb-4}", "keepDrains=true"]
    objects = render(example, UUID, *(f"couchdiscover.{value}" for value in values))
    options = {"--reuse-claims", "--keep-drains", "--remove-unread=db-couchdb-4"}
    assert options < {*pod_of(objects[f"Job/{BEFORE}"])["spec"]["containers"][0]["args"]}


def test_the_example_renders_nothing_random_and_deletes_no_volume(example, make_sandbox):
    """Argo CD renders it at each sync. A hook creates the keys that CouchDB's container reads."""
    objects, sandbox = render(example, UUID), make_sandbox(0)
    assert objects == render(example, UUID)
    assert not [name for name in objects if name.startswith("Secret/")]
    retention = objects["StatefulSet/db-couchdb"]["spec"]["persistentVolumeClaimRetentionPolicy"]
    assert set(retention.values()) == {"Retain"}
    assert play_module(sandbox, objects, f"Job/{SECRETS}")[0] == 0
    variables = container(pod_of(objects["StatefulSet/db-couchdb"]), "couchdb")["env"]
    keys = {
        entry["valueFrom"]["secretKeyRef"]["key"] for entry in variables if "valueFrom" in entry
    }
    assert keys == sandbox.api.get("Secret", "default", "db-couchdb")["data"].keys()


@pytest.mark.parametrize(
    ("value", "advice"),
    [
        ("couchdb.fullnameOverride=shop", "couchdiscover.statefulset=shop-couchdb"),
        ("couchdb.extraSecretName=from-vault", "couchdiscover.secret=from-vault"),
        ("couchdb.createAdminSecret=true", "couchdb.createAdminSecret=false"),
        ("couchdb.livenessProbe.enabled=true", "couchdb.livenessProbe.enabled=false"),
        ("couchdb.serviceAccount.enabled=false", "couchdb.serviceAccount.enabled=true"),
    ],
)
def test_the_example_names_the_value_to_set(example, value, advice):
    refused = helm("template", "db", str(example), f"--set={UUID}", f"--set={value}")
    assert refused.returncode == 1
    assert f"Set {advice}" in refused.stdout
    objects = render(example, UUID, value, advice)
    assert (f"Job/{SECRETS}" in objects) == ("from-vault" not in value)


@pytest.mark.parametrize(
    ("value", "refusal"),
    [
        ("couchdb.sidecars[0].name=mine", "No node would leave maintenance mode"),
        ("couchdiscover.image=mine:1", "Name your image in this chart's own values.yaml"),
    ],
)
def test_the_example_refuses_pods_that_nothing_would_open(example, value, refusal):
    assert_failed(helm("template", "db", str(example), f"--set={UUID}", f"--set={value}"), refusal)


def test_the_example_refuses_the_values_of_the_official_chart(example):
    refused = helm("template", "db", str(example), f"--set={UUID}", "--set=clusterSize=5")
    assert "ignored: clusterSize. Move the values of the official chart under" in refused.stdout
    objects = render(example, UUID, "couchdb.clusterSize=5")
    assert objects["StatefulSet/db-couchdb"]["spec"]["replicas"] == 5


def test_an_upgrade_may_form_the_cluster():
    """After a failed installation, the next try is an upgrade."""
    text = helm("template", "db", str(CHART), "--is-upgrade").stdout
    hooks = [part for part in text.split("\n---\n") if "--phase=after" in part]
    assert ["--cluster-state" in hook for hook in hooks] == [False]


@pytest.mark.parametrize("value", ["rebalanse=true", "clusterState=new", "statefulset=A_b"])
def test_invalid_values(value):
    ended = helm("template", "db", str(CHART), f"--set={value}")
    assert ended.returncode == 1
    assert value.partition("=")[0] in ended.stdout


def test_the_example_refuses_a_key_that_helm_reads_as_false(example, tmp_path):
    values = tmp_path / "values.yaml"
    values.write_text("couchdb: {couchdbConfig: {cluster: {n: 2}}}")
    ended = helm("template", "db", str(example), f"--set={UUID}", f"--values={values}")
    assert_failed(ended, "cluster.false would be ignored.*Put the key in quotes")

    values.write_text('couchdb: {couchdbConfig: {cluster: {"n": 2}}}')
    assert render(example, UUID, f"--values={values}")


@pytest.mark.parametrize("tag", ["3", "3.3"])
def test_a_tag_that_helm_reads_as_a_number(example, tmp_path, tag):
    (tmp_path / "values.yaml").write_text(f"couchdb:\n  image:\n    tag: {tag}\n")
    pod = pod_of(render(example, UUID, f"--values={tmp_path}/values.yaml")[f"Job/{BEFORE}"])
    assert f"--couchdb-version={tag}" in container(pod, "couchdiscover")["args"]


def test_the_longest_name_of_a_release():
    ended = helm("template", "a" * 53, str(CHART), "--set=cronJob.enabled=true")
    names = {obj["kind"]: obj["metadata"]["name"] for obj in yaml.safe_load_all(ended.stdout)}
    assert len(names["CronJob"]) <= 52
    assert len(names["Job"]) <= 63


def test_the_example_renders_while_the_subchart_is_switched_off(example):
    objects = render(example, UUID, "couchdiscover.enabled=false")
    assert "StatefulSet/db-couchdb" in objects
    assert not [name for name in objects if "couchdiscover" in name]


@pytest.mark.parametrize("is_enabled", [True, False], ids=["switched on", "switched off"])
def test_the_includes_of_the_guide(tmp_path, is_enabled):
    guide = (ROOT / "docs" / "how-to" / "existing-cluster.md").read_text()
    blocks = re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL)
    (before,) = (block for block in blocks if "couchdiscover.before" in block)
    (notes,) = re.findall(r"`({{ with .*)` to the file\s+`templates/NOTES.txt`", guide)
    dependency = {"name": CHART.name, "version": __version__, "condition": "couchdiscover.enabled"}
    parent = {"apiVersion": "v2", "name": "a", "version": "1.0.0", "dependencies": [dependency]}
    shutil.copytree(CHART, tmp_path / "charts" / CHART.name)
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    (tmp_path / "templates").mkdir()
    (tmp_path / "templates" / "before.yaml").write_text(textwrap.dedent(before))
    (tmp_path / "templates" / "NOTES.txt").write_text(notes)
    objects = render(tmp_path, f"couchdiscover.enabled={is_enabled},replicas=3,image.tag=3.5.2")
    assert (f"Job/{BEFORE}" in objects) is is_enabled


def test_the_includes_accept_a_missing_subchart(tmp_path):
    """Another dependency can have loaded the templates, although the parent's own is off."""
    chart = Path(shutil.copytree(CHART, tmp_path / "chart"))
    missing = ".Subcharts.couchdiscover"
    (chart / "templates" / "parent.yaml").write_text(
        f'{{{{ include "couchdiscover.before" (dict "chart" {missing} "replicas" 3) }}}}'
        f'{{{{ include "couchdiscover.notes" {missing} }}}}'
    )
    assert f"Job/{BEFORE}" not in render(chart)
