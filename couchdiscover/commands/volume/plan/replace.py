"""The steps of ``volume replace``, which gives pods empty volumes."""

from collections.abc import Sequence

from couchdiscover.commands.volume.inventory import (
    ATTACH_TASK,
    REPLACE_TASK,
    Inventory,
    Task,
    stamp,
)
from couchdiscover.commands.volume.plan import (
    Plan,
    delete_pods,
    delete_steps,
    how_to_forget,
    keep_steps,
    kept_by,
    pods_of,
    volumes_by_uid,
    with_guards,
    write_tasks,
)
from couchdiscover.commands.volume.plan.prune import destroy, refuse_reserved
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.objects import Pvc
from couchdiscover.output.listing import join_names
from couchdiscover.settings import Settings


def plan_replace(inventory: Inventory, settings: Settings) -> Plan:
    """Plans ``replace``. The StatefulSet creates the new PVCs, when it creates the pods again."""
    inventory.require_statefulset()
    templates = replaced_templates(inventory, settings)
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
            refuse_reserved(v for v in inventory.kept.values() if v.spec.claim_ref.name in names)
        task = tasks[annotation] = earlier or Task(inventory.now, volumes_by_uid(pvcs), templates)
        remaining = [pvc for pvc in pvcs if pvc.metadata.uid in task.old]
        if not remaining:
            warnings += [
                f"This only finishes the replacement of {pod} that began at {stamp(task.began)}. "
                f"To replace its new volume, too, first {how_to_forget(inventory, annotation)}."
            ]
        changes += keep_steps(inventory, remaining, f"replace {stamp(task.began)}")
        old_pvcs += remaining
    given_up = frozenset(volumes_by_uid(old_pvcs) if settings.delete else ())
    changes += [*delete_steps(inventory, old_pvcs), *delete_pods(inventory, old_pvcs, given_up)]
    changes, kept = [*write_tasks(inventory, tasks), *changes], kept_by(inventory, tasks)
    if settings.delete:
        changes += [destroy(inventory, inventory.volumes[name]) for name in kept]
    return Plan(
        with_guards(inventory, changes),
        kept=() if settings.delete else kept,
        pods=settings.names,
        needs_others=pods_of(inventory, old_pvcs),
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


def replaced_templates(inventory: Inventory, settings: Settings) -> tuple[str, ...]:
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
