"""Decides which steps each ``volume`` command takes, or raises the error that refuses it. No I/O.

Every plan follows the same order: keep a volume, and only then delete its PVC, or stop a pod whose
PVC somebody else has deleted (``endangered_pvcs``). It leaves out what is done already, so that a
repeated command continues where the last one was stopped.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import (
    ATTACH_TASK,
    FORMER_PVC,
    REPLACE_TASK,
    RESTORE_TASK,
    TURN,
    Inventory,
    Task,
    keeper_of,
    note_of,
    restore_after,
    stamp,
)
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.diagnose.problems import PVC_DELETED, sentence
from couchdiscover.errors import Incomplete, InvalidConfig, Unsafe
from couchdiscover.kube.objects import ClaimTemplate, Json, Pvc
from couchdiscover.kube.statefulset import OWN_LABEL
from couchdiscover.kube.storage_objects import PersistentVolume, Snapshot, bytes_of
from couchdiscover.output.listing import join_names
from couchdiscover.output.report import VolumeReport
from couchdiscover.settings import Settings

NEWER_DOCUMENTS_GO = (
    "Documents that are only on the present volumes will disappear from the cluster, such as all "
    "that are newer than {}."
)


class Plan(Struct, frozen=True):
    """What a command will do."""

    steps: Sequence[VolumeStep]
    kept: Sequence[str] = ()
    """The volumes that ``attach`` needs to undo it."""
    pods: Sequence[str] = ()
    """The pods whose volumes it changes."""
    needs_others: Sequence[str] = ()
    """The pods that lose a volume, and whose ranges the other nodes must therefore have."""
    needs_refilled: Sequence[str] = ()
    """The pods whose previous volumes are destroyed, so their present ones must be complete."""
    warnings: Sequence[str] = ()
    """What the user must know before agreeing to it."""
    replicas: int = 0
    """The number of pods to start after it has stopped them, or 0 if each PVC needs its pod."""


# --- list and prune ---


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
        named = [_destroy(inventory, volume) for volume in _named_kept(inventory, settings)]
        running = [step.pod for step in named if step.pod in inventory.expected_pods]
        return Plan(named, needs_refilled=running)
    pvcs = [pvc for pvc in spare_pvcs(inventory) if pvc.metadata.uid in drained]
    keeps = _keep(inventory, pvcs, f"prune {stamp(inventory.now)}")
    removal: list[VolumeStep] = [*keeps, *_delete(inventory, pvcs)]
    if not settings.delete:
        return Plan(removal, kept=[step.volume for step in keeps])
    # A volume is first kept as usual, so that a run which is stopped can be repeated or undone.
    volumes = [inventory.volumes[step.volume] for step in keeps]
    volumes += [v for v in inventory.kept.values() if keeper_of(v) == "prune" and v.is_retained]
    return Plan([*removal, *(_destroy(inventory, volume) for volume in volumes)])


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


def _destroy(inventory: Inventory, volume: PersistentVolume) -> steps.DestroyVolume:
    owner = volume.spec.claim_ref
    _refuse_reserved([volume])  # Kubernetes would ignore the policy
    return steps.DestroyVolume(inventory.pod_of(owner.name), volume.metadata.name, owner.uid)


def _refuse_reserved(volumes: Iterable[PersistentVolume]) -> None:
    """Raises Unsafe if a kept volume would go to the next PVC, as after a stopped ``attach``."""
    for volume in volumes:
        if not (owner := volume.spec.claim_ref).uid:
            raise Unsafe(
                f"Volume {volume.metadata.name} is reserved for PVC {owner.name}. Finish the "
                "`couchdiscover volume attach` that has reserved it."
            )


# --- replace ---


def plan_replace(inventory: Inventory, settings: Settings) -> Plan:
    """Plans ``replace``. The StatefulSet creates the new PVCs, when it creates the pods again."""
    inventory.require_statefulset()
    templates = _replaced_templates(inventory, settings)
    tasks, changes, old_pvcs = dict[str, Task](), list[VolumeStep](), list[Pvc]()
    warnings, attaching = list[str](), inventory.task(ATTACH_TASK)
    for pod in settings.names:
        names = [f"{template}-{pod}" for template in templates]
        pvcs = [inventory.pvcs[name] for name in names if name in inventory.pvcs]
        annotation = REPLACE_TASK + pod.rpartition("-")[2]
        earlier = _unfinished_replacement(inventory, annotation, templates, pvcs)
        if inventory.pod_of(names[0]) != pod or not (pvcs or earlier):
            raise InvalidConfig(
                f"StatefulSet {inventory.name} has no pod {pod} with a PVC. Run `couchdiscover "
                "volume list` to see its pods."
            )
        if attaching:  # otherwise the user has reserved an empty volume
            _refuse_reserved(v for v in inventory.kept.values() if v.spec.claim_ref.name in names)
        task = tasks[annotation] = earlier or Task(inventory.now, _volumes_by_uid(pvcs), templates)
        remaining = [pvc for pvc in pvcs if pvc.metadata.uid in task.old]
        if not remaining:
            warnings += [
                f"This only finishes the replacement of {pod} that began at {stamp(task.began)}. "
                f"To replace its new volume, too, first {_forget(inventory, annotation)}."
            ]
        changes += _keep(inventory, remaining, f"replace {stamp(task.began)}")
        old_pvcs += remaining
    given_up = frozenset(_volumes_by_uid(old_pvcs) if settings.delete else ())
    changes += [*_delete(inventory, old_pvcs), *_delete_pods(inventory, old_pvcs, given_up)]
    changes, kept = [*_write_tasks(inventory, tasks), *changes], _kept_by(inventory, tasks)
    if settings.delete:
        changes += [_destroy(inventory, inventory.volumes[name]) for name in kept]
    return Plan(
        _guarded(inventory, changes),
        kept=() if settings.delete else kept,
        pods=settings.names,
        needs_others=_pods_of(inventory, old_pvcs),
        warnings=warnings,
    )


def _unfinished_replacement(
    inventory: Inventory, annotation: str, templates: tuple[str, ...], pvcs: Sequence[Pvc]
) -> Task | None:
    """Returns the task for a pod with these PVCs, unless it has been Ready on its new volume."""
    if (task := inventory.task(annotation)) is None or task.sources != templates:
        return None
    has_old_pvc = any(pvc.metadata.uid in task.old for pvc in pvcs)
    return task if has_old_pvc or all(map(inventory.is_first_start, pvcs)) else None


def _replaced_templates(inventory: Inventory, settings: Settings) -> tuple[str, ...]:
    """Returns the template for the data, and the one for view indexes if they are separate.

    CouchDB keeps an index that is newer than its data, so that views would silently lack documents.
    """
    data, index = inventory.data_template(settings.container), settings.index_template
    if index == "none" or (index is None and inventory.templates == [data]):
        return (data,)
    if index is None or index == data or index not in inventory.templates:
        raise InvalidConfig(
            f"StatefulSet {inventory.name} has these volumeClaimTemplates: "
            f"{join_names(inventory.templates)}. Old view indexes must not stay, so set "
            f"--index-template to the one with the indexes, or to `none` if they are in {data}."
        )
    return data, index


# --- restore ---


def plan_restore(
    inventory: Inventory, settings: Settings, snapshots: Mapping[str, Snapshot | None]
) -> Plan:
    """Plans ``restore``. ``snapshots`` has an entry for each name, None if it does not exist."""
    templates = _replaced_templates(inventory, settings)
    creations = [
        _create_from_snapshot(inventory, settings, templates[0], position, snapshots[name])
        for position, name in enumerate(settings.names)
    ]
    sources = {step.pvc: step.source for step in creations}
    # This includes pods that were added after the backup, which could repeat newer deletions.
    present = _pvcs_of_templates(inventory, templates)
    _refuse_reserved(v for v in inventory.kept.values() if v.spec.claim_ref.name in sources)
    task = _restore_task(inventory, settings, present, sources)
    is_old = task.old if inventory.statefulset else ()
    restored = {
        pvc.metadata.name
        for pvc in present
        if pvc.metadata.uid not in is_old
        and pvc.snapshot == sources.get(pvc.metadata.name)
        and settings.storage_class in (None, pvc.spec.storage_class_name)
        and not pvc.metadata.deletion_timestamp
    }
    old_pvcs = [pvc for pvc in present if pvc.metadata.name not in restored]
    pods = [step.pod for step in creations]
    creations = [step for step in creations if step.pvc not in restored]
    if inventory.statefulset is None and old_pvcs:
        raise _occupied(inventory, old_pvcs[0])
    task = replace(task, old=task.old | _volumes_by_uid(old_pvcs))
    tasks = {RESTORE_TASK: task} if inventory.statefulset else {}
    changes: list[VolumeStep] = [
        *_write_tasks(inventory, tasks),
        *(_outdate(inventory, old_pvcs, task) if creations or old_pvcs else ()),
        *_stop(inventory, present, restored),
        *_delete(inventory, old_pvcs),
        *creations,
    ]
    warnings = [NEWER_DOCUMENTS_GO.format("the snapshots")] if old_pvcs else []
    warnings += _warn_of_survivors(inventory, [step.pvc for step in creations], task)
    return Plan(_guarded(inventory, changes), _kept_by(inventory, tasks), pods, warnings=warnings)


def _restore_task(
    inventory: Inventory, settings: Settings, present: Sequence[Pvc], sources: Mapping[str, str]
) -> Task:
    """Returns the restore that this one continues, or a new one. ``sources`` are by PVC.

    If pods have started since, an unfinished restore takes the ``present`` PVCs away, too, and a
    finished one raises Incomplete.
    """
    task, generation = inventory.task(RESTORE_TASK), inventory.stopped_generation
    if task and task.sources == settings.names:
        if task.generation == generation:
            return task
        new = {
            pvc.metadata.name: pvc.snapshot for pvc in present if pvc.metadata.uid not in task.old
        }
        if sources.items() <= new.items():
            raise Incomplete(
                f"These snapshots were restored at {stamp(task.began)}, and pods may have used the "
                "new volumes since. To restore them again, first "
                f"{_forget(inventory, RESTORE_TASK)}."
            )
    # The volumes of one cluster must get one note, even if two restores take them away.
    if task and any(pvc.metadata.uid in task.old for pvc in present):
        old = task.old | _volumes_by_uid(present)
        return Task(task.began, old, settings.names, generation)
    return replace(_task(inventory, RESTORE_TASK, settings.names, present), generation=generation)


def _warn_of_survivors(inventory: Inventory, pvcs: Collection[str], task: Task) -> list[str]:
    """Names the volumes that have outlived these PVCs, even in a namespace that is gone."""
    survivors = [
        name
        for name, volume in inventory.volumes.items()
        if volume.status.phase == "Released" and volume.is_retained
        if not note_of(volume) and name not in task.old.values()
        if volume.spec.claim_ref.name in {*pvcs} - inventory.pvcs.keys()
    ]
    text = (
        "These volumes have outlived their PVCs, and could have newer data than the snapshots: {}. "
        "To use them instead, see docs/how-to/restore.md#disaster-recovery."
    )
    return [sentence(text, dict.fromkeys(survivors, ""))] if survivors else []


def _outdate(
    inventory: Inventory, old_pvcs: Iterable[Pvc], task: Task, returning: Collection[str] = ()
) -> list[steps.KeepVolume]:
    """Returns the steps that keep the volumes of a cluster that is about to get other data.

    The volumes that were kept earlier get a note, too, except for those that are ``returning``.
    They belong to the history that now ends, and would for example repeat its deletions.
    """
    note = f"restore {stamp(task.began)}"
    earlier = [
        steps.KeepVolume(
            _pod_for(inventory, v), name, f"{note_of(v) or 'Kubernetes'} before {note}"
        )
        for name, v in inventory.kept.items()
        if v.is_retained and v.spec.claim_ref.uid and not restore_after(v) and name not in returning
    ]
    return [*earlier, *_keep(inventory, old_pvcs, note)]


def _create_from_snapshot(
    inventory: Inventory, settings: Settings, template: str, position: int, found: Snapshot | None
) -> steps.CreatePvc:
    name, pod = settings.names[position], inventory.pod_at(position)
    if found is None or found.metadata.deletion_timestamp:
        raise InvalidConfig(
            f"Cannot find VolumeSnapshot {name} in namespace {inventory.namespace}. Check the "
            "names with `kubectl get volumesnapshot`."
        )
    if not found.status.ready_to_use:
        raise Incomplete(f"VolumeSnapshot {name} is not ready. Wait for it, or use another backup.")
    spec = {"accessModes": ["ReadWriteOnce"], **_template(inventory, template).spec}
    for field in ("dataSourceRef", "selector", "volumeName"):
        spec.pop(field, None)
    spec["dataSource"] = {
        "apiGroup": "snapshot.storage.k8s.io",
        "kind": "VolumeSnapshot",
        "name": name,
    }
    if found.status.restore_size not in ("", "0"):
        spec["resources"] = {"requests": {"storage": found.status.restore_size}}
    elif "resources" not in spec:
        raise Incomplete(
            f"VolumeSnapshot {name} does not tell its size. Create the StatefulSet with 0 replicas "
            "first, whose template then sets the size."
        )
    if settings.storage_class:
        spec["storageClassName"] = settings.storage_class
    return _create(inventory, f"{template}-{pod}", name, spec)


# --- attach ---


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

    task = _task(inventory, ATTACH_TASK, volumes, taken)
    goes_back = task.goes_back or undoes_restore or (len(taken) == len(wanted) and not rest)
    task = replace(task, goes_back=goes_back, replicas=inventory.replicas or task.replicas)
    tasks = {ATTACH_TASK: task} if pending or task.old else {}
    stops = bool(pending) and (goes_back or _needs_stop(inventory, pending))
    keep = _keep(inventory, taken, f"attach {stamp(task.began)}")
    changes: list[VolumeStep] = [
        *(_write_tasks(inventory, tasks) if pending else ()),
        *(_outdate(inventory, taken, task, volumes) if goes_back and pending else keep),
        *(_stop(inventory, displaced) if stops else ()),
        *(_reserve(inventory, each) for each in pending),
        # The deletions come first, so that a quota has room.
        *_delete(inventory, [*displaced, *(each.former for each in wanted if each.former)]),
        *(() if stops else _delete_pods(inventory, displaced)),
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
    losing = _pods_of(inventory, (pvc for pvc in taken if pvc.spec.volume_name))
    checked = [] if undoes_restore else [pod for pod in losing if pod in inventory.expected_pods]
    return Plan(
        _guarded(inventory, changes),
        _kept_by(inventory, tasks),
        pods=[*dict.fromkeys(inventory.pod_of(each.pvc) for each in wanted)],
        needs_others=checked,
        warnings=[NEWER_DOCUMENTS_GO.format("the attached volumes")] if losing != checked else [],
        replicas=0 if undoes_restore else task.replicas,
    )


def _rest_of_cluster(inventory: Inventory, wanted: Sequence[_Attachment]) -> list[Pvc]:
    """Returns the PVCs of the other pods, from the templates that these volumes belong to."""
    targets = {each.pvc for each in wanted}
    alike = _pvcs_of_templates(inventory, {_template_of(inventory, name) for name in targets})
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
        pvc for pvc in rest if restores != {*map(restore_after, _volumes_of(inventory, [pvc]))}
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
        spec = _template(inventory, _template_of(inventory, each.pvc)).spec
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
        raise _occupied(inventory, displaced)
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
        found = _volumes_of(inventory, [pvc])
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
    _refuse_reserved(v for v in rivals if v.spec.claim_ref.name in targets)

    def set_of(volume: PersistentVolume) -> tuple[str, str]:
        is_of_whole_cluster = keeper_of(volume) == "restore"
        return note_of(volume), "" if is_of_whole_cluster else _pod_for(inventory, volume)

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
    return _create(inventory, each.pvc, name, spec)


# --- shared by the commands ---


def endangered_pvcs(inventory: Inventory, step: VolumeStep) -> list[Pvc]:
    """Returns the PVCs whose volumes Kubernetes could destroy, because this step stops their pods.

    Kubernetes delays the deletion of a PVC for as long as a pod uses it. So after a mistaken
    ``kubectl delete pvc``, the data lasts exactly until the pod stops, unless the volume is kept.
    Each plan keeps these volumes first, and ``apply.py`` asks again right before such a step.
    """
    if isinstance(step, steps.DeletePod):
        pods, given_up = [step.pod], step.given_up
    elif isinstance(step, steps.StopPods):
        pods, given_up = _pods_of(inventory, inventory.own_pvcs), frozenset()
    else:
        return []
    used = {name for pod in pods if pod in inventory.pods for name in inventory.pods[pod].pvcs}
    return [
        pvc
        for name, pvc in inventory.pvcs.items()
        if name in used and pvc.metadata.deletion_timestamp and pvc.metadata.uid not in given_up
        if not (
            inventory.sees_volumes and all(v.is_retained for v in _volumes_of(inventory, [pvc]))
        )
    ]


def _guarded(inventory: Inventory, changes: Sequence[VolumeStep]) -> list[VolumeStep]:
    """Puts steps in front that keep the volumes of the ``endangered_pvcs``, or raises Unsafe."""
    pvcs = [pvc for step in changes for pvc in endangered_pvcs(inventory, step)]
    if pvcs and not inventory.sees_volumes:
        raise Unsafe(
            f"PVC {pvcs[0].metadata.name} is being deleted, and its data could go when its pod "
            "stops. Ask somebody who may change PersistentVolumes to rescue it."
        )
    planned = {step.volume for step in changes if isinstance(step, steps.KeepVolume) and step.note}
    rescues = (step for step in _keep(inventory, pvcs, None) if step.volume not in planned)
    return [*rescues, *changes]


def others_relied_on(inventory: Inventory, pods: Collection[str]) -> list[Pvc]:
    """Returns the PVCs of the running pods that must have the data of these pods."""
    others = {*inventory.expected_pods}.difference(pods) if pods else set()
    return [pvc for pvc in inventory.own_pvcs if inventory.pod_of(pvc.metadata.name) in others]


def _write_tasks(inventory: Inventory, tasks: Mapping[str, Task]) -> list[steps.WriteTasks]:
    """Returns the step that stores tasks on the StatefulSet, unless they are there already.

    It removes all other tasks, which this command overtakes. Only replacements can coexist.
    """
    if inventory.statefulset is None:
        return []
    staying = (TURN, REPLACE_TASK) if all(REPLACE_TASK in key for key in tasks) else TURN
    present = inventory.notes
    wanted: dict[str, str | None] = {key: None for key in present if not key.startswith(staying)}
    wanted |= {key: msgspec.json.encode(task).decode() for key, task in tasks.items()}
    changes = tuple((key, text) for key, text in wanted.items() if present.get(key) != text)
    return [steps.WriteTasks("", inventory.name, changes)] if changes else []


def _forget(inventory: Inventory, annotation: str) -> str:
    """Returns the advice after which the next command no longer counts as a repetition."""
    return f"run `kubectl annotate -n {inventory.namespace} sts {inventory.name} {annotation}-`"


def _pods_of(inventory: Inventory, pvcs: Iterable[Pvc]) -> list[str]:
    return [*dict.fromkeys(inventory.pod_of(pvc.metadata.name) for pvc in pvcs)]


def _pod_for(inventory: Inventory, volume: PersistentVolume) -> str:
    return inventory.pod_of(volume.spec.claim_ref.name)


def _template_of(inventory: Inventory, pvc: str) -> str:
    return pvc.removesuffix(f"-{inventory.pod_of(pvc)}")


def _pvcs_of_templates(inventory: Inventory, templates: Collection[str]) -> list[Pvc]:
    return [p for p in inventory.own_pvcs if _template_of(inventory, p.metadata.name) in templates]


def _volumes_of(inventory: Inventory, pvcs: Iterable[Pvc]) -> list[PersistentVolume]:
    """Returns the volumes that these PVCs name, as far as they exist."""
    return [volume for pvc in pvcs if (volume := inventory.volumes.get(pvc.spec.volume_name))]


def _volumes_by_uid(pvcs: Iterable[Pvc]) -> dict[str, str]:
    return {pvc.metadata.uid: pvc.spec.volume_name for pvc in pvcs}


def _task(
    inventory: Inventory, annotation: str, sources: tuple[str, ...], old_pvcs: Iterable[Pvc]
) -> Task:
    """Returns the task to take PVCs away, which extends an unfinished one with the same sources."""
    task = inventory.task(annotation)
    if task is None or task.sources != sources:
        task = Task(inventory.now, {}, sources)
    return replace(task, old=task.old | _volumes_by_uid(old_pvcs))


def _kept_by(inventory: Inventory, tasks: Mapping[str, Task]) -> list[str]:
    """Returns the volume that each PVC name had first, before any that a stopped run has left."""
    first = dict[str, str]()
    for name in (name for task in tasks.values() for name in task.old.values()):
        if volume := inventory.volumes.get(name):
            first.setdefault(volume.spec.claim_ref.name, name)
    return [*first.values()]


def _keep(inventory: Inventory, pvcs: Iterable[Pvc], note: str | None) -> list[steps.KeepVolume]:
    """Returns the steps that keep the volumes of these PVCs.

    That also protects their snapshots, which some storage systems delete together with a volume
    (longhorn/longhorn#4083).
    """
    return [
        steps.KeepVolume(_pod_for(inventory, volume), volume.metadata.name, note)
        for pvc in pvcs
        for volume in _volumes_of(inventory, [pvc])
        if inventory.pvc_with(volume) is pvc
    ]


def _delete(inventory: Inventory, pvcs: Iterable[Pvc]) -> list[steps.DeletePvc]:
    """Returns the steps that delete PVCs. Raises Unsafe if any pod but their own uses one."""
    deletions = []
    for pvc in pvcs:
        name = pvc.metadata.name
        own = inventory.pod_of(name) if inventory.statefulset else ""
        if users := [
            user for user, pod in inventory.pods.items() if name in pod.pvcs and user != own
        ]:
            advice = "Remove that pod"
            if pvc.metadata.deletion_timestamp:  # its volume could go with the pod
                advice = "Stop no pod, create the pod's StatefulSet again"
            raise Unsafe(
                f"Pod {users[0]} still uses PVC {name}, and two nodes on one volume would destroy "
                f"its files. {advice}, and run the command again."
            )
        deletions.append(steps.DeletePvc(own, name, pvc.metadata.uid))
    return deletions


def _delete_pods(
    inventory: Inventory, pvcs: Iterable[Pvc], given_up: frozenset[str] = frozenset()
) -> list[steps.DeletePod]:
    pods = (inventory.pods[name] for name in _pods_of(inventory, pvcs) if name in inventory.pods)
    return [steps.DeletePod(pod.metadata.name, pod.metadata.uid, given_up) for pod in pods]


def _stop(
    inventory: Inventory, replaced: Collection[Pvc], spared: Collection[str] = ()
) -> list[steps.StopPods]:
    """Returns the step that stops all pods, unless they are gone.

    Raises Unsafe if Kubernetes would then delete a PVC whose volume we have not kept: one that is
    not ``replaced``, or whose name is in ``spared``.
    """
    statefulset = inventory.statefulset
    if statefulset is None or not (inventory.replicas or statefulset.created_count):
        return []
    if statefulset.deletes_pvcs and (spared or any(p not in replaced for p in inventory.own_pvcs)):
        raise Unsafe(
            "The pods have to stop, and Kubernetes would then delete PVCs that should stay. Set "
            "`whenScaled: Retain` in the StatefulSet's persistentVolumeClaimRetentionPolicy first."
        )
    return [steps.StopPods("", inventory.name)]


def _template(inventory: Inventory, name: str) -> ClaimTemplate:
    templates = inventory.statefulset.spec.volume_claim_templates if inventory.statefulset else ()
    return next((each for each in templates if each.metadata.name == name), ClaimTemplate())


def _create(inventory: Inventory, name: str, source: str, spec: Json) -> steps.CreatePvc:
    """Returns the step that creates a PVC, with the labels that the StatefulSet would give it."""
    pod = inventory.pod_of(name)
    template = _template(inventory, _template_of(inventory, name)).metadata
    selector = inventory.statefulset.spec.selector.match_labels if inventory.statefulset else {}
    labels = {**template.labels, **selector, OWN_LABEL: inventory.name}
    metadata = {"name": name, "labels": labels, "annotations": template.annotations}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
    return steps.CreatePvc(pod, name, source, "dataSource" in spec, msgspec.json.encode(pvc))


def _occupied(inventory: Inventory, pvc: Pvc) -> Unsafe:
    """Returns the error for a PVC that is in the way, and that no plan takes away unasked."""
    name = pvc.metadata.name
    advice = "Check --statefulset and --namespace, or create the StatefulSet with 0 replicas first."
    if inventory.statefulset:
        advice = (
            "If that is the right StatefulSet, scale it to 0, and run `couchdiscover volume "
            f"replace {inventory.pod_of(name)} --accept-data-loss` first."
        )
    return Unsafe(f"PVC {name} exists already, and could have data. {advice}")
