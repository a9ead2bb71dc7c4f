"""Typed records for the objects that only ``couchdiscover volume`` reads, as in ``objects.py``."""

import math
import re
from fractions import Fraction

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube import images
from couchdiscover.kube.objects import Json, Named, Object, PodSpec, Reference

_FACTORS = {
    **{prefix: Fraction(1000) ** power for power, prefix in enumerate([*"num", "", *"kMGTPE"], -3)},
    **{f"{prefix}i": Fraction(1024) ** power for power, prefix in enumerate("KMGTPE", 1)},
}


def bytes_of(quantity: str) -> int:
    """Parses a size such as "10Gi", "2e9" or "1288490188800m". Raises InvalidConfig.

    The last is how Kubernetes returns 1.2Gi. Like Kubernetes, we round up to whole bytes.
    """
    found = re.fullmatch(r"(\+?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d\d?)?)(\D*)", quantity)
    if not found or found[2] not in _FACTORS:
        raise InvalidConfig(f"Invalid size {quantity!r} of a volume. Use a size such as 10Gi.")
    return math.ceil(Fraction(found[1]) * _FACTORS[found[2]])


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


class PersistentVolume(Named):
    """A PersistentVolume, which our messages simply call a volume."""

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


class Snapshot(Named):
    """A VolumeSnapshot."""

    status: SnapshotStatus = SnapshotStatus()


class ContainerStatus(Object):
    """The status of one container of a pod."""

    name: str = ""
    restart_count: int = 0
    state: Json = {}
    """Its only key is "waiting", "running" or "terminated"."""


class PodStatus(Object):
    """The status of a pod."""

    phase: str = ""
    init_container_statuses: list[ContainerStatus] = []


class PodObject(Named):
    """A pod."""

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
