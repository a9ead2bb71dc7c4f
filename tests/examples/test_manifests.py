"""Whether the manifests in ``examples/`` are valid, secure, and name the same releases."""

import functools
import importlib
import re
import shutil
import subprocess
from collections.abc import Iterator
from types import ModuleType

import pytest
import yaml

from couchdiscover import __version__
from tests.support.examples import (
    EXAMPLES,
    FOLDERS,
    STATEFULSETS,
    Document,
    Object,
    containers,
    documents,
    find,
    find_matches,
)

(OLDEST,) = re.findall(r"Kubernetes 1\.(\d+) or newer", (EXAMPLES / "README.md").read_text())
PODS = [document for document in documents() if document.pod]


@functools.cache
def validator() -> ModuleType:
    """Imports kubernetes_validate, which only the extra ``dev`` has."""
    module = importlib.import_module("kubernetes_validate")
    # Without a cache, the package reads megabytes of schemas for each object.
    for name in ("all_versions", "schema_contents"):
        setattr(module.utils, name, functools.cache(getattr(module.utils, name)))
    return module


@pytest.mark.proof
@pytest.mark.parametrize("document", documents(), ids=str)
def test_manifests_are_valid_for_all_supported_versions(document: Document) -> None:
    minors = sorted({int(version.split(".")[1]) for version in validator().utils.all_versions()})
    if "snapshot.storage" not in document.content["apiVersion"]:  # not part of Kubernetes
        for minor in minors[minors.index(int(OLDEST)) :]:
            validator().validate(document.content, f"1.{minor}", strict=True)


def test_names_are_valid() -> None:
    """Placeholders must be valid, too, because tools check them before they are replaced."""
    text = "\n".join(path.read_text() for path in EXAMPLES.rglob("*.yaml"))
    names = re.findall(r"^ +(?:name|namespace): ([^\s#]+)$", text, re.MULTILINE)
    invalid = {name for name in names if not re.fullmatch(r"[a-z0-9]([-.a-z0-9]*[a-z0-9])?", name)}
    variables = {name for name in invalid if re.fullmatch("[A-Z][A-Z_]+", name)}
    assert invalid == variables


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="needs kubectl")
@pytest.mark.parametrize("folder", sorted(set(FOLDERS) - {"helm", "ci"}))
def test_kubectl_accepts_the_kustomization(folder: str) -> None:
    subprocess.run(["kubectl", "kustomize", EXAMPLES / folder], check=True)


def violations(pod: Object) -> Iterator[str]:
    """Yields the violations of the pod security standard "restricted" (Kubernetes
    documentation)."""
    for container in containers(pod):
        context = {**pod["spec"].get("securityContext", {}), **container.get("securityContext", {})}
        required = {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "runAsNonRoot": True,
            "seccompProfile": {"type": "RuntimeDefault"},
        }
        for key, value in required.items():
            if context.get(key) != value:
                yield f"{container['name']}: {key}"


def test_pods_meet_the_restricted_standard() -> None:
    values = yaml.safe_load((EXAMPLES / "helm" / "values.yaml").read_text())
    couchdb = {"name": "helm", "securityContext": values["containerSecurityContext"]}
    helm = {"spec": {"securityContext": values["podSecurityContext"], "containers": [couchdb]}}
    pods = [helm, *(document.pod for document in PODS if document.pod)]
    assert [violation for pod in pods for violation in violations(pod)] == []


@pytest.mark.parametrize("folder", STATEFULSETS)
def test_the_network_policy_opens_the_right_ports(folder: str) -> None:
    """Nodes can reach each other's Erlang ports. couchdiscover and clients can reach only 5984."""
    policy = find(folder, "NetworkPolicy", "couchdb")["spec"]
    inside = {5984} if folder in ("initcontainer", "poststart") else set()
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
        client = {5984} if document.path.parent.name != "credentials" else set()
        assert ports == ({4369, 9100} | inside if is_node else client), str(document)


def test_each_folder_has_its_own_rbac_objects() -> None:
    """So you can delete one example and keep another. ``initcontainer`` and ``poststart`` may share
    theirs, since you can apply only one of them."""
    owners: dict[tuple[str, str], set[str]] = {}
    for document in documents():
        kind, folder = document.content["kind"], document.path.parent.name
        if kind in ("ServiceAccount", "Role", "RoleBinding"):
            folders = owners.setdefault((kind, document.content["metadata"]["name"]), set())
            folders.add("pods" if folder in ("initcontainer", "poststart") else folder)
    assert {key: folders for key, folders in owners.items() if len(folders) > 1} == {}


def test_all_examples_use_the_same_images() -> None:
    files = list(EXAMPLES.rglob("*.yaml"))
    assert find_matches(r"/couchdiscover:(\S+)", files) == {__version__}
    (couchdb,) = find_matches(r"library/couchdb:(\S+)", files)
    assert find_matches(r"/couchdb:(\S+-couchdb\S+)", files) == {f"{__version__}-couchdb{couchdb}"}


@pytest.mark.parametrize("folder", ["job", "helm", "restore"])
def test_a_job_is_repeated_only_if_that_can_help(folder: str) -> None:
    rules = find(folder, "Job")["spec"]["podFailurePolicy"]["rules"]
    assert [rule["onExitCodes"]["values"] for rule in rules if "onExitCodes" in rule] == [
        [2, 3, 5, 6]
    ]
