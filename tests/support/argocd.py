"""Plays a sync of Argo CD with kubectl: hooks before, the objects, their health, hooks after.

Source of the phases: Argo CD's documentation, "Helm" and "Sync Phases and Waves". It does not
prune, compare or retry.
"""

import json
from collections import defaultdict
from collections.abc import Iterable

from tests.support.kubectl import Json, Namespace

PRE_SYNC, SYNC, POST_SYNC = range(3)
PHASES = {
    "pre-install": PRE_SYNC,
    "pre-upgrade": PRE_SYNC,
    "post-install": POST_SYNC,
    "post-upgrade": POST_SYNC,
}
"""Argo CD cannot tell an installation from an upgrade, and ignores all other events."""


def sync(namespace: Namespace, objects: Iterable[Json]) -> None:
    """Applies rendered objects wave by wave. Raises AssertionError if a hook fails."""
    waves = defaultdict[tuple[int, int], list[Json]](list)
    for obj in objects:
        for wave in _waves_of(obj["metadata"].get("annotations", {})):
            waves[wave].append(obj)
    for (phase, _), members in sorted(waves.items()):
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": members})
        if phase != SYNC:
            namespace.kubectl("delete", "--ignore-not-found", "--filename=-", text=text)
        namespace.kubectl("apply", "--field-manager=argocd-controller", "--filename=-", text=text)
        for obj in members:
            name = obj["metadata"]["name"]
            if obj["kind"] == "Job":
                job = namespace.wait_for_job(name)
                assert job.succeeded, job.message
            elif obj["kind"] == "StatefulSet":
                namespace.wait_for_rollout(f"statefulset/{name}")


def _waves_of(annotations: dict[str, str]) -> set[tuple[int, int]]:
    if "helm.sh/hook" not in annotations:
        return {(SYNC, 0)}
    events, weight = annotations["helm.sh/hook"], int(annotations.get("helm.sh/hook-weight", "0"))
    return {(PHASES[event], weight) for event in events.split(",") if event in PHASES}
