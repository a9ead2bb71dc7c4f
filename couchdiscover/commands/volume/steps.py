"""The changes that the ``volume`` commands make in Kubernetes.

``pod`` is the pod whose volume is concerned, or "" for a change to the StatefulSet. A step that
deletes an object carries its UID, so that it can never hit a later object with the same name.
"""

from couchdiscover.engine.steps import Step, Verb


class WriteTasks(Step, frozen=True):
    """Sets or removes the annotations by which a repeated command recognizes the old PVCs."""

    key = "write_tasks"
    words = Verb.UPDATE, "the notes on StatefulSet {0.statefulset}", "they make a repetition safe"

    statefulset: str
    annotations: tuple[tuple[str, str | None], ...]


class KeepVolume(Step, frozen=True):
    """Lets a volume outlive its PVC."""

    key = "keep_volume"
    words = Verb.KEEP, "volume {0.volume} of {0.pod}"
    subject_fields = ("volume",)

    volume: str
    note: str | None
    """The value of the annotation ``KEPT``."""


class MarkInUse(KeepVolume, frozen=True):
    """Removes the note from a kept volume that has a PVC again."""

    words = Verb.UPDATE, "the note on volume {0.volume}, which {0.pod} has again"


class DestroyVolume(Step, frozen=True):
    """Has Kubernetes delete a volume and its data, as soon as it has no PVC."""

    key = "destroy_volume"
    words = Verb.TELL, "Kubernetes to destroy volume {0.volume}", "its data is lost for good"
    subject_fields = ("volume",)

    volume: str
    owner_uid: str
    """The UID of the PVC that has or had the volume."""


class StopPods(Step, frozen=True):
    """Scales the StatefulSet to 0, and waits until its pods are gone."""

    key = "stop_pods"
    words = Verb.SCALE, "StatefulSet {0.statefulset} to 0", "this stops CouchDB"

    statefulset: str


class ReserveVolume(Step, frozen=True):
    """Frees a volume for the next PVC with a given name, and for no other."""

    key = "reserve_volume"
    words = Verb.RESERVE, "volume {0.volume} for {0.pod}"
    subject_fields = ("volume",)

    volume: str
    pvc: str
    owner_uid: str
    """The UID of the PVC that has or had the volume, or ""."""
    former_pvc: str | None
    """The name of that PVC, if the user has named it."""


class DeletePvc(Step, frozen=True):
    """Deletes a PVC. Kubernetes delays that for as long as a pod uses it."""

    key = "delete_pvc"
    words = Verb.DELETE, "PVC {0.pvc}"
    subject_fields = ("pvc",)

    pvc: str
    uid: str


class DeletePod(Step, frozen=True):
    """Deletes a pod, which the StatefulSet then creates again."""

    key = "delete_pod"
    words = Verb.DELETE, "pod {0.pod}", "it starts again with its next volume"

    uid: str
    given_up: frozenset[str] = frozenset()
    """The UIDs of the PVCs whose volumes may be destroyed, because of ``--delete``."""


class CreatePvc(Step, frozen=True):
    """Creates a PVC for a particular volume, or from a snapshot."""

    key = "create_pvc"
    words = Verb.CREATE, "PVC {0.pvc} from {0.source}"
    subject_fields = ("pvc", "source")

    pvc: str
    source: str
    """The name of the volume or the snapshot."""
    is_snapshot: bool
    manifest: bytes
    """The PVC in JSON, which unlike a dictionary lets the step be hashed."""


VolumeStep = (
    WriteTasks
    | KeepVolume
    | DestroyVolume
    | StopPods
    | ReserveVolume
    | DeletePvc
    | DeletePod
    | CreatePvc
)
