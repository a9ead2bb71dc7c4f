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

OUR_IMAGE: str = yaml.safe_load((EXAMPLES / "image" / "kustomization.yaml").read_text())["images"][
    0
]["name"]
"""The name of couchdiscover's image, without a tag. It depends on the repository's owner."""

FOR_HELM = {"helm", "values"}
NO_MANIFESTS = {"kustomization.yaml", "workflow.yaml"}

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
    """Returns all objects in a folder, by default in all folders."""
    folders = [folder, "statefulset"] if folder in ("job", "restore") else [folder]
    return [
        Document(path, content)
        for name in folders
        for path in sorted((EXAMPLES / name).rglob("*.yaml"))
        if path.name not in NO_MANIFESTS and path.relative_to(EXAMPLES).parts[0] not in FOR_HELM
        for content in copy.deepcopy(_parse(path))
    ]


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
