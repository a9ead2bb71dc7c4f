"""Extends the sandbox with events that only tests need, such as lost volumes and rotations."""

import threading
import uuid
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

import couchdiscover_sandbox as sandbox
from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.testbed import AnyVolume, Phase
from tests.support.setups.kubernetes import SETUP_USER, KubernetesApi


class Sandbox(sandbox.Sandbox):
    """A sandbox in which pods can also be replaced, and lose or exchange their volumes.

    With ``token``, the API requires this token, and the kubeconfig contains it.
    """

    api_kind = KubernetesApi
    api: KubernetesApi
    _is_rolling_out = False

    def __init__(self, *arguments: Any, token: str | None = None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        if token is not None:
            self.user = {"token": token}
            self.api.tokens[token] = SETUP_USER
        names = self.deployment
        self.api.controllers[names.namespace, names.statefulset] = self._scale_through_api

    def _scale_through_api(self, replicas: int) -> None:
        """Acts as the StatefulSet's controller when a command patches the number of replicas.

        Real nodes are scaled in a thread, because they take longer to start than the API's client
        waits for the response. The StatefulSet itself changes at once, as in Kubernetes.
        """
        if self.is_real:
            names = self.deployment
            statefulset = self.api.get("StatefulSet", names.namespace, names.statefulset)
            statefulset["spec"]["replicas"] = replicas
            self.api.put(statefulset)
            threading.Thread(target=self.scale_with_claims, args=[replicas]).start()
        else:
            self.scale_with_claims(replicas)

    def scale_with_claims(self, replicas: int) -> None:
        """Scales like Kubernetes: a removed pod leaves a PVC, and returns with its volume unless
        this PVC was deleted."""
        namespace = self.deployment.namespace
        with self._lock:
            for pod in self.pods[replicas:]:
                self._stop(pod)
                self._volumes[pod] = self.volume(pod)
                metadata = {"name": f"data-{pod}", "namespace": namespace}
                self.api.put({"kind": "PersistentVolumeClaim", "metadata": metadata})
            self.scale(replicas)

    def has_old_volume(self, pod: str) -> bool:
        """Whether a removed pod would return with its volume."""
        return pod in self._volumes

    def restore_claim(self, pod: str, snapshot: AnyVolume) -> None:
        """Creates the PVC of a pod that does not exist yet, with a copy of a volume."""
        self._volumes[pod] = self._copy(snapshot)
        metadata = {"name": f"data-{pod}", "namespace": self.deployment.namespace}
        self.api.put({"kind": "PersistentVolumeClaim", "metadata": metadata})

    def delete_claim(self, pod: str) -> None:
        """Deletes the PVC and the volume of a pod that ``scale_with_claims`` has removed."""
        self.api.remove("PersistentVolumeClaim", self.deployment.namespace, f"data-{pod}")
        del self._volumes[pod]

    def edit_statefulset(self, part: str, **fields: object) -> None:
        """Sets fields in the ``metadata``, ``spec`` or ``status`` that the API returns."""
        names = self.deployment
        statefulset = self.api.get("StatefulSet", names.namespace, names.statefulset)
        statefulset[part].update(fields)
        self.api.put(statefulset)

    def edit_container(self, **fields: object) -> None:
        """Sets fields of CouchDB's container in the StatefulSet that the API returns."""
        names = self.deployment
        statefulset = self.api.get("StatefulSet", names.namespace, names.statefulset)
        statefulset["spec"]["template"]["spec"]["containers"][0].update(fields)
        self.api.put(statefulset)

    def set_rollout(self, *, is_running: bool) -> None:
        """Makes the StatefulSet's status show a rollout, or its end. It replaces no pod."""
        self._is_rolling_out = is_running
        self.publish()

    def _publish_status(self) -> None:
        super()._publish_status()
        if self._is_rolling_out:
            self.edit_statefulset("status", updateRevision="newer", updatedReplicas=1)

    def slow_down_maps(self, seconds: float = 1.0) -> None:
        """Makes shard maps replicate to a node one at a time, ``seconds`` apart."""
        self.network.replication.map_batch = 1
        self.network.replication.map_rate = self.network.pace / seconds

    @property
    def needs_sockets(self) -> bool:
        """Whether clients in this process need sockets: for real nodes, and for https."""
        return self.is_real or self._tls is not None

    def forget_requests(self) -> None:
        """Empties the list of requests, which would otherwise fill the memory in a long run."""
        self._requests.clear()

    def rotate(
        self,
        *,
        user: str | None = None,
        password: str | None = None,
        secret: str | None = None,
        cookie: str | None = None,
    ) -> None:
        """Changes values in the Secret. Each pod gets them when it is restarted."""
        values = {"user": user, "password": password, "secret": secret, "cookie": cookie}
        with self._lock:
            changes: Any = {key: value for key, value in values.items() if value is not None}
            self.deployment = replace(self.deployment, **changes)
            self._deploy()
            for name, node in self.nodes.items():
                options = self._options(name, self.existing[name])
                node.rotate(options["ini"], options["cookie"])

    def upgrade(self, pod: str, release: Any) -> None:
        """Replaces a pod by one with another CouchDB release, and keeps its volume.

        ``release`` is a version, or for real nodes the folder of a release.
        """
        with self._stopped(pod) as node:
            node.upgrade(release)

    def replace(self, pod: str, *, data: bool = True) -> None:
        """Deletes a pod and creates it again. It keeps its volume unless ``data`` is false.

        It gets another UID and, unless the node is real, another address.
        """
        with self._stopped(pod) as node:
            node.wipe(data=not data, config=True)
            existing = self.existing[pod]
            existing.uid, existing.phase = str(uuid.uuid4()), "running"
            if isinstance(node, Node):
                self._assign_address(existing)
        self.start(pod)

    def restore(self, pod: str, volume: AnyVolume) -> None:
        """Restarts a pod with a copy of a volume. Raises KeyError for an unknown pod."""
        with self._stopped(pod) as node:
            node.wipe(data=False, config=True)
            self._put_volume(node, self._copy(volume))

    def lose_volume(self, pod: str) -> None:
        """Restarts a pod with an empty volume. CouchDB then refills it from the other nodes, unless
        you call ``pause_replication`` first."""
        self.wipe(pod)

    def shuffle_volumes(self) -> None:
        """Restarts each pod with the volume of the next one."""
        pods = list(self.existing)
        sources = dict(zip(pods, [*pods[1:], *pods[:1]], strict=True))
        with ExitStack() as stopped:
            for pod in sources:
                stopped.enter_context(self._stopped(pod))
            volumes = {pod: self._take_volume(pod) for pod in sources.values()}
            for pod, source in sources.items():
                self.nodes[pod].wipe(data=False, config=True)
                self._put_volume(self.nodes[pod], volumes[source])

    def reconnect(self, other: "Sandbox") -> None:
        """Reverses ``separate``."""
        self.network.heal(self._host(""), other._host(""))

    def pause_replication(self, pod: str, documents: int = 0) -> None:
        """Pauses internal replication to a pod after so many more documents for each copy.

        Raises TypeError for a real node, KeyError for an unknown pod.
        """
        with self.network.lock:
            self.network.replication.hold(self.node(pod).name, documents)

    def resume_replication(self, pod: str) -> None:
        """Continues internal replication to a pod."""
        with self.network.lock:
            self.network.replication.release(self.node(pod).name)

    def delete(self, pod: str) -> None:
        """Deletes a pod and its volume. ``start`` creates it again."""
        with self._lock:
            self._stop(pod)
            self._delete(pod)
            self.publish()

    def set_phase(self, pod: str, phase: Phase) -> None:
        """Sets a pod's phase without stopping its node.

        A ``pending`` pod has no address, as during a postStart hook.
        """
        with self._lock:
            self.existing[pod].phase = phase
            self.publish()
