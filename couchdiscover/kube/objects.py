"""The objects of the Kubernetes API, reduced to the fields that couchdiscover reads. A null in an
answer becomes the field's default.

Source: the API reference of Kubernetes 1.36.
"""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum
from typing import Any, TypeVar, dataclass_transform

import msgspec
from msgspec import Struct, field

from couchdiscover.errors import ApiUnavailable

Parsed = TypeVar("Parsed")

Json = dict[str, Any]
"""An object in JSON or YAML."""


def parse(obj: Mapping[str, Any], kind: type[Parsed]) -> Parsed:
    """Converts an object that the API sent. Raises ApiUnavailable if it has another form."""
    try:
        return msgspec.convert(without_nulls(obj), kind)
    except (msgspec.ValidationError, UnicodeError) as error:  # their texts contain no value
        raise ApiUnavailable(
            f"The Kubernetes API sent an invalid {kind.__name__}: {error}. Check the API server."
        ) from None


def without_nulls(value: Any) -> Any:
    """Returns a copy of JSON or YAML data without the keys whose value is null."""
    if isinstance(value, dict):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    return [without_nulls(item) for item in value] if isinstance(value, list) else value


@dataclass_transform(frozen_default=True)
class Object(Struct, frozen=True, rename="camel"):
    """Base class of all Kubernetes objects and their parts. None of them can be changed."""


class FieldManager(Object):
    """A program that has set fields of an object. ``subresource`` is the way it has used."""

    manager: str = ""
    subresource: str = ""


class Owner(Object):
    """An object with which another one is deleted. A ``controller`` also manages the other one."""

    kind: str = ""
    name: str = ""
    controller: bool = False


class Metadata(Object):
    """The metadata of any object."""

    name: str = ""
    namespace: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    generation: int = 0
    resource_version: str = ""
    creation_timestamp: datetime | None = None
    deletion_timestamp: datetime | None = None
    managed_fields: list[FieldManager] = []
    owner_references: list[Owner] = []


class Reference(Object):
    """A reference to another object, to one of its keys, or to a field of the pod."""

    kind: str = ""
    namespace: str = ""
    name: str = ""
    key: str = ""
    field_path: str = ""
    optional: bool = False


class Variable(Object):
    """An entry of ``env``. ``value_from`` maps the kind of the reference to the reference."""

    name: str = ""
    value: str = ""
    value_from: dict[str, Reference] = {}


class Variables(Object):
    """An entry of ``envFrom``."""

    prefix: str = ""
    secret_ref: Reference | None = None
    config_map_ref: Reference | None = None


class Port(Object):
    """A port of a container, or of endpoints."""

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
        """The command line and the values of the environment, as far as the template has them."""
        return [*self.command, *self.args, *(variable.value for variable in self.env)]


class PodSpec(Object):
    """The specification of a pod. A volume has a name, and its source under the source's kind."""

    containers: list[Container] = []
    init_containers: list[Container] = []
    volumes: list[Json] = []
    security_context: Json = {}
    host_network: bool = False
    dns_policy: str = "ClusterFirst"

    @property
    def long_running(self) -> list[Container]:
        """The containers, and the native sidecars."""
        sidecars = [init for init in self.init_containers if init.restart_policy == "Always"]
        return [*self.containers, *sidecars]


class Template(Object):
    """A pod template or a volumeClaimTemplate."""

    metadata: Metadata = Metadata()
    spec: PodSpec = PodSpec()


class Conditions(Object):
    """The state of a pod in an EndpointSlice. With publishNotReadyAddresses, ``ready`` is always
    true, and only ``serving`` tells whether the pod is Ready."""

    ready: bool = True
    serving: bool = True
    terminating: bool = False


class Endpoint(Object):
    """A pod in an EndpointSlice. All addresses belong to the same pod."""

    addresses: list[str] = []
    conditions: Conditions = Conditions()
    target_ref: Reference = Reference()
    zone: str = ""
    node_name: str = ""


class EndpointSlice(Object):
    """Endpoints of a Service that have the same ports."""

    metadata: Metadata = Metadata()
    endpoints: list[Endpoint] = []
    ports: list[Port] = []


class EndpointSliceList(Object):
    """A list of EndpointSlices."""

    items: list[EndpointSlice] = []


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


class Data(Object):
    """A Secret or a ConfigMap."""

    metadata: Metadata = Metadata()
    data: dict[str, str] = {}


class Job(Object):
    """A Job."""

    metadata: Metadata = Metadata()


class ServiceSpec(Object):
    """The specification of a Service."""

    cluster_ip: str = field(default="", name="clusterIP")
    selector: dict[str, str] = {}


class Service(Object):
    """A Service."""

    spec: ServiceSpec = ServiceSpec()


class PvcSpec(Object):
    """Where the volume of a PersistentVolumeClaim comes from, if it is not to be a new one."""

    volume_name: str = ""
    data_source: Reference | None = None
    data_source_ref: Reference | None = None
    selector: Json | None = None


class PvcStatus(Object):
    """The status of a PersistentVolumeClaim. It is Pending until it has a volume."""

    phase: str = ""


class Pvc(Object):
    """A PersistentVolumeClaim."""

    metadata: Metadata = Metadata()
    spec: PvcSpec = PvcSpec()
    status: PvcStatus = PvcStatus()

    @property
    def is_empty(self) -> bool:
        """Whether it has no volume, and waits for no particular one, and for no snapshot."""
        return self.status.phase == "Pending" and self.spec == PvcSpec()

    @property
    def is_being_deleted(self) -> bool:
        """Whether it is terminating, or goes with its pod because of ``whenScaled: Delete``."""
        owners = {owner.kind for owner in self.metadata.owner_references}
        return self.metadata.deletion_timestamp is not None or "Pod" in owners


class PvcList(Object):
    """A list of PersistentVolumeClaims."""

    items: list[Pvc] = []


class AutoscalerSpec(Object):
    """The specification of a HorizontalPodAutoscaler."""

    scale_target_ref: Reference = Reference()


class Autoscaler(Object):
    """A HorizontalPodAutoscaler."""

    metadata: Metadata = Metadata()
    spec: AutoscalerSpec = AutoscalerSpec()


class AutoscalerList(Object):
    """A list of HorizontalPodAutoscalers."""

    items: list[Autoscaler] = []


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


class Spec(Object):
    """The specification of a StatefulSet."""

    replicas: int = 1
    service_name: str = ""
    pod_management_policy: str = "OrderedReady"
    ordinals: Ordinals = Ordinals()
    template: Template = Template()
    update_strategy: UpdateStrategy = UpdateStrategy()
    volume_claim_templates: list[Template] = []
    persistent_volume_claim_retention_policy: RetentionPolicy = RetentionPolicy()


class Status(Object):
    """The status of a StatefulSet. ``observed_generation`` is None until the controller sets it."""

    observed_generation: int | None = None
    replicas: int = 0
    ready_replicas: int = 0
    current_replicas: int = 0
    updated_replicas: int = 0
    current_revision: str = ""
    update_revision: str = ""
