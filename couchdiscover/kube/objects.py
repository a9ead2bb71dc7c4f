"""Typed records for the objects of the Kubernetes API, reduced to the fields that we read.

The fields mean the same as in the API reference of Kubernetes 1.36, with their names in snake case.
The API omits empty fields or sends null for them, so every field has a default, which ``parse``
uses in both cases. The StatefulSet itself is in ``statefulset.py``.
"""

from datetime import datetime
from enum import StrEnum
from typing import Any, TypeVar, dataclass_transform

import msgspec
from msgspec import Struct, field

from couchdiscover.errors import ApiUnavailable

Parsed = TypeVar("Parsed")

Json = dict[str, Any]
"""An object in JSON or YAML."""


def parse(obj: object, kind: type[Parsed]) -> Parsed:
    """Converts an API response to a record. Raises ApiUnavailable if it does not fit the record."""
    try:
        return msgspec.convert(without_nulls(obj), kind)
    except (msgspec.ValidationError, UnicodeError, RecursionError) as error:  # they quote no value
        raise ApiUnavailable(
            f"The Kubernetes API sent an invalid {kind.__name__}: {error}. Check the API server."
        ) from None


def parse_items(obj: Json, kind: type[Parsed]) -> list[Parsed]:
    """Like ``parse``, for the items of a list such as a PodList."""
    return parse(obj.get("items") or [], list[kind])  # type: ignore[valid-type]


def without_nulls(value: Any) -> Any:
    """Returns a copy of JSON or YAML data without the keys whose value is null."""
    if isinstance(value, dict):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    return [without_nulls(item) for item in value] if isinstance(value, list) else value


@dataclass_transform(frozen_default=True)
class Object(Struct, frozen=True, rename="camel"):
    """The immutable base class of all Kubernetes objects and their parts."""


class FieldManager(Object):
    """An entry of ``managedFields``: a program that has set some of an object's fields."""

    manager: str = ""
    subresource: str = ""
    """The subresource through which it did so, such as "scale", or "" for the object itself."""


class Owner(Object):
    """An entry of ``ownerReferences``. Kubernetes deletes an object together with its owner."""

    kind: str = ""
    name: str = ""
    controller: bool = False
    """Whether the owner also manages the object."""


class Metadata(Object):
    """The metadata of any object."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    generation: int = 0
    resource_version: str = ""
    creation_timestamp: datetime | None = None
    deletion_timestamp: datetime | None = None
    managed_fields: list[FieldManager] = []
    owner_references: list[Owner] = []


class Named(Object):
    """An object with metadata."""

    metadata: Metadata = Metadata()


class Reference(Object):
    """A reference to another object, to one of its keys, or to a field of the pod."""

    kind: str = ""
    namespace: str = ""
    name: str = ""
    uid: str = ""
    key: str = ""
    field_path: str = ""
    optional: bool = False


class Variable(Object):
    """An entry of a container's ``env``."""

    name: str = ""
    value: str = ""
    value_from: dict[str, Reference] = {}
    """The reference that supplies the value, under its kind, such as ``secretKeyRef``."""


class Variables(Object):
    """An entry of ``envFrom``."""

    prefix: str = ""
    secret_ref: Reference | None = None
    config_map_ref: Reference | None = None


class Port(Object):
    """A port of a container (``container_port``), or of a Service's endpoints (``port``)."""

    name: str = ""
    container_port: int = 0
    port: int = 0


class Mount(Object):
    """A volume mount of a container."""

    name: str = ""
    mount_path: str = ""
    sub_path_expr: str = ""
    read_only: bool = False


class Container(Object):
    """A container of a pod template."""

    name: str = ""
    image: str = ""
    command: list[str] = []
    args: list[str] = []
    env: list[Variable] = []
    env_from: list[Variables] = []
    ports: list[Port] = []
    volume_mounts: list[Mount] = []
    restart_policy: str = ""
    security_context: Json = {}
    liveness_probe: Json = {}
    readiness_probe: Json = {}
    lifecycle: Json = {}

    @property
    def texts(self) -> list[str]:
        """The command, the arguments, and those values of ``env`` that the template spells out."""
        return [*self.command, *self.args, *(variable.value for variable in self.env)]


class PodSpec(Object):
    """The specification of a pod."""

    containers: list[Container] = []
    init_containers: list[Container] = []
    volumes: list[Json] = []
    """Each has a ``name`` and one key for its kind, as in ``{"name": "data", "emptyDir": {}}``."""
    security_context: Json = {}
    host_network: bool = False
    dns_policy: str = "ClusterFirst"

    @property
    def long_running(self) -> list[Container]:
        """The ordinary containers, and the native sidecars (initContainers that keep running)."""
        sidecars = [init for init in self.init_containers if init.restart_policy == "Always"]
        return [*self.containers, *sidecars]


class Template(Named):
    """A pod template."""

    spec: PodSpec = PodSpec()


class ClaimTemplate(Named):
    """A volumeClaimTemplate."""

    spec: Json = {}


class Conditions(Object):
    """The state of a pod in an EndpointSlice."""

    ready: bool = True
    """Always true if the Service sets ``publishNotReadyAddresses``."""
    serving: bool = True
    """Whether the pod is Ready, regardless of ``publishNotReadyAddresses``."""
    terminating: bool = False


class Endpoint(Object):
    """A pod in an EndpointSlice. All addresses belong to the same pod."""

    addresses: list[str] = []
    conditions: Conditions = Conditions()
    target_ref: Reference = Reference()
    zone: str = ""
    node_name: str = ""


class EndpointSlice(Named):
    """Endpoints of a Service that have the same ports."""

    endpoints: list[Endpoint] = []
    ports: list[Port] = []


class EndpointAddress(Object):
    """A pod in v1 Endpoints."""

    ip: str = ""
    target_ref: Reference = Reference()
    node_name: str = ""


class Subset(Object):
    """The pods in v1 Endpoints that have the same ports."""

    addresses: list[EndpointAddress] = []
    not_ready_addresses: list[EndpointAddress] = []
    ports: list[Port] = []


class Endpoints(Object):
    """The v1 Endpoints of a Service."""

    subsets: list[Subset] = []


class DataKind(StrEnum):
    """The kinds of objects from which a container takes variables."""

    SECRET = "Secret"  # noqa: S105 - the name of a kind
    CONFIG_MAP = "ConfigMap"


class Data(Named):
    """A Secret or a ConfigMap."""

    data: dict[str, str] = {}

    def decoded(self) -> dict[str, str]:
        """Decodes a Secret's values. Invalid UTF-8 becomes surrogates, as in our environment."""
        values = parse(self.data, dict[str, bytes])
        return {key: value.decode(errors="surrogateescape") for key, value in values.items()}


class ServiceSpec(Object):
    """The specification of a Service."""

    cluster_ip: str = field(default="", name="clusterIP")
    selector: dict[str, str] = {}


class Service(Object):
    """A Service."""

    spec: ServiceSpec = ServiceSpec()


class PvcSpec(Object):
    """The fields with which a PVC asks for a particular volume, snapshot or class."""

    volume_name: str = ""
    data_source: Reference | None = None
    data_source_ref: Reference | None = None
    selector: Json | None = None
    storage_class_name: str = ""


class PvcStatus(Object):
    """The status of a PersistentVolumeClaim, whose phase is Pending until a volume is bound."""

    phase: str = ""
    capacity: dict[str, str] = {}


class Pvc(Named):
    """A PersistentVolumeClaim."""

    spec: PvcSpec = PvcSpec()
    status: PvcStatus = PvcStatus()

    @property
    def is_empty(self) -> bool:
        """Whether the PVC has no volume yet, and asks for no particular volume or snapshot."""
        plain = PvcSpec(storage_class_name=self.spec.storage_class_name)
        return self.status.phase == "Pending" and self.spec == plain

    @property
    def snapshot(self) -> str:
        """The name of the snapshot that the PVC was made from, or ""."""
        source = self.spec.data_source
        return source.name if source and source.kind == "VolumeSnapshot" else ""

    @property
    def is_being_deleted(self) -> bool:
        """Whether the PVC is terminating, or is deleted with its pod (``whenScaled: Delete``)."""
        owners = {owner.kind for owner in self.metadata.owner_references}
        return self.metadata.deletion_timestamp is not None or "Pod" in owners


class AutoscalerSpec(Object):
    """The specification of a HorizontalPodAutoscaler."""

    scale_target_ref: Reference = Reference()


class Autoscaler(Named):
    """A HorizontalPodAutoscaler."""

    spec: AutoscalerSpec = AutoscalerSpec()


class RetentionPolicy(Object):
    """What happens to the PVCs of pods that are removed."""

    when_scaled: str = "Retain"


class Ordinals(Object):
    """The numbering of the pods."""

    start: int = 0


class UpdateStrategy(Object):
    """How pods are replaced when the template changes."""

    type: str = "RollingUpdate"
    rolling_update: Json = {}


class Selector(Object):
    """The labels by which a StatefulSet finds its pods, and which it also gives to their PVCs."""

    match_labels: dict[str, str] = {}


class Spec(Object):
    """The specification of a StatefulSet."""

    replicas: int = 1
    service_name: str = ""
    selector: Selector = Selector()
    pod_management_policy: str = "OrderedReady"
    ordinals: Ordinals = Ordinals()
    template: Template = Template()
    update_strategy: UpdateStrategy = UpdateStrategy()
    volume_claim_templates: list[ClaimTemplate] = []
    persistent_volume_claim_retention_policy: RetentionPolicy = RetentionPolicy()


class Status(Object):
    """The status of a StatefulSet."""

    observed_generation: int | None = None
    """The generation that the counters refer to, or None until the controller has set them."""
    replicas: int = 0
    ready_replicas: int = 0
    current_replicas: int = 0
    updated_replicas: int = 0
    current_revision: str = ""
    update_revision: str = ""
