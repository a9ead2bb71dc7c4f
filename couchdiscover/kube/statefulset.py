"""Answers questions about a StatefulSet from its pod template and its status.

We infer the pods' state from the StatefulSet, so that couchdiscover needs no permission to read Pod
objects inside the cluster. The status contains only counters, however, so some answers are
indirect. For example, a terminating pod shows only as a replica that is counted for no revision
(version of the template). The meaning of the counters is taken from Kubernetes'
pkg/controller/statefulset/stateful_set_control.go.

What a container runs, and whether it can start, is guessed from the pod template by ``images.py``.
It relies on image names, commands and variables, and can be wrong if these are unusual.
"""

import re
from collections.abc import Callable
from datetime import UTC, datetime

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube import images
from couchdiscover.kube.objects import Container, Named, Spec, Status
from couchdiscover.kube.topology import Volume

COUCHDB_PORT = 5984

_READ_ONLY_KINDS = {"configMap", "secret", "projected", "downwardAPI", "image"}
"""The kinds of volumes that are always read-only."""

_POD_LIFETIME_KINDS = {"emptyDir", "ephemeral", "csi"}
"""The kinds of volumes that Kubernetes creates and deletes together with a pod."""

LONGEST_NAME = 52
"""The longest StatefulSet name for which Kubernetes can create pods.

Each pod gets a label that consists of this name and a hash, and labels are limited to 63
characters.
"""

OWN_LABEL = "couchdiscover/statefulset"
"""A label whose value is the StatefulSet's name. The chart couchdb-cluster sets it on its objects,
and Kubernetes copies it to the PVCs. Other modules recognize the chart's objects by it."""


class StatefulSet(Named):
    """A StatefulSet as read from the Kubernetes API, with the facts that follow from it."""

    spec: Spec = Spec()
    status: Status = Status()

    @property
    def created_count(self) -> int | None:
        """The number of existing pods, None until the controller has counted them."""
        return None if self.status.observed_generation is None else self.status.replicas

    @property
    def has_no_ready_pod(self) -> bool:
        """Whether the controller has counted the pods, and none is Ready."""
        return self.created_count is not None and not self.status.ready_replicas

    @property
    def may_have_terminating_pods(self) -> bool:
        """Whether the status suggests that some pod is terminating.

        The controller counts such a pod in ``replicas``, but not for the current or the updated
        revision. The same is true of a pod with a third revision, after the template has changed
        again in the middle of a rollout, so the answer can be a false alarm.
        """
        status = self.status
        if not status.update_revision:
            return False  # the controller has not counted yet
        counted = status.updated_replicas
        # If both revisions are the same, the two counters count the same pods.
        if status.current_revision != status.update_revision:
            counted += status.current_replicas
        return counted < status.replicas

    @property
    def named_namespaces(self) -> frozenset[str]:
        """The namespaces in the template's host names, such as "db" in couchdb.db.svc.

        We search the commands, arguments and variables. A member in such a namespace is an intended
        peer, rather than a leftover from the cluster that a volume was cloned from.
        """
        pod = self.spec.template.spec
        containers = [*pod.containers, *pod.init_containers]
        texts = "\n".join(text for container in containers for text in container.texts)
        return frozenset(re.findall(r"\.([a-z0-9-]+)\.svc\b", texts))

    @property
    def has_outdated_pods(self) -> bool:
        """Whether an expected pod may still run an older template."""
        status = self.status
        if status.observed_generation is None:
            return False  # no pod exists yet
        if status.observed_generation < self.metadata.generation:
            return True  # the controller has not seen the latest change, so its counters are stale
        if not status.update_revision:
            return False  # the controller has not counted the pods by revision yet
        # Pods that do not exist yet, or that a scale-down is removing, need no update.
        expected = min(status.replicas, self.spec.replicas)
        return status.updated_replicas < expected

    def pod_has_latest_template(self, ordinal: int) -> bool:
        """Whether the status shows that the pod with this ordinal has the latest template.

        The status says only how many pods are updated. But a rolling update proceeds from the
        highest ordinal downwards, so with 3 pods of which 1 is updated, that pod must be the last
        one.
        """
        status = self.status
        if not self.has_outdated_pods:
            return True
        is_counted = status.observed_generation == self.metadata.generation
        if not is_counted or self.spec.update_strategy.type != "RollingUpdate":
            return False
        old_pods = min(status.replicas, self.spec.replicas) - status.updated_replicas
        return ordinal >= self.spec.ordinals.start + old_pods

    @property
    def rollout(self) -> bool:
        """Whether a rolling update is in progress.

        Always false with ``OnDelete`` or a partition, because such an update may never finish.
        """
        strategy, status = self.spec.update_strategy, self.status
        if strategy.type != "RollingUpdate" or strategy.rolling_update.get("partition"):
            return False
        revisions_differ = status.update_revision not in ("", status.current_revision)
        return self.has_outdated_pods or (revisions_differ and self.created_count is not None)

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
        """Whether some container looks like CouchDB, judging by its name, image or port."""
        return any(
            container.name == "couchdb"
            or images.is_couchdb(container)
            or any(port.container_port == COUCHDB_PORT for port in container.ports)
            for container in self.spec.template.spec.long_running
            if not images.is_search_server(container)
        )

    def container(self, wanted: str | None) -> Container:
        """Returns the container that runs CouchDB, which may be a native sidecar.

        If a name is ``wanted``, only that name matches. Otherwise we ignore the containers of
        Nouveau (CouchDB's search server), and take the first rule that matches exactly one:

        1. It is named "couchdb".
        2. It has a CouchDB image and is *busy*, which means that it does more than sleep.
        3. It is busy.
        4. It is the only container.

        Raises InvalidConfig if no rule does.
        """
        containers = self.spec.template.spec.long_running  # ordinary ones and native sidecars
        if not wanted:
            containers = self._without_search_servers(containers)
        by_name = [container for container in containers if container.name == (wanted or "couchdb")]
        busy = [container for container in containers if not images.is_idle(container)]
        by_image = [container for container in busy if images.is_couchdb(container)]
        rules = [by_name] if wanted else [by_name, by_image, busy, containers]
        for candidates in rules:
            if len(candidates) == 1:
                return candidates[0]
        names = ", ".join(sorted(container.name for container in containers)) or "none"
        raise InvalidConfig(
            f"Cannot find container {wanted or 'couchdb'} in StatefulSet {self.metadata.name}. Set "
            f"--container or COUCHDISCOVER_CONTAINER to one of these: {names}."
        )

    def _without_search_servers(self, containers: list[Container]) -> list[Container]:
        """Filters out Nouveau containers. Raises InvalidConfig if no other is left."""
        others = [other for other in containers if not images.is_search_server(other)]
        if containers and not others:
            raise InvalidConfig(
                f"StatefulSet {self.metadata.name} runs Nouveau, a search server, and no CouchDB. "
                "Set --statefulset to that of CouchDB, or use an image without -nouveau."
            )
        return others

    def blocking_init_container(self, container: Container) -> str | None:
        """Returns the name of an initContainer that runs couchdiscover before ``container`` starts.

        Such an initContainer would wait for CouchDB forever. Returns None if there is none, for
        example because CouchDB is a native sidecar that starts first.
        """
        for init in self.spec.template.spec.init_containers:
            if init is container:
                return None
            if init.restart_policy != "Always" and images.runs_couchdiscover(init):
                return init.name
        return None

    def container_that_would_restart(self) -> str | None:
        """Returns the name of a container that runs only ``couchdiscover run``, or None.

        That command exits, so Kubernetes would restart an ordinary container or native sidecar
        forever. Other initContainers are not considered.
        """
        containers = filter(images.only_runs_couchdiscover, self.spec.template.spec.long_running)
        return next((container.name for container in containers), None)

    def obstacle(self, container: Container, is_variable_set: Callable[[str], object]) -> str:
        """Explains why no pod of this template can start. Returns "" if we know of no reason.

        A Ready pod proves that the template works, except during a rollout, when that pod may have
        the previous template. ``is_variable_set`` returns whether the container sets the
        environment variable with a given name.
        """
        if self.status.ready_replicas and not self.rollout:
            return ""
        if len(name := self.metadata.name) > LONGEST_NAME:
            return (
                f"Kubernetes cannot create pods: the StatefulSet's name has {len(name)} "
                f"characters. Use a name of at most {LONGEST_NAME} characters"
            )
        context = self.spec.template.spec.security_context | container.security_context
        return images.start_obstacle(container, context, self.volumes(container), is_variable_set)

    def volumes(self, container: Container) -> dict[str, Volume]:
        """Returns a container's volumes by mount path, with whether each is persistent or shared.

        A volume in the pod template is shared by all pods, unless Kubernetes creates it together
        with the pod, or it is mounted with a ``subPathExpr`` that could give each pod its own
        directory. A volumeClaimTemplate gives each pod its own volume, and overrides a volume with
        the same name.
        """
        # A volume's kind is its only key besides "name". Without one, Kubernetes uses emptyDir.
        kinds = {
            volume.get("name"): next((kind for kind in volume if kind != "name"), "emptyDir")
            for volume in self.spec.template.spec.volumes
        }
        templates = [template.metadata.name for template in self.spec.volume_claim_templates]
        # Claim templates, like mounts of undeclared volumes, get the kind "". It is in neither set
        # of kinds, so they come out as persistent and not shared.
        kinds |= dict.fromkeys(templates, "")
        volumes = {}
        for mount in container.volume_mounts:
            kind = kinds.get(mount.name, "")
            ends_with_pod = kind in _POD_LIFETIME_KINDS
            has_own_folder = _could_differ_by_pod(mount.sub_path_expr, container)
            volumes[mount.mount_path] = Volume(
                # A hostPath keeps the data only if the pod returns to the same machine.
                persistent=None if kind == "hostPath" else not ends_with_pod,
                # The kind, such as "nfs", if pods could use the same directory, and otherwise "".
                shared="" if ends_with_pod or has_own_folder else kind,
                read_only=mount.read_only or kind in _READ_ONLY_KINDS,
                pvc_template=mount.name if mount.name in templates else "",
            )
        return volumes


def _could_differ_by_pod(expression: str, container: Container) -> bool:
    """Whether a ``subPathExpr`` uses a variable that is not known to be the same in all pods.

    For example, ``$(POD_NAME)`` differs if it comes from the field ``metadata.name``. A variable is
    the same if it has a fixed value, or comes from a Secret, a ConfigMap or the pod's namespace.
    """
    same = set[str]()
    for variable in container.env:  # in order, because a value can use the variables before it
        fields = {reference.field_path for reference in variable.value_from.values()}
        if fields <= {"", "metadata.namespace"} and _variables_in(variable.value) <= same:
            same.add(variable.name)
    return not _variables_in(expression) <= same


def _variables_in(text: str) -> set[str]:
    """Returns the names of the variables that a text uses in the form ``$(NAME)``."""
    return set(re.findall(r"\$\((.+?)\)", text))
