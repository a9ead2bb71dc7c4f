"""Tells which other tool manages the replicas of a StatefulSet, and would undo a change. Pure.

The labels, annotations and names of field managers are those in the documentation of each tool.
"""

from collections.abc import Sequence

from msgspec import Struct

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.objects import Autoscaler, Metadata


class Manager(Struct, frozen=True):
    """A tool, and where a user changes the number of replicas for it."""

    name: str
    place: str


class _Signs(Struct, frozen=True):
    """A tool, the labels or annotations that it sets, and its names as a field manager."""

    manager: Manager
    keys: tuple[str, ...]
    field_managers: tuple[str, ...]


_TOOLS = (  # Flux comes before Helm, because its releases have Helm's signs, too
    _Signs(
        Manager("Flux", "in Flux's source"),
        ("helm.toolkit.fluxcd.io/name", "kustomize.toolkit.fluxcd.io/name"),
        ("helm-controller", "kustomize-controller"),
    ),
    _Signs(
        Manager("Argo CD", "in the Application's source"),
        ("argocd.argoproj.io/tracking-id", "argocd.argoproj.io/instance"),
        ("argocd-controller", "argocd-application-controller"),
    ),
    _Signs(
        Manager("Helm", "with `helm upgrade`"),
        ("meta.helm.sh/release-name",),
        ("helm",),
    ),
)

_AUTOSCALERS = {"kube-controller-manager", "keda", "keda-operator"}
"""The field managers with which autoscalers use the subresource ``scale``."""


def find_manager(statefulset: Metadata, autoscalers: Sequence[Autoscaler] | None) -> Manager | None:
    """Returns the tool that manages the replicas, None if nothing shows one.

    ``autoscalers`` is None if they cannot be listed. Then only one that has set the present number
    is recognized.
    """
    for owner in statefulset.owner_references:
        if owner.controller:
            return Manager(f"{owner.kind} {owner.name}", f"in this {owner.kind}")
    if autoscaler := _find_autoscaler(statefulset, autoscalers):
        return autoscaler
    keys = statefulset.labels.keys() | statefulset.annotations.keys()
    field_managers = {entry.manager for entry in statefulset.managed_fields}
    for tool in _TOOLS:
        if keys.intersection(tool.keys) or field_managers.intersection(tool.field_managers):
            return tool.manager
    return None


def _find_autoscaler(
    statefulset: Metadata, autoscalers: Sequence[Autoscaler] | None
) -> Manager | None:
    place = "in the autoscaler"
    if autoscalers is None:
        scalers = {
            entry.manager for entry in statefulset.managed_fields if entry.subresource == "scale"
        }
        return Manager("An autoscaler", place) if scalers & _AUTOSCALERS else None
    for autoscaler in autoscalers:
        target = autoscaler.spec.scale_target_ref
        if (target.kind, target.name) == ("StatefulSet", statefulset.name):
            return Manager(f"HorizontalPodAutoscaler {autoscaler.metadata.name}", place)
    return None


def release_name(statefulset: Metadata) -> str | None:
    """Returns the Helm release of a StatefulSet, None if nothing shows one. Argo CD does not set
    Helm's annotation, so the labels of the official chart and of `helm create` count, too."""
    labels = statefulset.labels
    annotation = statefulset.annotations.get("meta.helm.sh/release-name")
    return annotation or labels.get("release") or labels.get("app.kubernetes.io/instance")


def scale_through(manager: Manager, replicas: int) -> str:
    """Returns the sentence that says how to scale safely with this tool."""
    return (
        f"Run `couchdiscover scale --phase before --replicas {replicas}`, change the number "
        f"{manager.place}, then run `couchdiscover scale --phase after`."
    )


def refusal_for(manager: Manager, replicas: int) -> InvalidConfig:
    """Returns the error that leaves the replicas to their manager."""
    return InvalidConfig(
        f"{manager.name} manages the replicas. {scale_through(manager, replicas)} To scale anyway, "
        "use --force-replicas."
    )


def manifest_warnings(statefulset: Metadata, manager: Manager | None, replicas: int) -> list[str]:
    """Returns a warning if the StatefulSet comes from a file that still has the old number."""
    if manager is not None:
        return [
            f"{manager.name} could undo the change without a drain, or fail with a conflict. Set "
            f"{replicas} replicas there, too."
        ]
    is_applied = "kubectl.kubernetes.io/last-applied-configuration" in statefulset.annotations
    if is_applied or any(entry.manager == "kubectl" for entry in statefulset.managed_fields):
        return [
            "The next `kubectl apply` could undo the change without a drain. Set "
            f"`replicas: {replicas}` in the StatefulSet's manifest, too."
        ]
    return []
