"""Adds PVCs, PersistentVolumes, snapshots and their controllers to a sandbox with simulated nodes.

By default, the controllers take one action for each request to the API, so a command meets every
state in between, such as a PVC that waits for its pod to end. Real controllers can be much faster
or slower than that, which ``Storage.pace`` imitates. ``tests/e2e/test_volumes.py`` runs the same
commands against the real controllers.
"""

import json
import re
from collections.abc import Callable, Iterator
from copy import deepcopy
from itertools import count
from typing import Any

from couchdiscover_sandbox.couchdb.volume import Volume
from couchdiscover_sandbox.http import Request, Response
from couchdiscover_sandbox.kubernetes import KINDS, StatusError, Target
from couchdiscover_sandbox.objects import Object
from tests.support.setups.sandbox import Sandbox

PVC, PV, SNAPSHOT = "PersistentVolumeClaim", "PersistentVolume", "VolumeSnapshot"

_PATH = re.compile(r"/apis?/(?:[^/]+/)?v1(?:/namespaces/[^/]+)?/([^/]+)(?:/([^/]+))?(/log)?")
_VERBS = {"POST": "create", "PATCH": "patch", "DELETE": "delete"}
_DELETION = {"metadata": {"deletionTimestamp": "2026-05-04T10:00:00Z"}}
_TEMPLATE = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}


def merged(obj: Any, patch: Any) -> Any:
    """Applies a JSON merge patch (RFC 7386)."""
    if not isinstance(patch, dict):
        return patch
    old = obj if isinstance(obj, dict) else {}
    kept = {key: value for key, value in old.items() if key not in patch}
    return kept | {key: merged(old.get(key), new) for key, new in patch.items() if new is not None}


class Storage:
    """Gives each pod of a sandbox a PVC and a volume, whose reclaim policy is Delete.

    ``templates`` are the volumeClaimTemplates. Only the volumes of the first have content.
    """

    def __init__(self, sandbox: Sandbox, templates: tuple[str, ...] = ("data",)) -> None:
        self.sandbox, self._api, self._templates = sandbox, sandbox.api, templates
        self.namespace, self._name = sandbox.deployment.namespace, sandbox.deployment.statefulset
        self.disks = dict[str, Volume]()
        """The content of each snapshot, and of each volume that no pod has mounted."""
        self.destroyed = list[str]()
        """The volumes that Kubernetes has deleted."""
        self.writes = list[str]()
        """The requests that have changed an object, such as "DELETE pods/couchdb-1"."""
        self.stuck = set[str]()
        """The pods that never end, as on a dead machine."""
        self.inits = dict[str, tuple[int, str]]()
        """For each pod that is held up by its initContainer: its restarts, and its last line."""
        self.pace: Callable[[Request], int] = lambda request: request.method != "PATCH"
        """How many actions the controllers take before a request. A patch can depend on the version
        that was just read, so they must not always get in its way."""
        self._mounted = dict[str, str]()
        self._ending = set[str]()
        self._numbers, self._generation = count(), 1
        self.ask_for(10)
        self._api.controllers[self.namespace, self._name] = self.scale
        self._api.extension = self._respond
        self.settle()

    # --- for tests ---

    def get(self, kind: str, name: str) -> Object | None:
        """Returns an object, or None."""
        return deepcopy(self._peek(kind, name))

    def names(self, kind: str) -> list[str]:
        """Returns the names of all objects of a kind."""
        return [obj["metadata"]["name"] for obj in self._api.find(kind)]

    def edit(self, kind: str, name: str, patch: Object) -> None:
        """Applies a merge patch to an object."""
        self._api.put(merged(self._peek(kind, name), patch))

    def volume_of(self, pod: str, template: str = "data") -> str:
        """Returns the name of the volume behind a pod's PVC."""
        return str(self._api.get(PVC, self.namespace, f"{template}-{pod}")["spec"]["volumeName"])

    def snapshot(self, name: str, pod: str, **status: object) -> str:
        """Takes a snapshot of a running pod's data, and returns its name."""
        volume = self.sandbox.volume(pod)
        assert isinstance(volume, Volume)
        self.disks[name] = volume
        status = {"readyToUse": True, "restoreSize": "12Gi", **status}
        self._api.put({"kind": SNAPSHOT, "metadata": self._metadata(name), "status": status})
        return name

    def add_pvc(self, name: str, content: str | None = None) -> str:
        """Creates a PVC, with a copy of the data of the pod ``content``. Returns its volume."""
        self._api.put({"kind": PVC, "metadata": self._metadata(name), "spec": _TEMPLATE})
        self.settle()
        volume = str(self._api.get(PVC, self.namespace, name)["spec"]["volumeName"])
        if content and isinstance(data := self.sandbox.volume(content), Volume):
            self.disks[volume] = data
        return volume

    def add_pod(self, name: str, pvc: str) -> None:
        """Creates a pod outside the StatefulSet that uses a PVC."""
        spec = {"volumes": [{"name": "any", "persistentVolumeClaim": {"claimName": pvc}}]}
        self._api.put({"kind": "Pod", "metadata": self._metadata(name), "spec": spec})

    def ask_for(self, gibibytes: int) -> None:
        """Sets the size in the volumeClaimTemplates, as by creating the StatefulSet again."""
        self._template = merged(
            _TEMPLATE, {"resources": {"requests": {"storage": f"{gibibytes}Gi"}}}
        )
        claims = [{"metadata": {"name": name}, "spec": self._template} for name in self._templates]
        self.sandbox.edit_statefulset("spec", volumeClaimTemplates=claims)

    def delete_pvc(self, name: str) -> None:
        """Does what ``kubectl delete pvc`` does. The PVC stays for as long as a pod uses it."""
        self.edit(PVC, name, _DELETION)

    def content(self, volume: str) -> Volume | None:
        """Returns the files on a volume, or None if no node has ever written any."""
        pods = [pod for pod, name in self._mounted.items() if name == volume]
        if pods and pods[0] in self.sandbox.nodes:
            return self.sandbox.node(pods[0]).volume
        return self.disks.get(volume)

    def is_serving(self, pod: str) -> bool:
        """Whether a pod has passed its initContainers, and is not about to end."""
        sandbox = self.sandbox
        if (
            pod not in sandbox.nodes
            or pod not in sandbox.pods
            or pod in {*self._ending, *self.inits}
        ):
            return False
        # A real pod's initContainer ends by writing the volume marker, as any other `run` does.
        return "couchdiscover" in sandbox.node(pod).dbs.local

    def scale(self, replicas: int) -> None:
        """Sets the replicas, and leaves the rest to the controllers."""
        self._generation += replicas != self.sandbox.replicas
        self.sandbox.replicas = replicas
        self.sandbox.edit_statefulset("spec", replicas=replicas)

    def settle(self, replicas: int | None = None) -> None:
        """Lets the controllers finish their work, if given with this number of replicas."""
        if replicas is not None:
            self.scale(replicas)
        while self._act():
            pass

    # --- the API ---

    def _respond(self, request: Request) -> Response | None:
        """Answers the writes and the requests for logs, and leaves the rest to the API."""
        for _ in range(self.pace(request)):
            if not self._act():
                break
        path = _PATH.fullmatch(request.path)
        if path is None or not (path[3] or request.method in _VERBS):
            return None
        plural, name = path[1], path[2] or request.json()["metadata"]["name"]
        if path[3]:
            self._api.check(request, Target("get", "", self.namespace, "pods/log", name))
            return Response(200, f"{self.inits[name][1]}\n".encode())
        target = Target(_VERBS[request.method], "", self.namespace, plural, name)
        self._api.check(request, target)
        kind = next(kind for kind, names in KINDS.items() if names[1] == plural)
        new = self._changed(target, self.get(kind, name), request.json())
        if "All" not in json.dumps([request.query.get("dryRun"), request.json().get("dryRun")]):
            self.writes.append(f"{request.method} {plural}/{name}")
            self._api.put(new)
            self._ending |= {name} if kind == "Pod" else set()
        return Response(200, new)

    def _changed(self, target: Target, old: Object | None, body: Object) -> Object:
        """Returns an object as it is after a write. Raises StatusError."""
        if target.verb == "create":
            if not re.fullmatch(r"\d+Gi", body["spec"]["resources"]["requests"]["storage"]):
                raise StatusError(400, "BadRequest", "quantities must match", None)
            if old is not None:
                raise target.status(409, "AlreadyExists", "already exists")
            return dict(merged(body, {"metadata": {"namespace": self.namespace}}))
        if old is None:
            raise target.status(404, "NotFound", "not found")
        expected = body.get("preconditions") or body.get("metadata", {})
        if any(expected[k] != old["metadata"][k] for k in {"uid", "resourceVersion"} & {*expected}):
            raise target.status(409, "Conflict", "the object has been modified")
        return dict(merged(old, _DELETION if target.verb == "delete" else body))

    def _metadata(self, name: str) -> Object:
        return {"name": name, "namespace": self.namespace}

    # --- the controllers ---

    def _act(self) -> bool:
        """Takes the next action of any controller. Returns False if there is none."""
        with self.sandbox._lock:
            self._describe_pods()
            controllers = (self._end_pods(), self._sync_volumes(), self._sync_pvcs(), self._start())
            has_acted = any(True for actions in controllers for _ in actions)
            if has_acted:
                self._describe_pods()
        return has_acted

    def _all(self, kind: str) -> list[Object]:
        """Returns the objects without copying them, which would take half of a test's time."""
        return [obj for key, obj in sorted(self._api._objects.items()) if key[0] == kind]

    def _peek(self, kind: str, name: str) -> Object | None:
        return next((obj for obj in self._all(kind) if obj["metadata"]["name"] == name), None)

    def _describe_pods(self) -> None:
        """Adds what the sandbox leaves out of the pods and of the StatefulSet."""
        statefulset = self._peek("StatefulSet", self._name)
        if statefulset is None:
            return
        if statefulset["metadata"]["generation"] != self._generation:
            self.sandbox.edit_statefulset("metadata", generation=self._generation)
            self.sandbox.edit_statefulset("status", observedGeneration=self._generation)
        for pod in self.sandbox.existing:
            volumes = [{"persistentVolumeClaim": {"claimName": pvc}} for pvc in self._pvcs_of(pod)]
            phase = "Running" if self.is_serving(pod) else "Pending"
            patch: Object = {"spec": {"volumes": volumes}, "status": {"phase": phase}}
            if pod in self.inits:
                init = {"name": "join", "command": ["couchdiscover", "run"]}
                status = {
                    "name": "join",
                    "restartCount": self.inits[pod][0],
                    "state": {"running": {}},
                }
                patch["spec"]["initContainers"] = [init]
                patch["status"]["initContainerStatuses"] = [status]
            if pod in self._ending:
                patch |= _DELETION
            self.edit("Pod", pod, patch)

    def _pvcs_of(self, pod: str) -> list[str]:
        return [f"{template}-{pod}" for template in self._templates]

    def _end_pods(self) -> Iterator[None]:
        sandbox = self.sandbox
        for pod in sorted(sandbox.existing.keys() - self.stuck):
            if pod in self._ending:
                sandbox._stop(pod)
                if isinstance(volume := sandbox._take_volume(pod), Volume):
                    self.disks[self._mounted.pop(pod)] = volume
                self._ending.remove(pod)
                sandbox.delete(pod)
                yield
            elif pod not in sandbox.pods:
                self._ending.add(pod)
                yield

    def _sync_volumes(self) -> Iterator[None]:
        uids = {pvc["metadata"]["uid"] for pvc in self._all(PVC)}
        for volume in self._all(PV):
            name, owner = volume["metadata"]["name"], volume["spec"]["claimRef"].get("uid")
            phase = "Available" if not owner else "Bound" if owner in uids else "Released"
            if phase != volume["status"]["phase"]:
                self.edit(PV, name, {"status": {"phase": phase}})
                yield
            elif (
                phase == "Released" and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            ):
                self._api.remove(PV, "", name)
                self.disks.pop(name, None)
                self.destroyed.append(name)
                yield

    def _sync_pvcs(self) -> Iterator[None]:
        in_use = json.dumps([pod.get("spec") for pod in self._all("Pod")])
        for pvc in self._all(PVC):
            name, phase = pvc["metadata"]["name"], pvc.get("status", {}).get("phase")
            volume = self._peek(PV, pvc["spec"].get("volumeName", ""))
            owner = volume["spec"]["claimRef"] if volume else {}
            if "deletionTimestamp" in pvc["metadata"] and f'"{name}"' not in in_use:
                self._api.remove(PVC, self.namespace, name)
                yield
            elif phase == "Bound" and owner.get("uid") != pvc["metadata"]["uid"]:
                self.edit(PVC, name, {"status": {"phase": "Lost"}})
                yield
            elif phase is None and (found := self._volume_for(pvc)):
                claim = {**self._metadata(name), "uid": pvc["metadata"]["uid"]}
                self.edit(PV, found, {"spec": {"claimRef": claim}, "status": {"phase": "Bound"}})
                status = {"phase": "Bound", "capacity": pvc["spec"]["resources"]["requests"]}
                self.edit(PVC, name, {"spec": {"volumeName": found}, "status": status})
                yield

    def _volume_for(self, pvc: Object) -> str | None:
        """Returns the volume that is reserved for a PVC, or else a new one unless it names one."""
        wanted, spec = self._metadata(pvc["metadata"]["name"]), pvc["spec"]
        for volume in self._all(PV):
            name = str(volume["metadata"]["name"])
            is_reserved = volume["spec"]["claimRef"] == wanted
            fits = _gibibytes(volume["spec"]["capacity"]) >= _gibibytes(
                spec["resources"]["requests"]
            )
            if is_reserved and fits and spec.get("volumeName", name) == name:
                return name
        if "volumeName" in spec:
            return None
        name = f"pv-{next(self._numbers)}"
        volume_spec = {
            "accessModes": spec["accessModes"],
            "capacity": spec["resources"]["requests"],
            "storageClassName": spec.get("storageClassName", "standard"),
            "persistentVolumeReclaimPolicy": "Delete",
        }
        self._api.put(
            {"kind": PV, "metadata": {"name": name, "namespace": ""}, "spec": volume_spec}
        )
        if "dataSource" in spec:
            self.disks[name] = self.disks[spec["dataSource"]["name"]].copy()
        return name

    def _start(self) -> Iterator[None]:
        """Creates the PVCs of the expected pods, and starts each pod whose PVCs are bound."""
        for pod in (pod for pod in self.sandbox.pods if pod not in self._mounted):
            pvcs = {name: self._peek(PVC, name) for name in self._pvcs_of(pod)}
            for name in (name for name, pvc in pvcs.items() if pvc is None):
                self._api.put(
                    {"kind": PVC, "metadata": self._metadata(name), "spec": self._template}
                )
                yield
            if all(map(_is_usable, pvcs.values())):
                volume = self._mounted[pod] = self.volume_of(pod, self._templates[0])
                if volume in self.disks:
                    self.sandbox._volumes[pod] = self.disks.pop(volume)
                if pod in self.inits:
                    self.sandbox.create(pod)
                    self.sandbox.publish()
                elif pod not in self.sandbox.existing:
                    self.sandbox.start(pod)
                yield


def _gibibytes(resources: Object) -> int:
    return int(resources["storage"].removesuffix("Gi"))


def _is_usable(pvc: Object | None) -> bool:
    if pvc is None or "deletionTimestamp" in pvc["metadata"]:
        return False
    return bool(pvc.get("status", {}).get("phase") == "Bound")
