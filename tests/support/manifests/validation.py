"""Checks manifests without a cluster, against Kubernetes' schemas and its pod security standard."""

import functools
import importlib
import re
from collections.abc import Iterator
from types import ModuleType

from tests.support.manifests.examples import ROOT, Object, containers


def oldest_minor() -> int:
    """Returns the minor version of the oldest Kubernetes that the examples support."""
    guide = (ROOT / "docs/how-to/manifests.md").read_text()
    (minor,) = re.findall(r"Kubernetes 1\.(\d+) or newer", guide)
    return int(minor)


@functools.cache
def validator() -> ModuleType:
    """Imports kubernetes_validate, which only the extra ``dev`` has."""
    module = importlib.import_module("kubernetes_validate")
    # Without a cache, the package reads megabytes of schemas for each object.
    for name in ("all_versions", "schema_contents"):
        setattr(module.utils, name, functools.cache(getattr(module.utils, name)))
    return module


def validate(content: Object) -> None:
    """Raises an error unless the object is valid in all supported versions of Kubernetes."""
    minors = sorted({int(version.split(".")[1]) for version in validator().utils.all_versions()})
    for minor in minors[minors.index(oldest_minor()) :]:
        validator().validate(content, f"1.{minor}", strict=True)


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
