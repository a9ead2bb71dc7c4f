"""The steps of ``volume attach``, which gives pods volumes that exist already."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import (
    ATTACH_TASK,
    FORMER_PVC,
    Inventory,
    keeper_of,
    note_of,
    restore_after,
    stamp,
)
from couchdiscover.commands.volume.plan import (
    NEWER_DOCUMENTS_GO,
    Plan,
    claim_template,
    create_step,
    delete_pods,
    delete_steps,
    keep_steps,
    kept_by,
    occupied_error,
    pod_for,
    pods_of,
    pvcs_of_templates,
    stop_steps,
    task_record,
    template_of,
    volumes_of_pvcs,
    with_guards,
    write_tasks,
)
from couchdiscover.commands.volume.plan.prune import refuse_reserved
from couchdiscover.commands.volume.plan.restore import outdate
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.errors import InvalidConfig, Unsafe
from couchdiscover.kube.objects import Pvc
from couchdiscover.kube.storage_objects import PersistentVolume, bytes_of
from couchdiscover.output.listing import join_names
from couchdiscover.settings import Settings


class _Attachment(Struct, frozen=True):
    """A volume that the user has named, and where it goes."""

    volume: PersistentVolume
    pvc: str
    """The name of the StatefulSet's PVC that gets it."""
    former: Pvc | None
    """The PVC under another name that has it now."""
    displaced: Pvc | None
    """The PVC that has the wanted name now, and has to make room."""


def plan_attach(inventory: Inventory, settings: Settings) -> Plan:
    """Plans ``attach``."""
    wanted = [_attachment(inventory, settings, at) for at in range(len(settings.names))]
    _require_whole_set(inventory, wanted)
    volumes = tuple(sorted(each.volume.metadata.name for each in wanted))
    pending = [each for each in wanted if each.displaced or not _is_attached(inventory, each)]
    # A restore that was given up leaves its note on volumes that have never left their pods.
    kept = [each.volume for each in pending if not inventory.pvc_with(each.volume)]
    undoes_restore = any(map(restore_after, kept))
    rest = _rest_of_cluster(inventory, wanted)
    displaced = [each.displaced for each in wanted if each.displaced]
    displaced += _newer_than_restore(inventory, pending, rest) if undoes_restore else []
    taken = [pvc for pvc in displaced if pvc.spec.volume_name not in volumes]

    task = task_record(inventory, ATTACH_TASK, volumes, taken)
    goes_back = task.goes_back or undoes_restore or (len(taken) == len(wanted) and not rest)
    task = replace(task, goes_back=goes_back, replicas=inventory.replicas or task.replicas)
    tasks = {ATTACH_TASK: task} if pending or task.old else {}
    stops = bool(pending) and (goes_back or _needs_stop(inventory, pending))
    keep = keep_steps(inventory, taken, f"attach {stamp(task.began)}")
    changes: list[VolumeStep] = [
        *(write_tasks(inventory, tasks) if pending else ()),
        *(outdate(inventory, taken, task, volumes) if goes_back and pending else keep),
        *(stop_steps(inventory, displaced) if stops else ()),
        *(_reserve(inventory, each) for each in pending),
        # The deletions come first, so that a quota has room.
        *delete_steps(inventory, [*displaced, *(each.former for each in wanted if each.former)]),
        *(() if stops else delete_pods(inventory, displaced)),
        *(_create_for_volume(inventory, each) for each in pending),
        # Until here, a repeated command needs the notes.
        *(
            steps.MarkInUse(inventory.pod_of(each.pvc), each.volume.metadata.name, None)
            for each in wanted
            if note_of(each.volume)
        ),
    ]
    if tasks and inventory.statefulset:
        changes.append(steps.WriteTasks("", inventory.name, ((ATTACH_TASK, None),)))

    # Like a restore, its undo is meant to give up the present data, so it asks no node.
    losing = pods_of(inventory, (pvc for pvc in taken if pvc.spec.volume_name))
    checked = [] if undoes_restore else [pod for pod in losing if pod in inventory.expected_pods]
    return Plan(
        with_guards(inventory, changes),
        kept_by(inventory, tasks),
        pods=[*dict.fromkeys(inventory.pod_of(each.pvc) for each in wanted)],
        needs_others=checked,
        warnings=[NEWER_DOCUMENTS_GO.format("the attached volumes")] if losing != checked else [],
        replicas=0 if undoes_restore else task.replicas,
    )


def _rest_of_cluster(inventory: Inventory, wanted: Sequence[_Attachment]) -> list[Pvc]:
    """Returns the PVCs of the other pods, from the templates that these volumes belong to."""
    targets = {each.pvc for each in wanted}
    alike = pvcs_of_templates(inventory, {template_of(inventory, name) for name in targets})
    return [pvc for pvc in alike if pvc.metadata.name not in targets]


def _newer_than_restore(
    inventory: Inventory, pending: Sequence[_Attachment], rest: Sequence[Pvc]
) -> list[Pvc]:
    """Returns those of the ``rest`` that must go when volumes from before a restore return.

    The two would mix otherwise: an old volume can repeat the deletion of a restored database, and
    the other way round. Raises Unsafe unless these volumes can stand for the whole cluster.
    """
    restores = {restore_after(each.volume) for each in pending}
    # A stopped command can have left, or already returned, a part of the same set.
    newer = [
        pvc for pvc in rest if restores != {*map(restore_after, volumes_of_pvcs(inventory, [pvc]))}
    ]
    is_whole = all(keeper_of(each.volume) == "restore" for each in pending)
    if len(restores) > 1 or (newer and not is_whole):
        name = next(each.volume.metadata.name for each in pending if restore_after(each.volume))
        raise Unsafe(
            f"Volume {name} is from before a restore, so it could repeat deletions that the "
            "restore has undone. Attach it only with volumes of that time for all other pods."
        )
    return newer


def _needs_stop(inventory: Inventory, pending: Sequence[_Attachment]) -> bool:
    """Whether all pods must stop, although the cluster as a whole keeps its data.

    If several pods get other volumes, one that still ran on its present volume would pass that data
    on to the others. And a running StatefulSet would be first to create a PVC, which gets a new
    volume if it asks for more than the attached one has.
    """

    def is_too_small(each: _Attachment) -> bool:
        spec = claim_template(inventory, template_of(inventory, each.pvc)).spec
        asked = spec.get("resources", {}).get("requests", {}).get("storage", "")
        return bytes_of(each.volume.spec.capacity.get("storage", "")) < bytes_of(str(asked))

    pods = {inventory.pod_of(each.pvc) for each in pending if each.displaced}
    starting = (each for each in pending if inventory.pod_of(each.pvc) in inventory.expected_pods)
    is_alone = bool(pods) and inventory.replicas <= 1
    return len(pods) > 1 or is_alone or any(map(is_too_small, starting))


def _attachment(inventory: Inventory, settings: Settings, position: int) -> _Attachment:
    """Finds the volume for one argument, and the PVC that gets it."""
    name = settings.names[position]
    volume = _find_volume(inventory, name)
    owner, holder = volume.spec.claim_ref, inventory.pvc_with(volume)
    if volume.status.phase == "Bound" and owner.namespace != inventory.namespace:
        raise Unsafe(
            f"Volume {volume.metadata.name} belongs to PVC {owner.name} in namespace "
            f"{owner.namespace}. Name a volume of this namespace, or one without a PVC."
        )
    if volume.metadata.deletion_timestamp or not (holder or volume.is_retained):
        raise Unsafe(f"Volume {volume.metadata.name} is being destroyed. Restore a backup instead.")
    by_position = f"{inventory.data_template(settings.container)}-{inventory.pod_at(position)}"
    target = owner.name if inventory.pod_of(owner.name) else by_position
    displaced = inventory.pvcs.get(target)
    if displaced and _will_have(displaced, volume):
        displaced = None
    # Only a volume that returns to its own pod may push another one aside.
    if displaced and (owner.namespace, owner.name) != (inventory.namespace, target):
        raise occupied_error(inventory, displaced)
    former = inventory.pvcs.get(name, holder)
    if former and former.metadata.name == target:
        former = None
    return _Attachment(volume, target, former, displaced)


def _will_have(pvc: Pvc, volume: PersistentVolume) -> bool:
    """Whether a PVC asks for this volume, and is neither being deleted nor has lost it."""
    is_usable = not pvc.metadata.deletion_timestamp and pvc.status.phase != "Lost"
    return is_usable and pvc.spec.volume_name == volume.metadata.name


def _find_volume(inventory: Inventory, name: str) -> PersistentVolume:
    """Returns the volume with this name, or that of the PVC which has or had this name."""
    if pvc := inventory.pvcs.get(name):
        found = volumes_of_pvcs(inventory, [pvc])
    elif name in inventory.volumes:
        found = [inventory.volumes[name]]
    else:
        found = [
            volume
            for volume in inventory.volumes.values()
            if volume.metadata.annotations.get(FORMER_PVC) == f"{inventory.namespace}/{name}"
            and inventory.pod_of(volume.spec.claim_ref.name)
        ]
    if len(found) != 1:
        raise InvalidConfig(
            f"{name} is neither a volume, nor a PVC with a volume in namespace "
            f"{inventory.namespace}. Check the names with `kubectl get pv,pvc`."
        )
    return found[0]


def _require_whole_set(inventory: Inventory, wanted: Sequence[_Attachment]) -> None:
    """Refuses volumes that compete for a pod, or only some of those that belong together."""
    targets = [each.pvc for each in wanted]
    names = [*targets, *(each.volume.metadata.name for each in wanted)]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise InvalidConfig(f"Two of the names lead to {repeated[0]}. Remove one of them.")

    rivals = (v for name, v in inventory.kept.items() if name not in names)
    refuse_reserved(v for v in rivals if v.spec.claim_ref.name in targets)

    def set_of(volume: PersistentVolume) -> tuple[str, str]:
        is_of_whole_cluster = keeper_of(volume) == "restore"
        return note_of(volume), "" if is_of_whole_cluster else pod_for(inventory, volume)

    sets = {set_of(each.volume) for each in wanted if note_of(each.volume)}
    siblings = (v for v in inventory.kept.values() if v.is_retained and set_of(v) in sets)
    if missing := [v.metadata.name for v in siblings if v.spec.claim_ref.name not in targets]:
        raise Unsafe(
            "The volumes of one pod, or from before a restore, must return together, or old and "
            f"new data would mix. Add these: {join_names(missing, ' ', shown=len(missing))}."
        )


def _is_attached(inventory: Inventory, attachment: _Attachment) -> bool:
    holder = inventory.pvc_with(attachment.volume)
    return bool(
        holder and holder.metadata.name == attachment.pvc and holder.status.phase == "Bound"
    )


def _reserve(inventory: Inventory, each: _Attachment) -> steps.ReserveVolume:
    holder = inventory.pvc_with(each.volume)
    # A repeated run must not free the volume again, because its new PVC would then count as lost.
    is_new_owner = holder and holder.metadata.name == each.pvc and holder is not each.displaced
    return steps.ReserveVolume(
        inventory.pod_of(each.pvc),
        each.volume.metadata.name,
        each.pvc,
        owner_uid="" if is_new_owner else each.volume.spec.claim_ref.uid,
        former_pvc=f"{inventory.namespace}/{each.former.metadata.name}" if each.former else None,
    )


def _create_for_volume(inventory: Inventory, each: _Attachment) -> steps.CreatePvc:
    name, volume = each.volume.metadata.name, each.volume.spec
    spec = {
        "volumeName": name,
        "accessModes": volume.access_modes,
        "storageClassName": volume.storage_class_name,
        "volumeAttributesClassName": volume.volume_attributes_class_name,
        "volumeMode": volume.volume_mode,
        "resources": {"requests": volume.capacity},
    }
    return create_step(inventory, each.pvc, name, spec)
