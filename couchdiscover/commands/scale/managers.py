"""Detects whether another tool, such as Helm or an autoscaler, manages a StatefulSet's replicas.

Such a tool could undo our change. For example, if ``scale`` goes from 3 to 5 replicas while Helm's
values still say 3, the next upgrade could remove two pods without a drain. So ``scale`` refuses by
default, and explains how to scale through that tool.

The labels, annotations and names of field managers come from each tool's documentation. This module
does no I/O.
"""

from collections.abc import Sequence

from msgspec import Struct

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.objects import Autoscaler, Metadata


class Manager(Struct, frozen=True):
    """A tool that manages the replicas. Any one of its traces in the metadata identifies it."""

    name: str
    """The subject of a sentence, for example "Argo CD"."""
    place: str
    """Where a user changes the replicas, for example "in the Application's source"."""
    keys: tuple[str, ...] = ()
    """The keys of the labels or annotations that the tool sets."""
    field_managers: tuple[str, ...] = ()
    """The names under which the tool appears in ``managedFields``."""


_TOOLS = (  # Flux comes before Helm, because its releases have Helm's signs, too
    Manager(
        "Flux",
        "in Flux's source",
        ("helm.toolkit.fluxcd.io/name", "kustomize.toolkit.fluxcd.io/name"),
        ("helm-controller", "kustomize-controller"),
    ),
    Manager(
        "Argo CD",
        "in the Application's source",
        ("argocd.argoproj.io/tracking-id", "argocd.argoproj.io/instance"),
        ("argocd-controller", "argocd-application-controller"),
    ),
    Manager("Helm", "with `helm upgrade`", ("meta.helm.sh/release-name",), ("helm",)),
)

_AUTOSCALERS = {"kube-controller-manager", "keda", "keda-operator"}
"""The names under which autoscalers appear in ``managedFields`` for the ``scale`` subresource."""

_IN_AUTOSCALER = "in the autoscaler"


def find_manager(statefulset: Metadata, autoscalers: Sequence[Autoscaler] | None) -> Manager | None:
    """Returns the tool that manages the replicas, or None if there is no sign of one.

    ``autoscalers`` is None if they could not be listed. In that case, an autoscaler is recognized
    only if it has set the current number of replicas.
    """
    for owner in statefulset.owner_references:
        if owner.controller:
            return Manager(f"{owner.kind} {owner.name}", f"in this {owner.kind}")
    scalers = {each.manager for each in statefulset.managed_fields if each.subresource == "scale"}
    if autoscalers is None and scalers & _AUTOSCALERS:
        return Manager("An autoscaler", _IN_AUTOSCALER)
    for autoscaler in autoscalers or ():
        target = autoscaler.spec.scale_target_ref
        if (target.kind, target.name) == ("StatefulSet", statefulset.name):
            return Manager(f"HorizontalPodAutoscaler {autoscaler.metadata.name}", _IN_AUTOSCALER)
    keys = statefulset.labels.keys() | statefulset.annotations.keys()
    field_managers = {entry.manager for entry in statefulset.managed_fields}
    for tool in _TOOLS:
        if keys.intersection(tool.keys) or field_managers.intersection(tool.field_managers):
            return tool
    return None


def release_name(statefulset: Metadata) -> str | None:
    """Returns the Helm release that an object belongs to, or None if there is no sign of one.

    Argo CD does not set Helm's annotation, so we fall back to the labels that the official chart
    and `helm create` use.
    """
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
    """Returns the error with which ``scale`` refuses to set replicas that another tool manages."""
    return InvalidConfig(
        f"{manager.name} manages the replicas. {scale_through(manager, replicas)} To scale anyway, "
        "use --force-replicas."
    )


def manifest_warnings(statefulset: Metadata, manager: Manager | None, replicas: int) -> list[str]:
    """Returns a warning if a manager or the next `kubectl apply` could restore the old replicas."""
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
