"""Decides which steps each ``volume`` command takes, or raises the error that refuses it. No I/O.

Every plan follows the same order: keep a volume, and only then delete its PVC, or stop a pod whose
PVC somebody else has deleted (``endangered_pvcs``). It leaves out what is done already, so that a
repeated command continues where the last one was stopped.

Each command has a module here, and this one has what they share.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec
from msgspec import Struct

from couchdiscover.commands.volume import steps
from couchdiscover.commands.volume.inventory import (
    REPLACE_TASK,
    TURN,
    Inventory,
    Task,
)
from couchdiscover.commands.volume.steps import VolumeStep
from couchdiscover.errors import Unsafe
from couchdiscover.kube.objects import ClaimTemplate, Json, Pvc
from couchdiscover.kube.statefulset import OWN_LABEL
from couchdiscover.kube.storage_objects import PersistentVolume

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


def endangered_pvcs(inventory: Inventory, step: VolumeStep) -> list[Pvc]:
    """Returns the PVCs whose volumes Kubernetes could destroy, because this step stops their pods.

    Kubernetes delays the deletion of a PVC for as long as a pod uses it. So after a mistaken
    ``kubectl delete pvc``, the data lasts exactly until the pod stops, unless the volume is kept.
    Each plan keeps these volumes first, and ``apply.py`` asks again right before such a step.
    """
    if isinstance(step, steps.DeletePod):
        pods, given_up = [step.pod], step.given_up
    elif isinstance(step, steps.StopPods):
        pods, given_up = pods_of(inventory, inventory.own_pvcs), frozenset()
    else:
        return []
    used = {name for pod in pods if pod in inventory.pods for name in inventory.pods[pod].pvcs}
    return [
        pvc
        for name, pvc in inventory.pvcs.items()
        if name in used and pvc.metadata.deletion_timestamp and pvc.metadata.uid not in given_up
        if not (
            inventory.sees_volumes and all(v.is_retained for v in volumes_of_pvcs(inventory, [pvc]))
        )
    ]


def with_guards(inventory: Inventory, changes: Sequence[VolumeStep]) -> list[VolumeStep]:
    """Puts steps in front that keep the volumes of the ``endangered_pvcs``, or raises Unsafe."""
    pvcs = [pvc for step in changes for pvc in endangered_pvcs(inventory, step)]
    if pvcs and not inventory.sees_volumes:
        raise Unsafe(
            f"PVC {pvcs[0].metadata.name} is being deleted, and its data could go when its pod "
            "stops. Ask somebody who may change PersistentVolumes to rescue it."
        )
    planned = {step.volume for step in changes if isinstance(step, steps.KeepVolume) and step.note}
    rescues = (step for step in keep_steps(inventory, pvcs, None) if step.volume not in planned)
    return [*rescues, *changes]


def others_relied_on(inventory: Inventory, pods: Collection[str]) -> list[Pvc]:
    """Returns the PVCs of the running pods that must have the data of these pods."""
    others = {*inventory.expected_pods}.difference(pods) if pods else set()
    return [pvc for pvc in inventory.own_pvcs if inventory.pod_of(pvc.metadata.name) in others]


def write_tasks(inventory: Inventory, tasks: Mapping[str, Task]) -> list[steps.WriteTasks]:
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


def how_to_forget(inventory: Inventory, annotation: str) -> str:
    """Returns the advice after which the next command no longer counts as a repetition."""
    return f"run `kubectl annotate -n {inventory.namespace} sts {inventory.name} {annotation}-`"


def pods_of(inventory: Inventory, pvcs: Iterable[Pvc]) -> list[str]:
    return [*dict.fromkeys(inventory.pod_of(pvc.metadata.name) for pvc in pvcs)]


def pod_for(inventory: Inventory, volume: PersistentVolume) -> str:
    return inventory.pod_of(volume.spec.claim_ref.name)


def template_of(inventory: Inventory, pvc: str) -> str:
    return pvc.removesuffix(f"-{inventory.pod_of(pvc)}")


def pvcs_of_templates(inventory: Inventory, templates: Collection[str]) -> list[Pvc]:
    return [p for p in inventory.own_pvcs if template_of(inventory, p.metadata.name) in templates]


def volumes_of_pvcs(inventory: Inventory, pvcs: Iterable[Pvc]) -> list[PersistentVolume]:
    """Returns the volumes that these PVCs name, as far as they exist."""
    return [volume for pvc in pvcs if (volume := inventory.volumes.get(pvc.spec.volume_name))]


def volumes_by_uid(pvcs: Iterable[Pvc]) -> dict[str, str]:
    return {pvc.metadata.uid: pvc.spec.volume_name for pvc in pvcs}


def task_record(
    inventory: Inventory, annotation: str, sources: tuple[str, ...], old_pvcs: Iterable[Pvc]
) -> Task:
    """Returns the task to take PVCs away, which extends an unfinished one with the same sources."""
    task = inventory.task(annotation)
    if task is None or task.sources != sources:
        task = Task(inventory.now, {}, sources)
    return msgspec.structs.replace(task, old=task.old | volumes_by_uid(old_pvcs))


def kept_by(inventory: Inventory, tasks: Mapping[str, Task]) -> list[str]:
    """Returns the volume that each PVC name had first, before any that a stopped run has left."""
    first = dict[str, str]()
    for name in (name for task in tasks.values() for name in task.old.values()):
        if volume := inventory.volumes.get(name):
            first.setdefault(volume.spec.claim_ref.name, name)
    return [*first.values()]


def keep_steps(
    inventory: Inventory, pvcs: Iterable[Pvc], note: str | None
) -> list[steps.KeepVolume]:
    """Returns the steps that keep the volumes of these PVCs.

    That also protects their snapshots, which some storage systems delete together with a volume
    (longhorn/longhorn#4083).
    """
    return [
        steps.KeepVolume(pod_for(inventory, volume), volume.metadata.name, note)
        for pvc in pvcs
        for volume in volumes_of_pvcs(inventory, [pvc])
        if inventory.pvc_with(volume) is pvc
    ]


def delete_steps(inventory: Inventory, pvcs: Iterable[Pvc]) -> list[steps.DeletePvc]:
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


def delete_pods(
    inventory: Inventory, pvcs: Iterable[Pvc], given_up: frozenset[str] = frozenset()
) -> list[steps.DeletePod]:
    pods = (inventory.pods[name] for name in pods_of(inventory, pvcs) if name in inventory.pods)
    return [steps.DeletePod(pod.metadata.name, pod.metadata.uid, given_up) for pod in pods]


def stop_steps(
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


def claim_template(inventory: Inventory, name: str) -> ClaimTemplate:
    templates = inventory.statefulset.spec.volume_claim_templates if inventory.statefulset else ()
    return next((each for each in templates if each.metadata.name == name), ClaimTemplate())


def create_step(inventory: Inventory, name: str, source: str, spec: Json) -> steps.CreatePvc:
    """Returns the step that creates a PVC, with the labels that the StatefulSet would give it."""
    pod = inventory.pod_of(name)
    template = claim_template(inventory, template_of(inventory, name)).metadata
    selector = inventory.statefulset.spec.selector.match_labels if inventory.statefulset else {}
    labels = {**template.labels, **selector, OWN_LABEL: inventory.name}
    metadata = {"name": name, "labels": labels, "annotations": template.annotations}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
    return steps.CreatePvc(pod, name, source, "dataSource" in spec, msgspec.json.encode(pvc))


def occupied_error(inventory: Inventory, pvc: Pvc) -> Unsafe:
    """Returns the error for a PVC that is in the way, and that no plan takes away unasked."""
    name = pvc.metadata.name
    advice = "Check --statefulset and --namespace, or create the StatefulSet with 0 replicas first."
    if inventory.statefulset:
        advice = (
            "If that is the right StatefulSet, scale it to 0, and run `couchdiscover volume "
            f"replace {inventory.pod_of(name)} --accept-data-loss` first."
        )
    return Unsafe(f"PVC {name} exists already, and could have data. {advice}")
