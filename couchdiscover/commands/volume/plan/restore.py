"""The steps of ``volume restore``, which gives all pods new volumes from snapshots."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import (
    RESTORE_TASK,
    Inventory,
    Task,
    note_of,
    restore_after,
    stamp,
)
from couchdiscover.commands.volume.plan import (
    NEWER_DOCUMENTS_GO,
    Plan,
    claim_template,
    create_step,
    delete_steps,
    how_to_forget,
    keep_steps,
    kept_by,
    occupied_error,
    pod_for,
    pvcs_of_templates,
    stop_steps,
    task_record,
    volumes_by_uid,
    with_guards,
    write_tasks,
)
from couchdiscover.commands.volume.plan.prune import refuse_reserved
from couchdiscover.commands.volume.plan.replace import replaced_templates
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.diagnose.problems import sentence
from couchdiscover.errors import Incomplete, InvalidConfig
from couchdiscover.kube.objects import Pvc
from couchdiscover.kube.storage_objects import Snapshot
from couchdiscover.settings import Settings


def plan_restore(
    inventory: Inventory, settings: Settings, snapshots: Mapping[str, Snapshot | None]
) -> Plan:
    """Plans ``restore``. ``snapshots`` has an entry for each name, None if it does not exist."""
    templates = replaced_templates(inventory, settings)
    creations = [
        _create_from_snapshot(inventory, settings, templates[0], position, snapshots[name])
        for position, name in enumerate(settings.names)
    ]
    sources = {step.pvc: step.source for step in creations}
    # This includes pods that were added after the backup, which could repeat newer deletions.
    present = pvcs_of_templates(inventory, templates)
    refuse_reserved(v for v in inventory.kept.values() if v.spec.claim_ref.name in sources)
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
        raise occupied_error(inventory, old_pvcs[0])
    task = replace(task, old=task.old | volumes_by_uid(old_pvcs))
    tasks = {RESTORE_TASK: task} if inventory.statefulset else {}
    changes: list[VolumeStep] = [
        *write_tasks(inventory, tasks),
        *(outdate(inventory, old_pvcs, task) if creations or old_pvcs else ()),
        *stop_steps(inventory, present, restored),
        *delete_steps(inventory, old_pvcs),
        *creations,
    ]
    warnings = [NEWER_DOCUMENTS_GO.format("the snapshots")] if old_pvcs else []
    warnings += _warn_of_survivors(inventory, [step.pvc for step in creations], task)
    return Plan(with_guards(inventory, changes), kept_by(inventory, tasks), pods, warnings=warnings)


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
                f"{how_to_forget(inventory, RESTORE_TASK)}."
            )
    # The volumes of one cluster must get one note, even if two restores take them away.
    if task and any(pvc.metadata.uid in task.old for pvc in present):
        old = task.old | volumes_by_uid(present)
        return Task(task.began, old, settings.names, generation)
    return replace(
        task_record(inventory, RESTORE_TASK, settings.names, present), generation=generation
    )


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


def outdate(
    inventory: Inventory, old_pvcs: Iterable[Pvc], task: Task, returning: Collection[str] = ()
) -> list[steps.KeepVolume]:
    """Returns the steps that keep the volumes of a cluster that is about to get other data.

    The volumes that were kept earlier get a note, too, except for those that are ``returning``.
    They belong to the history that now ends, and would for example repeat its deletions.
    """
    note = f"restore {stamp(task.began)}"
    earlier = [
        steps.KeepVolume(pod_for(inventory, v), name, f"{note_of(v) or 'Kubernetes'} before {note}")
        for name, v in inventory.kept.items()
        if v.is_retained and v.spec.claim_ref.uid and not restore_after(v) and name not in returning
    ]
    return [*earlier, *keep_steps(inventory, old_pvcs, note)]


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
    spec = {"accessModes": ["ReadWriteOnce"], **claim_template(inventory, template).spec}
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
    return create_step(inventory, f"{template}-{pod}", name, spec)
