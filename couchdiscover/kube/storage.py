"""Reads and changes pods, PVCs, PersistentVolumes and snapshots, for ``couchdiscover volume``.

No other command may use this module, because the pods and the hooks lack these permissions.
"""

from contextlib import suppress
from typing import ClassVar, Generic, TypeVar

from couchdiscover.kube.client import Kube, Missing
from couchdiscover.kube.objects import Json, Pvc, parse
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.kube.storage_objects import PersistentVolume, PodObject, Snapshot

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
