"""Connects the storage controllers of ``setups/storage.py`` with the kubelet of ``cluster.py``."""

import random
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.histories.cluster import Cluster
from tests.support.setups.storage import PVC, Storage

PACES = [(1,), (100,), (0, 0, 1, 3, 100)]
"""How many actions the controllers can take before a request."""


class ReleaseStorage(Storage):
    """Storage whose pods get their templates and their initContainers from a ``Cluster``.

    ``disks`` also has the volumes that are mounted.
    """

    sandbox: Cluster

    def __init__(self, cluster: Cluster, pace: int, seed: int) -> None:
        self._idle_revision = -1
        super().__init__(cluster)
        chance = random.Random(seed)
        self.pace = lambda request: (
            0 if request.method == "PATCH" and chance.random() < 0.7 else chance.choice(PACES[pace])
        )
        cluster.before_loss = lambda pod: self.disks.pop(self.volume_of(pod))

    @property
    def doomed(self) -> list[str]:
        """The volumes whose PVCs are being deleted."""
        pvcs = (pvc for pvc in self._api.find(PVC) if "deletionTimestamp" in pvc["metadata"])
        return [pvc["spec"]["volumeName"] for pvc in pvcs]

    @property
    def claimed(self) -> dict[str, str]:
        """The volume of each pod that has a bound PVC, even if the pod does not exist."""
        pvcs = (pvc for pvc in self._api.find(PVC) if "volumeName" in pvc["spec"])
        return {_pod_of(pvc["metadata"]["name"]): pvc["spec"]["volumeName"] for pvc in pvcs}

    def is_serving(self, pod: str) -> bool:
        cluster = self.sandbox
        is_staying = pod in cluster.pods and pod not in self._ending
        return is_staying and cluster.has_address(pod) and not cluster.existing[pod].initializing

    def describe(self) -> None:
        """Adds the volumes and phases again, which ``Cluster.publish`` omits."""
        self._describe_pods()

    def create_pods(self) -> bool:
        """Lets the controllers finish their work. Returns whether they have created a pod."""
        before = {pod.uid for pod in self.sandbox.existing.values()}
        self.settle()
        return any(pod.uid not in before for pod in self.sandbox.existing.values())

    @contextmanager
    def applying_manifests(self) -> Iterator[None]:
        """Keeps the StatefulSet's annotations, as Helm does, and its volumeClaimTemplates."""
        old = self._api.get("StatefulSet", self.namespace, self._name)
        yield
        self._generation += 1
        kept = {
            "metadata": {"annotations": old["metadata"].get("annotations", {}), "generation": 0},
            "status": old["status"],
            "spec": {"volumeClaimTemplates": old["spec"]["volumeClaimTemplates"]},
        }
        self.edit("StatefulSet", self._name, kept)
        self.describe()

    def _act(self) -> bool:
        if self._idle_revision == self._api._revision:  # saves most of a history's time
            return False
        has_acted = super()._act()
        self._idle_revision = -1 if has_acted else self._api._revision
        return has_acted

    def _end_pods(self) -> Iterator[None]:
        cluster = self.sandbox
        self._ending &= cluster.existing.keys()
        for pod in sorted(cluster.existing):
            if pod in self._ending:
                self._ending.remove(pod)
                cluster._volumes[pod] = cluster.node(pod).volume
                cluster.delete(pod)
                yield
            elif pod not in cluster.pods:
                self._ending.add(pod)
                yield

    def _sync_pvcs(self) -> Iterator[None]:
        """Also updates the volumes with which the cluster would create each missing pod."""
        cluster, before = self.sandbox, {*self.names(PVC)}
        for _ in super()._sync_pvcs():
            for pvc in before.difference(self.names(PVC)):
                cluster._volumes.pop(_pod_of(pvc), None)
            for pod, volume in self.claimed.items():
                if pod not in cluster.existing and volume in self.disks:
                    cluster._volumes[pod] = self.disks[volume]
            yield

    def _start(self) -> Iterator[None]:
        cluster = self.sandbox
        for pod in (pod for pod in cluster.pods if pod not in cluster.existing):
            if (pvc := self.get(PVC, f"data-{pod}")) is None:
                metadata = self._metadata(f"data-{pod}")
                self._api.put({"kind": PVC, "metadata": metadata, "spec": self._template})
                yield
            elif pvc.get("status", {}).get("phase") == "Bound":
                cluster.create_pod(pod)
                self.disks[self.volume_of(pod)] = cluster.node(pod).volume
                yield


def _pod_of(pvc: str) -> str:
    return pvc.removeprefix("data-")
