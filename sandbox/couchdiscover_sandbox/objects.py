"""The types of the Kubernetes objects that the sandbox simulates, with the fields that it uses.

Source: the API reference of Kubernetes 1.36. Other fields may have any value.
"""

from typing import Any, TypeVar

import msgspec
from msgspec import Struct, field

Object = dict[str, Any]
"""An object as the API returns it."""


class Part(Struct, rename="camel"):
    """The base class of all types here, which maps snake_case fields to Kubernetes' camelCase."""


class Reference(Part):
    """A Secret or a ConfigMap, or a key in it."""

    name: str = ""
    key: str = ""
    optional: bool = False


class FieldPath(Part):
    """A field of the pod."""

    field_path: str


class Source(Part):
    """Where the value of a variable comes from."""

    secret_key_ref: Reference | None = None
    config_map_key_ref: Reference | None = None
    field_ref: FieldPath | None = None


class Variable(Part):
    """An entry of ``env``."""

    name: str
    value: str = ""
    value_from: Source | None = None


class Variables(Part):
    """An entry of ``envFrom``."""

    prefix: str = ""
    secret_ref: Reference | None = None
    config_map_ref: Reference | None = None


class Port(Part):
    """A port of a container."""

    container_port: int
    name: str = ""


class Mount(Part):
    """An entry of ``volumeMounts``."""

    name: str
    mount_path: str
    sub_path: str = ""
    sub_path_expr: str = ""


class Request(Part):
    """The HTTP request of a probe."""

    path: str = "/"
    http_headers: list[dict[str, str]] = []


class Action(Part):
    """A probe, or a hook."""

    http_get: Request | None = None
    exec: dict[str, list[str]] = {}


class Lifecycle(Part):
    """The hooks of a container."""

    post_start: Action = field(default_factory=Action)


class SecurityContext(Part):
    """The security context of a pod or a container. None means that a field is not set."""

    run_as_user: int | None = None
    run_as_non_root: bool | None = None
    privileged: bool = False
    allow_privilege_escalation: bool | None = None


class Container(Part):
    """A container."""

    name: str
    image: str = ""
    command: list[str] = []
    args: list[str] = []
    env: list[Variable] = []
    env_from: list[Variables] = []
    ports: list[Port] = []
    volume_mounts: list[Mount] = []
    readiness_probe: Action = field(default_factory=Action)
    lifecycle: Lifecycle = field(default_factory=Lifecycle)
    restart_policy: str = ""
    security_context: SecurityContext = field(default_factory=SecurityContext)


class Item(Part):
    """A key of a Secret or a ConfigMap, and the file that it becomes."""

    key: str
    path: str


class Files(Part):
    """The Secret or the ConfigMap whose data a volume contains as files."""

    name: str = ""
    secret_name: str = ""
    optional: bool = False
    items: list[Item] = []


class Projection(Part):
    """A source of a projected volume."""

    config_map: Files | None = None
    secret: Files | None = None


class Projected(Part):
    """A volume that combines several sources."""

    sources: list[Projection] = []


class Volume(Part):
    """A volume of a pod."""

    name: str
    config_map: Files | None = None
    secret: Files | None = None
    projected: Projected = field(default_factory=Projected)


class PodSpec(Part):
    """The spec of a pod."""

    containers: list[Container]
    init_containers: list[Container] = []
    volumes: list[Volume] = []
    host_network: bool = False
    dns_policy: str = "ClusterFirst"
    security_context: SecurityContext = field(default_factory=SecurityContext)

    @property
    def all_containers(self) -> list[Container]:
        """The initContainers and the ordinary containers."""
        return [*self.init_containers, *self.containers]

    @property
    def has_cluster_dns(self) -> bool:
        """Whether the pod can resolve the names of Services and pods."""
        return self.dns_policy != ("ClusterFirst" if self.host_network else "Default")

    @property
    def long_running(self) -> list[Container]:
        """The ordinary containers and the native sidecars."""
        sidecars = [init for init in self.init_containers if init.restart_policy == "Always"]
        return [*self.containers, *sidecars]


class Metadata(Part):
    """The metadata of a template."""

    name: str = ""
    labels: dict[str, str] = {}


class PvcTemplate(Part):
    """An entry of ``volumeClaimTemplates``."""

    metadata: Metadata = field(default_factory=Metadata)


class Template(Part):
    """The template of a pod."""

    spec: PodSpec
    metadata: Metadata = field(default_factory=Metadata)


class Selector(Part):
    """Which pods belong to a StatefulSet."""

    match_labels: dict[str, str] = {}
    match_expressions: list[Object] = []


class Ordinals(Part):
    """``start`` is the number of the first pod."""

    start: int = 0


class StatefulSetSpec(Part):
    """The spec of a StatefulSet."""

    template: Template
    selector: Selector = field(default_factory=Selector)
    replicas: int = 1
    service_name: str = ""
    pod_management_policy: str = "OrderedReady"
    ordinals: Ordinals = field(default_factory=Ordinals)
    volume_claim_templates: list[PvcTemplate] = []


class ServicePort(Part):
    """A port of a Service."""

    port: int
    name: str = ""
    target_port: int | str = 0


class ServiceSpec(Part):
    """The spec of a Service."""

    selector: dict[str, str] = {}
    ports: list[ServicePort] = []
    cluster_ip: str = field(default="", name="clusterIP")
    publish_not_ready_addresses: bool = False


class JobSpec(Part):
    """The spec of a Job, a Deployment or a DaemonSet."""

    template: Template


class JobTemplate(Part):
    """The Jobs of a CronJob."""

    spec: JobSpec


class CronJobSpec(Part):
    """The spec of a CronJob."""

    job_template: JobTemplate
    suspend: bool = False


SPECS: dict[str, type[Part]] = {
    "StatefulSet": StatefulSetSpec,
    "Service": ServiceSpec,
    "Job": JobSpec,
    "Deployment": JobSpec,
    "DaemonSet": JobSpec,
    "CronJob": CronJobSpec,
}
"""The type of ``spec`` by kind of object."""

Spec = TypeVar("Spec", bound=Part)


def spec_of(obj: Object, kind: type[Spec]) -> Spec:
    """Parses an object's ``spec``. Raises msgspec.ValidationError, whose text quotes no values."""
    return msgspec.convert(obj.get("spec", {}), kind)
