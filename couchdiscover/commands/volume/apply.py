"""Carries out the steps of the ``volume`` commands.

Each step is a loop: read the object, stop if it is as wanted, and otherwise write. So every write
is verified, and a request whose response was lost does no harm. With ``dry_run``, the same code
asks Kubernetes whether it would allow the write.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import assert_never

import msgspec

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import FORMER_PVC, KEPT
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.engine.history import Attempts
from couchdiscover.engine.session import Session
from couchdiscover.engine.waiting import ask_kubernetes
from couchdiscover.errors import Incomplete, NotReadyYet
from couchdiscover.kube.client import Conflict, OverQuota
from couchdiscover.kube.objects import Json, Pvc
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.kube.storage import Resource, Storage
from couchdiscover.kube.storage_objects import PersistentVolume, PodObject
from couchdiscover.output.log import LOGGER


def rehearse(session: Session, storage: Storage, plan: Iterable[VolumeStep]) -> None:
    """Raises Denied or InvalidConfig if Kubernetes would refuse a step. Changes nothing."""

    def try_out(step: VolumeStep) -> None:
        # These objections are expected while the old PVCs exist.
        with suppress(Conflict, OverQuota):
            _Writer(storage, dry_run=True).advance(step)

    for step in plan:
        ask_kubernetes(session, partial(try_out, step))


def apply_plan(session: Session, storage: Storage, plan: Iterable[VolumeStep]) -> None:
    """Applies the steps in order, and waits until the PVCs that they delete are gone.

    Raises TimedOut if a step does not take effect within ``--timeout``, and Incomplete if somebody
    else has changed an object in a way that the plan has not foreseen.
    """
    writer, history = _Writer(storage, dry_run=False), session.history

    def complete(step: VolumeStep) -> None:
        # The first call writes, and the second verifies that.
        if writer.advance(step) and (awaited := writer.advance(step)):
            raise NotReadyYet(awaited)

    deletions = list[steps.DeletePvc]()
    for step in plan:
        ask_kubernetes(session, partial(complete, step))
        history.attempts[step] = Attempts(count=1, changed=True)
        LOGGER.info(step.describe().completed)
        deletions += [step] if isinstance(step, steps.DeletePvc) else []
    for deletion in deletions:
        ask_kubernetes(session, partial(_require_gone, storage, deletion))


def _require_gone(storage: Storage, step: steps.DeletePvc) -> None:
    if (pvc := storage.pvcs.get(step.pvc)) and pvc.metadata.uid == step.uid:
        raise NotReadyYet(_still_in_use(step.pvc))


def _still_in_use(pvc: str) -> str:
    return (
        f"Kubernetes has not deleted PVC {pvc} yet. If its pod's machine is dead, see "
        "docs/how-to/kubernetes-nodes.md."
    )


class _Writer:
    """Brings one object closer to what a step wants. Raises the errors of ``Kube.call``."""

    def __init__(self, storage: Storage, *, dry_run: bool) -> None:
        self._storage, self._dry_run = storage, dry_run

    def advance(self, step: VolumeStep) -> str:
        """Returns "" if the step has taken effect, or else writes, and says what is missing."""
        match step:
            case steps.WriteTasks():
                return self._write_tasks(step)
            case steps.StopPods():
                return self._stop(step)
            case steps.KeepVolume():
                return self._keep(step)
            case steps.DestroyVolume():
                return self._destroy(step)
            case steps.ReserveVolume():
                return self._reserve(step)
            case steps.DeletePvc():
                return self._delete(self._storage.pvcs, step.pvc, step.uid)
            case steps.DeletePod():
                return self._delete(self._storage.pods, step.pod, step.uid)
            case steps.CreatePvc():
                return self._create(step)
            case _:
                assert_never(step)

    def _statefulset(self, name: str) -> StatefulSet:
        return self._storage.kube.statefulset(self._storage.namespace, name)

    def _write_tasks(self, step: steps.WriteTasks) -> str:
        present = self._statefulset(step.statefulset).metadata.annotations
        if all(present.get(key) == text for key, text in step.annotations):
            return ""
        changes = {"metadata": {"annotations": dict(step.annotations)}}
        self._storage.statefulsets.patch(step.statefulset, changes, dry_run=self._dry_run)
        return f"StatefulSet {step.statefulset} does not keep our annotations."

    def _stop(self, step: steps.StopPods) -> str:
        storage, statefulset = self._storage, self._statefulset(step.statefulset)
        if statefulset.spec.replicas:
            storage.kube.set_replicas(storage.namespace, statefulset, 0, dry_run=self._dry_run)
        status = statefulset.status
        is_counted = status.observed_generation == statefulset.metadata.generation
        if is_counted and statefulset.spec.replicas == status.replicas == 0:
            return ""
        return f"StatefulSet {step.statefulset} still has pods. Suspend any tool that starts them."

    def _keep(self, step: steps.KeepVolume) -> str:
        volume = self._volume(step.volume)
        if volume.is_retained and volume.metadata.annotations.get(KEPT) == step.note:
            return ""
        return self._patch(volume, "Retain", {KEPT: step.note})

    def _destroy(self, step: steps.DestroyVolume) -> str:
        volume = self._storage.volumes.get(step.volume)
        if volume is None or not volume.is_retained:
            return ""
        if volume.spec.claim_ref.uid != step.owner_uid:
            raise _changed_meanwhile(f"volume {step.volume}")
        return self._patch(volume, "Delete", {})

    def _reserve(self, step: steps.ReserveVolume) -> str:
        volume = self._volume(step.volume)
        owner, namespace = volume.spec.claim_ref, self._storage.namespace
        has_former_owner = bool(owner.uid) and owner.uid == step.owner_uid
        if (owner.namespace, owner.name) == (namespace, step.pvc) and not has_former_owner:
            return ""
        if owner.uid != step.owner_uid:
            raise _changed_meanwhile(f"volume {step.volume}")
        claim = {"namespace": namespace, "name": step.pvc, "uid": None, "resourceVersion": None}
        notes = {KEPT: None, FORMER_PVC: step.former_pvc}
        return self._patch(volume, "Retain", notes, claimRef=claim)

    def _volume(self, name: str) -> PersistentVolume:
        if (volume := self._storage.volumes.get(name)) is None:
            raise _changed_meanwhile(f"volume {name}")
        return volume

    def _patch(
        self, volume: PersistentVolume, policy: str, notes: Mapping[str, str | None], **spec: Json
    ) -> str:
        """Changes a volume, provided that nobody else has since we have read it."""
        name, version = volume.metadata.name, volume.metadata.resource_version
        changes = {
            "metadata": {"resourceVersion": version, "annotations": notes},
            "spec": {"persistentVolumeReclaimPolicy": policy, **spec},
        }
        self._storage.volumes.patch(name, changes, dry_run=self._dry_run)
        return f"Volume {name} does not keep our change."

    def _delete(self, resource: Resource[Pvc] | Resource[PodObject], name: str, uid: str) -> str:
        found = resource.get(name)
        if found is None or found.metadata.uid != uid or found.metadata.deletion_timestamp:
            return ""
        resource.delete(name, uid, dry_run=self._dry_run)
        return f"Kubernetes has not begun to delete {name}."

    def _create(self, step: steps.CreatePvc) -> str:
        pvc = None if self._dry_run else self._storage.pvcs.get(step.pvc)
        if pvc is None:
            self._storage.pvcs.create(msgspec.json.decode(step.manifest), dry_run=self._dry_run)
            return f"PVC {step.pvc} does not exist yet."
        if pvc.metadata.deletion_timestamp:
            return _still_in_use(step.pvc)
        if step.is_snapshot:  # some storage creates the volume only for a pod, so do not wait
            is_ours, is_complete = pvc.snapshot == step.source, True
        else:  # if the StatefulSet was faster, its PVC should get the volume that we have reserved
            is_ours = pvc.spec.volume_name in ("", step.source)
            is_complete = pvc.status.phase == "Bound"
        if not is_ours:
            raise Incomplete(
                f"Kubernetes has created PVC {step.pvc} without {step.source}. Scale the "
                "StatefulSet to 0, suspend any tool that starts it, and run the command again."
            )
        return "" if is_complete else f"PVC {step.pvc} is not bound to volume {step.source} yet."


def _changed_meanwhile(subject: str) -> Incomplete:
    return Incomplete(f"Somebody has changed {subject} meanwhile. Run the command again.")
