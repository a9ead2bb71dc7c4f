"""What ``volume list`` shows, and which unused PVCs and volumes ``volume prune`` removes."""

from collections.abc import Collection, Iterable

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import (
    Inventory,
    keeper_of,
    note_of,
    stamp,
)
from couchdiscover.commands.volume.plan import Plan, delete_steps, keep_steps
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.diagnose.problems import PVC_DELETED, sentence
from couchdiscover.errors import Unsafe
from couchdiscover.kube.objects import Pvc
from couchdiscover.kube.storage_objects import PersistentVolume
from couchdiscover.output.listing import join_names
from couchdiscover.output.report import VolumeReport
from couchdiscover.settings import Settings


def report_volumes(inventory: Inventory, drained: Collection[str]) -> list[VolumeReport]:
    """Returns the rows of ``volume list``. ``drained`` is as for ``plan_prune``."""
    rows = []
    for pvc in inventory.own_pvcs:
        name = pvc.metadata.name
        pod = inventory.pod_of(name)
        if pvc.metadata.deletion_timestamp and pod in inventory.pods:
            need = "yes", "ITS PVC IS BEING DELETED"
        elif pod in inventory.expected_pods or pod in inventory.pods:
            need = "yes", "its pod uses it"
        elif inventory.replicas == 0:
            need = "yes", "the cluster is stopped"
        elif pvc.metadata.uid in drained:
            need = "no", "its pod was drained"
        else:
            need = "unknown", "no drain was recorded"
        volume, size = pvc.spec.volume_name or None, pvc.status.capacity.get("storage")
        rows.append(VolumeReport(pod, name, volume, size, *need))
    for name, kept in inventory.kept.items():
        note = note_of(kept)
        need = "no" if keeper_of(kept) == "prune" else "unknown", f"kept by {note or 'Kubernetes'}"
        if not kept.is_retained:
            need = "no", "being destroyed"
        pod, size = inventory.pod_of(kept.spec.claim_ref.name), kept.spec.capacity.get("storage")
        rows.append(VolumeReport(pod, None, name, size, *need))
    return sorted(rows, key=lambda row: (len(row.pod), row.pod, row.pvc is None, row.reason))


def warn_of_deleted_pvcs(inventory: Inventory) -> list[str]:
    """Names the rescue for the volumes whose PVCs Kubernetes deletes as soon as their pods stop."""
    pvcs = [pvc for pvc in inventory.own_pvcs if pvc.metadata.deletion_timestamp]
    if not (volumes := " ".join(filter(None, (pvc.spec.volume_name for pvc in pvcs)))):
        return []
    return [
        sentence(PVC_DELETED.text, dict.fromkeys((pvc.metadata.name for pvc in pvcs), "")),
        f"To rescue their volumes, run `couchdiscover volume attach {volumes} "
        f"-n {inventory.namespace} -s {inventory.name}`.",
    ]


def spare_pvcs(inventory: Inventory) -> list[Pvc]:
    """Returns the PVCs of the pods that a scale-down has removed. A stopped cluster has none."""
    taken = {*inventory.expected_pods, *inventory.pods}
    pvcs = inventory.own_pvcs if inventory.replicas else []
    return [pvc for pvc in pvcs if inventory.pod_of(pvc.metadata.name) not in taken]


def plan_prune(inventory: Inventory, settings: Settings, drained: Collection[str]) -> Plan:
    """Plans ``prune``. ``drained`` are the UIDs of the PVCs for which the nodes have evidence."""
    if settings.names:
        named = [destroy(inventory, volume) for volume in _named_kept(inventory, settings)]
        running = [step.pod for step in named if step.pod in inventory.expected_pods]
        return Plan(named, needs_refilled=running)
    pvcs = [pvc for pvc in spare_pvcs(inventory) if pvc.metadata.uid in drained]
    keeps = keep_steps(inventory, pvcs, f"prune {stamp(inventory.now)}")
    removal: list[VolumeStep] = [*keeps, *delete_steps(inventory, pvcs)]
    if not settings.delete:
        return Plan(removal, kept=[step.volume for step in keeps])
    # A volume is first kept as usual, so that a run which is stopped can be repeated or undone.
    volumes = [inventory.volumes[step.volume] for step in keeps]
    volumes += [v for v in inventory.kept.values() if keeper_of(v) == "prune" and v.is_retained]
    return Plan([*removal, *(destroy(inventory, volume) for volume in volumes)])


def _named_kept(inventory: Inventory, settings: Settings) -> list[PersistentVolume]:
    """Returns the kept volumes that the user has named, without those that are gone already."""
    present = [
        name for name in settings.names if name in inventory.volumes or name in inventory.pvcs
    ]
    if others := [name for name in present if name not in inventory.kept]:
        raise Unsafe(
            f"These are not kept volumes of StatefulSet {inventory.name}: {join_names(others)}. "
            "Name only volumes that `couchdiscover volume list` shows without a PVC."
        )
    return [inventory.kept[name] for name in present]


def destroy(inventory: Inventory, volume: PersistentVolume) -> steps.DestroyVolume:
    owner = volume.spec.claim_ref
    refuse_reserved([volume])  # Kubernetes would ignore the policy
    return steps.DestroyVolume(inventory.pod_of(owner.name), volume.metadata.name, owner.uid)


def refuse_reserved(volumes: Iterable[PersistentVolume]) -> None:
    """Raises Unsafe if a kept volume would go to the next PVC, as after a stopped ``attach``."""
    for volume in volumes:
        if not (owner := volume.spec.claim_ref).uid:
            raise Unsafe(
                f"Volume {volume.metadata.name} is reserved for PVC {owner.name}. Finish the "
                "`couchdiscover volume attach` that has reserved it."
            )
