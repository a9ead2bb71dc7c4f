"""Guards against manifests in ``examples/`` that are invalid, insecure or inconsistent.

They must be valid for all supported Kubernetes versions, meet the restricted Pod Security Standard,
and refer to the same releases.
"""

import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.manifests.examples import (
    EXAMPLES,
    FOLDERS,
    OUR_IMAGE,
    STATEFULSETS,
    container,
    documents,
    find,
)
from tests.support.manifests.validation import validate, violations
from tools.pages import example_script

PODS = [document for document in documents() if document.pod]


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("document", documents(), ids=str)
def test_manifests_are_valid_for_all_supported_versions(document):
    if "snapshot.storage" not in document.content["apiVersion"]:  # not part of Kubernetes
        validate(document.content)


def test_names_are_valid():
    """Placeholders must be valid, too, because tools check them before they are replaced."""
    text = "\n".join(
        path.read_text()
        for path in EXAMPLES.rglob("*.yaml")
        if "helm" not in path.relative_to(EXAMPLES).parts
    )
    names = re.findall(r"^ +(?:name|namespace): ([^\s#]+)$", text, re.MULTILINE)
    invalid = {name for name in names if not re.fullmatch(r"[a-z0-9]([-.a-z0-9]*[a-z0-9])?", name)}
    variables = {name for name in invalid if re.fullmatch("[A-Z][A-Z_]+", name)}
    assert invalid == variables


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="needs kubectl")
@pytest.mark.parametrize("folder", FOLDERS)
def test_kubectl_accepts_the_kustomization(folder):
    text = subprocess.check_output(["kubectl", "kustomize", EXAMPLES / folder])
    if folder in STATEFULSETS:
        assert find(folder, "StatefulSet") in yaml.safe_load_all(text)


@pytest.mark.parametrize("folder", STATEFULSETS)
def test_each_pod_starts_closed_with_the_charts_guards_and_is_reopened(folder):
    assert example_script.MANIFEST.read_text() == example_script.render(), "Run `nox -s pages`."
    pod = find(folder, "StatefulSet")["spec"]["template"]
    assert "maintenance = start" in pod["spec"]["initContainers"][0]["command"][-1]
    assert container(pod, "reopen")["command"][-1] == "couchdiscover.reopen"
    assert "--no-wait-for-copies" not in str(pod)


def test_pods_meet_the_restricted_standard():
    pods = [document.pod for document in PODS if document.pod]
    assert [violation for pod in pods for violation in violations(pod)] == []


@pytest.mark.parametrize("folder", STATEFULSETS)
def test_the_network_policy_opens_the_right_ports(folder):
    """Only nodes can reach the Erlang ports. couchdiscover and clients can reach 5984."""
    policy = find(folder, "NetworkPolicy", "couchdb")["spec"]
    for document in PODS:
        assert document.pod
        labels = document.pod.get("metadata", {}).get("labels", {})
        ports = {
            port["port"]
            for rule in policy["ingress"]
            for port in rule["ports"]
            if any(
                source["podSelector"]["matchLabels"].items() <= labels.items()
                for source in rule["from"]
            )
        }
        is_node = policy["podSelector"]["matchLabels"].items() <= labels.items()
        client = set() if document.path.parent.name in ("compose", "credentials") else {5984}
        assert ports == ({4369, 9100, 5984} if is_node else client), str(document)


def test_each_folder_has_its_own_rbac_objects():
    """So you can delete one example and keep another."""
    owners: dict[tuple[str, str], set[str]] = {}
    for document in documents():
        kind, folder = document.content["kind"], document.path.parent.name
        if kind in ("ServiceAccount", "Role", "RoleBinding"):
            folders = owners.setdefault((kind, document.content["metadata"]["name"]), set())
            folders.add(folder)
    assert {key: folders for key, folders in owners.items() if len(folders) > 1} == {}


def test_only_the_restore_has_sort_options():
    """`kubectl apply` prints a warning for them. A restore must isolate the clone first."""
    texts = {folder: (EXAMPLES / folder / "kustomization.yaml").read_text() for folder in FOLDERS}
    assert [folder for folder, text in texts.items() if "sortOptions" in text] == ["restore"]


def test_the_image_is_set_in_one_place():
    """Each kustomization whose own files name our image includes the folder ``image``."""
    folders = {document.path.parent for document in PODS if document.path.name != "patch.yaml"}
    for folder in folders - {EXAMPLES / "compose"}:
        content = yaml.safe_load((folder / "kustomization.yaml").read_text())
        components = [(folder / name).resolve() for name in content.get("components", ())]
        files = [
            path for path in folder.glob("*.yaml") if f"image: {OUR_IMAGE}" in path.read_text()
        ]
        assert components == ([EXAMPLES / "image"] if files else []), folder


@pytest.mark.parametrize("folder", STATEFULSETS)
def test_erlangs_memory_does_not_depend_on_the_container_runtime(folder):
    couchdb = container(find(folder, "StatefulSet")["spec"]["template"], "couchdb")
    (flags,) = (each["value"] for each in couchdb["env"] if each["name"] == "ERL_FLAGS")
    assert "+Q 65536" in flags


@pytest.mark.parametrize("folder", ["job", "restore"])
def test_a_job_is_repeated_only_if_that_can_help(folder):
    rules = find(folder, "Job")["spec"]["podFailurePolicy"]["rules"]
    assert [rule["onExitCodes"]["values"] for rule in rules if "onExitCodes" in rule] == [
        [2, 3, 5, 6]
    ]
