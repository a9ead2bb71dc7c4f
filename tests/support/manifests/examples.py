"""Reads the objects, pods and containers in ``examples/``."""

import copy
import functools
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"
FOLDERS = sorted(
    str(path.parent.relative_to(EXAMPLES)) for path in EXAMPLES.rglob("kustomization.yaml")
)
"""The folders for kustomize. ``helm`` is not among them: it is a chart, see ``test_chart.py``."""
STATEFULSETS = ["job", "initcontainer", "poststart", "restore"]
"""The folders that contain a CouchDB StatefulSet."""
PATCHES = {path.relative_to(EXAMPLES).parts[0]: path for path in EXAMPLES.rglob("patch.yaml")}

OUR_IMAGE: str = yaml.safe_load((EXAMPLES / "image" / "kustomization.yaml").read_text())["images"][
    0
]["name"]
"""The name of couchdiscover's image, without a tag. It depends on the repository's owner."""

FOR_HELM = {"helm", "values"}
NO_MANIFESTS = {"kustomization.yaml", "workflow.yaml", "patch.yaml"}

YAML = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The C loader if it is available, because every test process parses the examples."""

Object = Mapping[str, Any]


@dataclass(frozen=True)
class Document:
    """A Kubernetes object in an example."""

    path: Path
    content: Object = field(repr=False)

    def __str__(self) -> str:
        name = self.content["metadata"]["name"]
        return f"{self.path.relative_to(EXAMPLES)}:{self.content['kind']}/{name}"

    @property
    def pod(self) -> Object | None:
        """The pod template, None if the object has none."""
        spec = self.content.get("spec", {})
        spec = spec.get("jobTemplate", {}).get("spec", spec)
        template: Object | None = spec.get("template")
        return template


def documents(folder: str = "") -> list[Document]:
    """Returns all objects in a folder, by default in all folders.

    A folder with a cluster also has the shared objects, with its patch applied.
    """
    if not folder:
        patched = (each for name in PATCHES for each in documents(name))
        return [*_read(""), *(each for each in patched if each.path.name == "patch.yaml")]
    shared = _read("statefulset") if folder in STATEFULSETS else []
    if folder == "restore":
        shared = [each for each in shared if each.content["kind"] != "NetworkPolicy"]
    if patch := PATCHES.get(folder):
        (operations,) = _parse(patch)
        shared = [
            Document(patch, _patched(each.content, operations))
            if each.content["kind"] == "StatefulSet"
            else each
            for each in shared
        ]
    return [*_read(folder), *shared]


def _read(folder: str) -> list[Document]:
    return [
        Document(path, content)
        for path in sorted((EXAMPLES / folder).rglob("*.yaml"))
        if path.name not in NO_MANIFESTS and path.relative_to(EXAMPLES).parts[0] not in FOR_HELM
        for content in copy.deepcopy(_parse(path))
    ]


def _patched(content: Object, operations: Any) -> Object:
    """Applies a JSON patch, so that the usual tests need no kustomize. One test compares both."""

    def locate(pointer: str) -> tuple[Any, Any]:
        parent: Any = content
        *steps, last = (int(step) if step.isdigit() else step for step in pointer.split("/")[1:])
        for step in steps:
            parent = parent[step]
        return parent, last

    for operation in copy.deepcopy(operations):
        if "from" in operation:
            parent, key = locate(operation["from"])
            is_moved = operation["op"] == "move"
            operation["value"] = parent.pop(key) if is_moved else copy.deepcopy(parent[key])
        parent, key = locate(operation["path"])
        if operation["op"] == "remove":
            del parent[key]
        elif key == "-":
            parent.append(operation["value"])
        else:
            parent[key] = operation["value"]
    return content


@functools.cache
def _parse(path: Path) -> list[Object]:
    return list(yaml.load_all(path.read_text(), YAML))


def find(folder: str, kind: str, name: str = "") -> Object:
    """Returns the only object in a folder that has this kind and, if given, this name."""
    (content,) = (
        document.content
        for document in documents(folder)
        if document.content["kind"] == kind and name in ("", document.content["metadata"]["name"])
    )
    return content


def containers(pod: Object) -> list[Object]:
    """Returns the containers in a pod template, including initContainers."""
    spec = pod["spec"]
    return [*spec.get("initContainers", []), *spec["containers"]]


def container(pod: Object, name: str) -> Object:
    """Returns a container by its name."""
    (match,) = (container for container in containers(pod) if container["name"] == name)
    return match


def find_matches(pattern: str, paths: list[Path]) -> set[str]:
    """Returns all matches of a pattern in files."""
    return {match for path in paths for match in re.findall(pattern, path.read_text())}


def texts() -> list[Path]:
    """Returns all files that may mention couchdiscover's options and variables."""
    return [
        ROOT / "README.md",
        ROOT / "Containerfile",
        *sorted((ROOT / "docs").rglob("*.md")),
        EXAMPLES / "README.md",
        *sorted(EXAMPLES.rglob("*.yaml")),
        *sorted((ROOT / "charts").rglob("*.md")),
        *sorted((ROOT / "charts").rglob("*.yaml")),
        *sorted((ROOT / ".github").rglob("*.yml")),
    ]
