"""Carries out the steps of the ``volume`` commands.

Each step is a loop: read the object, stop if it is as wanted, and otherwise write. So every write
is verified, and a request whose response was lost does no harm. With ``dry_run``, the same code
asks Kubernetes whether it would allow the write.

Only one command at a time may change the volumes of a StatefulSet, because each relies on the
volumes that it leaves alone. A lock would outlive a killed command, so commands take turns instead:

1. A command *takes the turn* by writing a random text to the StatefulSet. That fails if any other
   command has written there since this one read what its plan and its checks are based on.
2. It then reads Kubernetes again, and so sees all that earlier commands have done.
3. Before each step, it verifies that the turn is still its own, and otherwise ends.

So a command that overtakes another one finds the same state as if that one had been killed.
"""

import secrets
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import assert_never

import msgspec

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import FORMER_PVC, KEPT, TURN, Inventory, notes_on
from couchdiscover.commands.volume.plan import endangered_pvcs
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.engine.history import Attempts
from couchdiscover.engine.session import Session
from couchdiscover.engine.waiting import ask_kubernetes
from couchdiscover.errors import Incomplete, NotReadyYet, TimedOut
from couchdiscover.kube.client import Conflict, OverQuota
from couchdiscover.kube.objects import Json, Pvc
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.kube.storage import Resource, Storage
from couchdiscover.kube.storage_objects import PersistentVolume, PodObject
from couchdiscover.output.log import LOGGER

_NOT_DELETED = "Kubernetes has not deleted PVC"
_DEAD_MACHINE = (
    "If its pod's machine is dead, see docs/how-to/volumes.md#a-kubernetes-node-is-dead."
)


class PlanApplier:
    """Applies the steps of one plan.

    ``inventory`` is the reading on which the plan is based, and ``read`` makes a new one. The
    methods raise TimedOut if a step does not take effect within ``--timeout``, and Incomplete if
    somebody else has changed an object in a way that the plan has not foreseen.
    """

    def __init__(
        self,
        session: Session,
        storage: Storage,
        inventory: Inventory,
        read: Callable[[], Inventory],
    ) -> None:
        self._session, self._storage = session, storage
        self._writer = _Writer(storage, inventory, read, dry_run=False)
        self._tester = _Writer(storage, inventory, read, dry_run=True)
        turn = steps.WriteTasks("", inventory.name, ((TURN, secrets.token_hex(8)),))
        self._turn = [turn] if inventory.statefulset else []

    def rehearse(self, plan: Iterable[VolumeStep]) -> None:
        """Raises Denied or InvalidConfig if Kubernetes would refuse a step. Changes nothing."""

        def try_out(step: VolumeStep) -> None:
            # These objections are expected while the old PVCs exist.
            with suppress(Conflict, OverQuota):
                self._tester.advance(step)

        for step in (*self._turn, *plan):
            ask_kubernetes(self._session, partial(try_out, step))

    def take_turn(self) -> None:
        """Makes any other command end at its next step."""
        for step in self._turn:
            ask_kubernetes(self._session, partial(self._complete, step))

    def verify_turn(self) -> None:
        """Raises Incomplete if another command has taken the turn."""
        ask_kubernetes(self._session, self._writer.verify_turn)

    def apply(self, plan: Iterable[VolumeStep]) -> None:
        """Applies the steps in order, and waits until the PVCs that they delete are gone."""
        session, deletions = self._session, list[steps.DeletePvc]()
        try:
            for step in plan:
                ask_kubernetes(session, partial(self._complete, step))
                session.history.attempts[step] = Attempts(count=1, changed=True)
                LOGGER.info(step.describe().completed)
                deletions += [step] if isinstance(step, steps.DeletePvc) else []
            for deletion in deletions:
                ask_kubernetes(session, partial(self._require_gone, deletion))
        except TimedOut as error:
            if _NOT_DELETED in str(error):  # for some seconds, that is normal
                raise TimedOut(f"{error} {_DEAD_MACHINE}") from None
            raise

    def _complete(self, step: VolumeStep) -> None:
        # The first call writes, and the second verifies that.
        if self._writer.advance(step) and (awaited := self._writer.advance(step)):
            raise NotReadyYet(awaited)

    def _require_gone(self, step: steps.DeletePvc) -> None:
        if (pvc := self._storage.pvcs.get(step.pvc)) and pvc.metadata.uid == step.uid:
            raise NotReadyYet(f"{_NOT_DELETED} {step.pvc} yet.")


class _Writer:
    """Brings one object closer to what a step wants. Raises the errors of ``Kube.call``."""

    def __init__(
        self,
        storage: Storage,
        inventory: Inventory,
        read: Callable[[], Inventory],
        *,
        dry_run: bool,
    ) -> None:
        self._storage, self._read, self._dry_run = storage, read, dry_run
        self._name, self._notes = inventory.name, inventory.notes
        """The StatefulSet, and its notes as we have last read or written them."""

    def advance(self, step: VolumeStep) -> str:
        """Returns "" if the step has taken effect, or else writes, and says what is missing."""
        if not (self._dry_run or isinstance(step, steps.WriteTasks)):
            self.verify_turn()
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
                return self._delete(self._storage.pvcs, step.pvc, step)
            case steps.DeletePod():
                return self._delete(self._storage.pods, step.pod, step)
            case steps.CreatePvc():
                return self._create(step)
            case _:
                assert_never(step)

    def verify_turn(self) -> None:
        """Raises Incomplete if another command has written to the StatefulSet."""
        statefulset = self._storage.statefulsets.get(self._name)
        self._require_turn(notes_on(statefulset) if statefulset else {})

    def _statefulset(self, name: str) -> StatefulSet:
        return self._storage.kube.statefulset(self._storage.namespace, name)

    def _require_turn(self, notes: Mapping[str, str]) -> None:
        if notes != self._notes:
            raise Incomplete(
                f"Another `couchdiscover volume` has begun to change StatefulSet {self._name}. "
                "Wait for its end, and look at `couchdiscover volume list` before you try again."
            )

    def _require_kept(self, step: VolumeStep) -> None:
        """Raises Incomplete if somebody has deleted a PVC since the plan, and the step frees it."""
        if not self._dry_run and (pvcs := endangered_pvcs(self._read(), step)):
            raise _changed_meanwhile(f"PVC {pvcs[0].metadata.name}")

    def _write_tasks(self, step: steps.WriteTasks) -> str:
        statefulset, annotations = self._statefulset(step.statefulset), dict(step.annotations)
        wanted = {key: text for key, text in (self._notes | annotations).items() if text}
        if notes_on(statefulset) == wanted:
            self._notes = wanted
            return ""
        self._require_turn(notes_on(statefulset))
        version = statefulset.metadata.resource_version
        changes = {"metadata": {"resourceVersion": version, "annotations": annotations}}
        self._storage.statefulsets.patch(step.statefulset, changes, dry_run=self._dry_run)
        return f"StatefulSet {step.statefulset} does not keep our annotations."

    def _stop(self, step: steps.StopPods) -> str:
        storage, statefulset = self._storage, self._statefulset(step.statefulset)
        if statefulset.spec.replicas:
            self._require_kept(step)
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
        return self._patch(volume, "Retain", {FORMER_PVC: step.former_pvc}, claimRef=claim)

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

    def _delete(
        self,
        resource: Resource[Pvc] | Resource[PodObject],
        name: str,
        step: steps.DeletePvc | steps.DeletePod,
    ) -> str:
        found = resource.get(name)
        if found is None or found.metadata.uid != step.uid or found.metadata.deletion_timestamp:
            return ""
        if isinstance(step, steps.DeletePod):
            self._require_kept(step)
        resource.delete(name, step.uid, dry_run=self._dry_run)
        return f"Kubernetes has not begun to delete {name}."

    def _create(self, step: steps.CreatePvc) -> str:
        pvc = None if self._dry_run else self._storage.pvcs.get(step.pvc)
        if pvc is None:
            self._storage.pvcs.create(msgspec.json.decode(step.manifest), dry_run=self._dry_run)
            return f"PVC {step.pvc} does not exist yet."
        if pvc.metadata.deletion_timestamp:
            return f"{_NOT_DELETED} {step.pvc} yet."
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
