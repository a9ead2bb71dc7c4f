"""What Kubernetes has for one StatefulSet, and the notes that ``volume`` leaves there. No I/O.

Three kinds of notes are annotations:

* On a volume, ``KEPT`` says which command has taken it from its pod, and when.
* On the StatefulSet, a ``Task`` says which PVCs a command set out to take away. A new PVC has the
  same name as the old one, so without it, a repeated command could not tell them apart. It would
  take the new volume away, too, and could not say how to get the old one back.
* On the StatefulSet, ``TURN`` says which command may change volumes now (``apply.py``).
"""

import re
from collections.abc import Mapping
from datetime import datetime, timedelta

import msgspec
from msgspec import Struct

from couchdiscover.cluster.nodes import DATA_FOLDER
from couchdiscover.couch import records
from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.objects import Pvc
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.kube.storage_objects import PersistentVolume, PodObject

KEPT = "couchdiscover/kept"
"""The annotation of a kept volume, with a value such as "replace 2026-05-04T10:00:00Z".

A later restore appends for example " before restore 2026-06-01T08:00:00Z"."""

FORMER_PVC = "couchdiscover/former-pvc"
"""The annotation by which a repeated ``attach`` finds the volume of a PVC that it has deleted."""

ATTACH_TASK, RESTORE_TASK = "couchdiscover/attach", "couchdiscover/restore"
REPLACE_TASK = "couchdiscover/replace-"
"""The annotations with a ``Task``. The last is followed by a pod's ordinal."""

TURN = "couchdiscover/turn"
"""The annotation with a random text, which each command replaces before its first change."""

POD_AFTER_PVC = timedelta(seconds=10)
"""How long a StatefulSet may take to create a pod after it has created the pod's PVC."""

DATA_TEMPLATE = "data"
"""What our chart and our examples call the volumeClaimTemplate for CouchDB's data."""


class Task(Struct, frozen=True):
    """A ``replace`` of one pod, a ``restore`` or an ``attach``. The field names are stored."""

    began: datetime
    old: dict[str, str]
    """The PVCs to take away: for each UID, the name of its volume, or "" if it had none."""
    sources: tuple[str, ...] = ()
    """The templates to replace, the snapshots of a restore, or the volumes to attach."""
    generation: int = 0
    """For a restore, ``Inventory.stopped_generation``. It grows if the pods are started again."""
    replicas: int = 0
    """For an attach, the number of pods before it has stopped them."""
    goes_back: bool = False
    """Whether an attach gives the whole cluster other data, as a restore does."""


class Inventory(Struct, frozen=True):
    """One reading of the StatefulSet, the pods and PVCs in its namespace, and all volumes."""

    namespace: str
    name: str
    statefulset: StatefulSet | None
    """None if it does not exist."""
    pods: Mapping[str, PodObject]
    pvcs: Mapping[str, Pvc]
    volumes: Mapping[str, PersistentVolume]
    sees_volumes: bool
    """False if we may not use ``volumes``, which only ``list`` and ``--delete`` tolerate."""
    now: datetime

    def require_statefulset(self) -> StatefulSet:
        """Returns the StatefulSet. Raises InvalidConfig if it does not exist."""
        if self.statefulset is None:
            raise InvalidConfig(
                f"Cannot find StatefulSet {self.name} in namespace {self.namespace}. Check "
                "--statefulset and --namespace."
            )
        return self.statefulset

    @property
    def replicas(self) -> int:
        """The number of pods that should run."""
        return self.statefulset.spec.replicas if self.statefulset else 0

    @property
    def stopped_generation(self) -> int:
        """The generation that the StatefulSet has at 0 replicas, if nothing else changes first."""
        generation = self.statefulset.metadata.generation if self.statefulset else 0
        return generation + 1 if self.replicas else generation

    def pod_at(self, position: int) -> str:
        """Returns the name of the first pod for 0, that of the second for 1, and so on."""
        start = self.statefulset.spec.ordinals.start if self.statefulset else 0
        return f"{self.name}-{start + position}"

    @property
    def expected_pods(self) -> list[str]:
        """The pods that should run."""
        return [*map(self.pod_at, range(self.replicas))]

    @property
    def templates(self) -> list[str]:
        """The names of the volumeClaimTemplates, as far as we can know them."""
        if self.statefulset is None:
            return [DATA_TEMPLATE]
        return [each.metadata.name for each in self.statefulset.spec.volume_claim_templates]

    def data_template(self, container: str | None) -> str:
        """Returns the template for CouchDB's data. Raises InvalidConfig if that is unclear."""
        if len(self.templates) == 1:
            return self.templates[0]
        statefulset = self.require_statefulset()
        mounts = statefulset.volumes(statefulset.container(container))
        above = [path for path in mounts if f"{DATA_FOLDER}/".startswith(f"{path.rstrip('/')}/")]
        template = mounts[max(above, key=len)].pvc_template if above else DATA_TEMPLATE
        if template not in self.templates:
            raise InvalidConfig(
                f"StatefulSet {self.name} has no volumeClaimTemplate for {DATA_FOLDER}, and none "
                f"that is called {DATA_TEMPLATE}. Check --statefulset."
            )
        return template

    def pod_of(self, pvc: str) -> str:
        """Returns the pod that would use a PVC with this name, or "" if none of ours would."""
        templates = "|".join(map(re.escape, self.templates))
        found = re.fullmatch(rf"(?:{templates})-({re.escape(self.name)}-(?:0|[1-9]\d*))", pvc)
        return found[1] if found else ""

    @property
    def own_pvcs(self) -> list[Pvc]:
        """The StatefulSet's PVCs, whether or not their pods exist."""
        return [pvc for name, pvc in self.pvcs.items() if self.pod_of(name)]

    @property
    def replicas_for_all_pvcs(self) -> int:
        """The number of pods with which each of ``own_pvcs`` is in use."""
        names = [self.pod_at(0), *(pvc.metadata.name for pvc in self.own_pvcs)]
        ordinals = [int(name.rpartition("-")[2]) for name in names]
        return max(ordinals) - ordinals[0] + 1

    def pvc_with(self, volume: PersistentVolume) -> Pvc | None:
        """Returns the PVC in our namespace that is bound to a volume, if there is one."""
        pvc = self.pvcs.get(volume.spec.claim_ref.name)
        return pvc if pvc and pvc.metadata.uid == volume.spec.claim_ref.uid else None

    @property
    def kept(self) -> dict[str, PersistentVolume]:
        """The volumes that our pods have had, and that now have no PVC, by name."""
        return {
            name: volume
            for name, volume in self.volumes.items()
            if volume.spec.claim_ref.namespace == self.namespace
            and self.pod_of(volume.spec.claim_ref.name)
            and volume.status.phase != "Bound"
            and self.pvc_with(volume) is None
        }

    @property
    def notes(self) -> dict[str, str]:
        """Our annotations on the StatefulSet."""
        return notes_on(self.statefulset) if self.statefulset else {}

    def task(self, annotation: str) -> Task | None:
        """Returns the task in an annotation, or None. Raises InvalidConfig if it is newer."""
        try:
            stored = msgspec.json.decode(self.notes.get(annotation, ""))
        except msgspec.DecodeError:  # absent, or edited by hand
            return None
        records.refuse_newer(stored, f"annotation {annotation} of StatefulSet {self.name}")
        return records.parse(stored, Task)

    def is_first_start(self, pvc: Pvc) -> bool:
        """Whether no pod has become Ready on a PVC that the StatefulSet has created.

        Kubernetes does not record that. But a pod is Pending until its initContainers have ended,
        and the PVC's first pod is as old as the PVC.
        """
        pod = self.pods.get(self.pod_of(pvc.metadata.name))
        created = pvc.metadata.creation_timestamp
        started = (pod and pod.metadata.creation_timestamp) or self.now
        is_first_pod = created is not None and started <= created + POD_AFTER_PVC
        return is_first_pod and (pod is None or pod.status.phase == "Pending")


def notes_on(statefulset: StatefulSet) -> dict[str, str]:
    """Returns the annotations that the ``volume`` commands have written."""
    ours = re.compile(rf"{TURN}|{ATTACH_TASK}|{RESTORE_TASK}|{REPLACE_TASK}\d+")
    annotations = statefulset.metadata.annotations
    return {key: text for key, text in annotations.items() if ours.fullmatch(key)}


def stamp(time: datetime) -> str:
    """Formats a time in UTC as Kubernetes does."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ")


def note_of(volume: PersistentVolume) -> str:
    """Returns a volume's annotation ``KEPT``, or ""."""
    return volume.metadata.annotations.get(KEPT, "")


def keeper_of(volume: PersistentVolume) -> str:
    """Returns the command that has kept a volume, such as "replace", or ""."""
    return note_of(volume).partition(" ")[0]


def restore_after(volume: PersistentVolume) -> str:
    """Returns the time of the restore that has outdated a kept volume, or "" if none has."""
    return note_of(volume).partition("restore ")[2]
