"""Interprets a StatefulSet: its pod template and its status.

Source of the meaning of the status: Kubernetes' pkg/controller/statefulset/stateful_set_control.go.
"""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube import images
from couchdiscover.kube.objects import Container, Metadata, Object, Spec, Status
from couchdiscover.kube.topology import Volume

COUCHDB_PORT = 5984

_READ_ONLY = {"configMap", "secret", "projected", "downwardAPI", "image"}
"""The kinds of volumes that are always read-only."""

_OF_ONE_POD = {"emptyDir", "ephemeral", "csi"}
"""The kinds of volumes that Kubernetes creates and deletes together with a pod."""

LONGEST_NAME = 52
"""The maximum length of a StatefulSet's name: Kubernetes adds a hash to it for a label."""

OWN_LABEL = "couchdiscover/statefulset"
"""A label with the StatefulSet's name. The chart couchdb-cluster gives it to its objects, and
Kubernetes copies it to the PVCs."""


class StatefulSet(Object):
    """A StatefulSet."""

    metadata: Metadata = Metadata()
    spec: Spec = Spec()
    status: Status = Status()

    @property
    def created_pods(self) -> int | None:
        """The number of existing pods, None until the controller has counted them."""
        return None if self.status.observed_generation is None else self.status.replicas

    @property
    def has_no_ready_pod(self) -> bool:
        """Whether the controller has counted the pods, and none is Ready."""
        return self.created_pods is not None and not self.status.ready_replicas

    @property
    def may_have_terminating_pods(self) -> bool:
        """Whether a pod may be terminating: such a pod counts as a replica, but for no revision."""
        status = self.status
        if not status.update_revision:
            return False  # the controller has not counted yet
        counted = status.updated_replicas
        if status.current_revision != status.update_revision:
            counted += status.current_replicas
        return counted < status.replicas

    @property
    def named_namespaces(self) -> frozenset[str]:
        """The namespaces in the host names of Services in the pod template."""
        pod = self.spec.template.spec
        containers = [*pod.containers, *pod.init_containers]
        texts = "\n".join(text for container in containers for text in container.texts)
        return frozenset(re.findall(r"\.([a-z0-9-]+)\.svc\b", texts))

    @property
    def outdated(self) -> bool:
        """Whether an expected pod may still run an older template."""
        status = self.status
        if status.observed_generation is None:
            return False  # no pod exists yet
        if status.observed_generation < self.metadata.generation:
            return True
        expected = min(status.replicas, self.spec.replicas) if status.update_revision else 0
        return status.updated_replicas < expected

    def has_present_template(self, ordinal: int) -> bool:
        """Whether the status shows that a pod was created from the present template.

        The status only counts such pods. But a rolling update begins at the highest ordinal.
        """
        status = self.status
        if not self.outdated:
            return True
        is_counted = status.observed_generation == self.metadata.generation
        if not is_counted or self.spec.update_strategy.type != "RollingUpdate":
            return False
        old_pods = min(status.replicas, self.spec.replicas) - status.updated_replicas
        return ordinal >= self.spec.ordinals.start + old_pods

    @property
    def rollout(self) -> bool:
        """Whether Kubernetes is replacing pods by pods with a newer template.

        Always false with ``OnDelete`` or a partition, because the rollout may never end.
        """
        strategy, status = self.spec.update_strategy, self.status
        if strategy.type != "RollingUpdate" or strategy.rolling_update.get("partition"):
            return False
        differ = status.update_revision not in ("", status.current_revision)
        return self.outdated or (differ and self.created_pods is not None)

    @property
    def age(self) -> float | None:
        """The seconds since the StatefulSet was created."""
        created = self.metadata.creation_timestamp
        return (datetime.now(UTC) - created).total_seconds() if created else None

    def pvcs_of(self, ordinal: int) -> list[str]:
        """Returns the names of a pod's PersistentVolumeClaims."""
        templates = self.spec.volume_claim_templates
        return [f"{pvc.metadata.name}-{self.metadata.name}-{ordinal}" for pvc in templates]

    @property
    def deletes_pvcs(self) -> bool:
        """Whether a scale-down deletes the PVCs of the pods that it removes."""
        return self.spec.persistent_volume_claim_retention_policy.when_scaled == "Delete"

    # --- the template ---

    @property
    def has_couchdb(self) -> bool:
        """Whether a container has the name, an image or the port of CouchDB."""
        return any(
            container.name == "couchdb"
            or images.is_couchdb(container)
            or any(port.container_port == COUCHDB_PORT for port in container.ports)
            for container in self.spec.template.spec.long_running
            if not images.is_search_server(container)
        )

    def container(self, wanted: str | None) -> Container:
        """Returns the container that runs CouchDB, which may be a native sidecar.

        Without a ``wanted`` name it is found by its name, by its image, or because it is the only
        one that is not idle. Raises InvalidConfig if it cannot be determined.
        """
        containers = self.spec.template.spec.long_running
        if not wanted:
            containers = self._without_search_servers(containers)
        by_name = [container for container in containers if container.name == (wanted or "couchdb")]
        busy = [container for container in containers if not images.is_idle(container)]
        by_image = [container for container in busy if images.is_couchdb(container)]
        for candidates in [by_name] if wanted else [by_name, by_image, busy, containers]:
            if len(candidates) == 1:
                return candidates[0]
        names = ", ".join(sorted(container.name for container in containers)) or "none"
        raise InvalidConfig(
            f"Cannot find container {wanted or 'couchdb'} in StatefulSet {self.metadata.name}. Set "
            f"--container or COUCHDISCOVER_CONTAINER to one of these: {names}."
        )

    def _without_search_servers(self, containers: list[Container]) -> list[Container]:
        """Raises InvalidConfig if the pod has nothing else."""
        others = [other for other in containers if not images.is_search_server(other)]
        if containers and not others:
            raise InvalidConfig(
                f"StatefulSet {self.metadata.name} runs Nouveau, a search server, and no CouchDB. "
                "Set --statefulset to that of CouchDB, or use an image without -nouveau."
            )
        return others

    def runs_before(self, container: Container) -> str | None:
        """Returns the name of an initContainer that runs couchdiscover before CouchDB starts.

        None if there is none, or if CouchDB is a native sidecar that starts first.
        """
        for init in self.spec.template.spec.init_containers:
            if init is container:
                return None
            if init.restart_policy != "Always" and images.runs_couchdiscover(init):
                return init.name
        return None

    def restarts_couchdiscover(self) -> str | None:
        """Returns the name of an ordinary container or a native sidecar whose whole command is
        ``couchdiscover run``, None if there is none."""
        containers = filter(images.only_runs_couchdiscover, self.spec.template.spec.long_running)
        return next((container.name for container in containers), None)

    def obstacle(self, container: Container, sets: Callable[[str], object]) -> str:
        """Returns why no pod of this template can start, "" if no reason is known.

        ``sets`` takes a name, and returns whether the container has this variable. If a pod is
        Ready, the template works, unless it has just been changed.
        """
        if self.status.ready_replicas and not self.rollout:
            return ""
        if len(name := self.metadata.name) > LONGEST_NAME:
            return (
                f"Kubernetes cannot create pods: the StatefulSet's name has {len(name)} "
                f"characters. Use a name of at most {LONGEST_NAME} characters"
            )
        context = self.spec.template.spec.security_context | container.security_context
        return images.start_obstacle(container, context, self.volumes(container), sets)

    def volumes(self, container: Container) -> dict[str, Volume]:
        """Returns the volumes of a container by mount path.

        All pods share a volume of the pod template, unless Kubernetes creates it together with the
        pod. A volumeClaimTemplate with the same name takes precedence, and belongs to one pod.
        """
        kinds = {
            volume.get("name"): next((kind for kind in volume if kind != "name"), "emptyDir")
            for volume in self.spec.template.spec.volumes
        }
        templates = [template.metadata.name for template in self.spec.volume_claim_templates]
        kinds |= dict.fromkeys(templates, "")
        volumes = {}
        for mount in container.volume_mounts:
            kind = kinds.get(mount.name, "")
            is_shared = not (kind in _OF_ONE_POD or mount.sub_path_expr)
            volumes[mount.mount_path] = Volume(
                None if kind == "hostPath" else kind not in _OF_ONE_POD,
                kind if is_shared else "",
                mount.read_only or kind in _READ_ONLY,
                mount.name if mount.name in templates else "",
            )
        return volumes


class StatefulSetList(Object):
    """A list of StatefulSets."""

    items: Sequence[StatefulSet] = ()
