"""Reads and changes pods, PVCs, PersistentVolumes and snapshots, for ``couchdiscover volume``.

No other command may use this module, because the pods and the hooks lack these permissions. The
records are reduced to the fields that we read, as in ``objects.py``.
"""

from contextlib import suppress
from typing import ClassVar, Generic, TypeVar

from couchdiscover.kube import images
from couchdiscover.kube.client import Kube, Missing
from couchdiscover.kube.objects import Json, Metadata, Object, PodSpec, Pvc, Reference, parse
from couchdiscover.kube.statefulset import StatefulSet


class VolumeStatus(Object):
    """The status of a PersistentVolume."""

    phase: str = ""


class VolumeSpec(Object):
    """The specification of a PersistentVolume."""

    capacity: dict[str, str] = {}
    access_modes: list[str] = []
    storage_class_name: str = ""
    volume_attributes_class_name: str | None = None
    volume_mode: str = "Filesystem"
    persistent_volume_reclaim_policy: str = "Retain"
    claim_ref: Reference = Reference()
    """The PVC that has or had the volume. Without a UID, it reserves the volume for that name."""


class PersistentVolume(Object):
    """A PersistentVolume, which our messages simply call a volume."""

    metadata: Metadata = Metadata()
    spec: VolumeSpec = VolumeSpec()
    status: VolumeStatus = VolumeStatus()

    @property
    def is_retained(self) -> bool:
        """Whether the volume outlives its PVC."""
        return self.spec.persistent_volume_reclaim_policy == "Retain"


class SnapshotStatus(Object):
    """The status of a VolumeSnapshot."""

    ready_to_use: bool = False
    restore_size: str = ""
    """The smallest size of a volume that it fits into. Some drivers report none, or "0"."""


class Snapshot(Object):
    """A VolumeSnapshot."""

    metadata: Metadata = Metadata()
    status: SnapshotStatus = SnapshotStatus()


class ContainerStatus(Object):
    """The status of one container of a pod."""

    name: str = ""
    restart_count: int = 0
    state: Json = {}
    """Its only key is "waiting", "running" or "terminated"."""


class PodStatus(Object):
    """The status of a pod."""

    init_container_statuses: list[ContainerStatus] = []


class PodObject(Object):
    """A pod."""

    metadata: Metadata = Metadata()
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()

    @property
    def pvcs(self) -> set[str]:
        """The names of the PVCs that it uses."""
        sources = (volume.get("persistentVolumeClaim") for volume in self.spec.volumes)
        return {source["claimName"] for source in sources if source}

    @property
    def running_init(self) -> ContainerStatus | None:
        """The initContainer in which ``couchdiscover run`` is at work, if there is one."""
        ours = {init.name for init in self.spec.init_containers if images.runs_couchdiscover(init)}
        statuses = self.status.init_container_statuses
        return next((s for s in statuses if s.name in ours and "running" in s.state), None)


Record = TypeVar("Record")


class Resource(Generic[Record]):
    """The objects of one kind. Its methods raise the errors of ``Kube.call``."""

    MANAGER: ClassVar[str] = "couchdiscover"

    def __init__(
        self, kube: Kube, kind: type[Record], version: str, plural: str, namespace: str
    ) -> None:
        self._kube, self._kind, self._plural = kube, kind, plural
        self._place = version, namespace

    def all(self) -> dict[str, Record]:
        """Returns all objects by name."""
        items = self._kube.call("list", *self._place, self._plural).get("items") or ()
        return {item["metadata"]["name"]: parse(item, self._kind) for item in items}

    def get(self, name: str) -> Record | None:
        """Returns an object, or None if it does not exist."""
        with suppress(Missing):
            return parse(self._kube.call("get", *self._place, f"{self._plural}/{name}"), self._kind)
        return None

    def create(self, content: Json, *, dry_run: bool) -> None:
        """Creates an object. With ``dry_run``, the server only says whether it would allow that."""
        self._write("create", self._plural, content, dry_run=dry_run)

    def patch(self, name: str, changes: Json, *, dry_run: bool) -> None:
        """Applies a JSON merge patch, in which None removes a field."""
        self._write("patch", f"{self._plural}/{name}", changes, dry_run=dry_run)

    def delete(self, name: str, uid: str, *, dry_run: bool) -> None:
        """Deletes an object. Raises Conflict if the one with this name has another UID."""
        # With a body, the server ignores the options in the URL.
        options = {"preconditions": {"uid": uid}, "dryRun": ["All"] if dry_run else []}
        self._kube.call("delete", *self._place, f"{self._plural}/{name}", options)

    def _write(self, verb: str, path: str, body: Json, *, dry_run: bool) -> None:
        mode = "All" if dry_run else None
        self._kube.call(verb, *self._place, path, body, fieldManager=self.MANAGER, dryRun=mode)


class Storage:
    """The resources that ``couchdiscover volume`` works with, as seen from one namespace."""

    def __init__(self, kube: Kube, namespace: str) -> None:
        self.kube, self.namespace = kube, namespace
        self.statefulsets = Resource(kube, StatefulSet, "apps/v1", "statefulsets", namespace)
        self.pods = Resource(kube, PodObject, "v1", "pods", namespace)
        self.pvcs = Resource(kube, Pvc, "v1", "persistentvolumeclaims", namespace)
        self.volumes = Resource(kube, PersistentVolume, "v1", "persistentvolumes", namespace="")
        self.snapshots = Resource(
            kube, Snapshot, "snapshot.storage.k8s.io/v1", "volumesnapshots", namespace
        )

    def last_line(self, pod: str, container: str) -> str:
        """Returns the last line of a container's log."""
        path = f"pods/{pod}/log"
        log = self.kube.call("get", "v1", self.namespace, path, container=container, tailLines="1")
        return str(log["text"]).strip()
