"""Finds the reasons why Kubernetes would not create a pod, or would not start its containers.

The sandbox starts no containers, so without these checks a rehearsal (``demo --manifest``) would
succeed with manifests that fail in a real cluster, for example because a sidecar mounts a Secret
that does not exist. We report the faults of all containers at once, so that the user can correct
them together.

Sources: the API reference of Kubernetes 1.36, and its documentation ("Volumes", "Configure a
Security Context for a Pod or Container").
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from couchdiscover_sandbox.image import runs_as_root
from couchdiscover_sandbox.kubelet import missing_key, missing_object
from couchdiscover_sandbox.manifests import Manifests
from couchdiscover_sandbox.objects import Container, Files, PodSpec, Projection, Reference, Volume

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
"""The name of a container or a volume."""

_PORT_NAME = re.compile(r"(?=.{1,15}$)(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")

_IMAGE = re.compile(
    r"([\w.:\[\]-]+/)?[a-z0-9][a-z0-9._/-]*(:\w[\w.-]{0,127})?(@[a-z0-9]+:[0-9a-f]+)?", re.ASCII
)
"""A valid image reference: a repository, with an optional registry, tag and digest."""

_FIELD = re.compile(
    r"metadata\.(name|namespace|uid|(labels|annotations)\['.+'\])"
    r"|spec\.(nodeName|serviceAccountName)|status\.(host|pod)IPs?"
)
"""The values of ``fieldPath`` that Kubernetes allows for an environment variable."""

_IN_EACH_NAMESPACE = ("ConfigMap", "kube-root-ca.crt")
"""Kubernetes creates this object in every namespace, so the manifests need not contain it."""


def find_faults(
    manifests: Manifests, namespace: str, pod: PodSpec, pvcs: Collection[str] = ()
) -> list[str]:
    """Returns one message for each fault of a pod. No message contains a Secret's value.

    ``pvcs`` are the names of the StatefulSet's volumeClaimTemplates.
    """
    faults = [*_name_faults("container", (c.name for c in pod.all_containers))]
    faults += _name_faults("volume", (volume.name for volume in pod.volumes))
    volumes = {volume.name: volume for volume in pod.volumes if volume.name not in pvcs}
    for container in pod.all_containers:
        own = [
            *_field_faults(container),
            *_mount_faults(container, {*volumes, *pvcs}),
            *_user_faults(container, pod),
        ]
        faults += [f"Container {container.name} cannot start: {fault}" for fault in own]
        # The kubelet ignores a volume that no container mounts.
        mounted = [
            volumes[mount.name] for mount in container.volume_mounts if mount.name in volumes
        ]
        for kind, reference in [*_variable_references(container), *_volume_references(mounted)]:
            faults += _reference_faults(manifests, namespace, kind, reference)
    return list(dict.fromkeys(faults))


def _name_faults(kind: str, names: Iterable[str]) -> Iterator[str]:
    for name, count in Counter(names).items():
        if count > 1:
            yield f"Kubernetes cannot create pods: two {kind}s are named {name}. Rename one."
        if not _LABEL.fullmatch(name):
            yield (
                f"Kubernetes cannot create pods: invalid {kind} name {name!r}. Use at most 63 "
                "lowercase letters, digits and hyphens."
            )


def _field_faults(container: Container) -> Iterator[str]:
    if not _IMAGE.fullmatch(container.image):
        yield f"invalid image {container.image!r}. Set a name such as busybox:1.37."
    for port in container.ports:
        if port.name and not _PORT_NAME.fullmatch(port.name):
            yield f"invalid port name {port.name!r}. Use at most 15 lowercase letters and digits."
    for variable in container.env:
        source = variable.value_from
        if source is not None and variable.value:
            yield f"variable {variable.name} has both value and valueFrom. Remove one."
        if source and source.field_ref and not _FIELD.fullmatch(source.field_ref.field_path):
            yield f"invalid fieldPath {source.field_ref.field_path!r}. Correct {variable.name}."


def _mount_faults(container: Container, volumes: Collection[str]) -> Iterator[str]:
    paths = Counter(mount.mount_path for mount in container.volume_mounts)
    defined = {variable.name for variable in container.env}
    for mount in container.volume_mounts:
        if mount.name not in volumes:
            yield (
                f"it mounts {mount.name}, but the pod has no such volume. Add it to volumes or "
                "volumeClaimTemplates."
            )
        if paths[mount.mount_path] > 1:
            yield f"it has two mounts at {mount.mount_path}. Remove one."
        path = mount.sub_path or mount.sub_path_expr
        if path.startswith("/") or ".." in path.split("/"):
            yield f"invalid subPath {path!r}. Use a relative path without '..'."
        for name in re.findall(r"\$\((\w+)\)", mount.sub_path_expr):
            if name not in defined and not container.env_from:
                yield f"subPathExpr needs the variable {name}. Add it to env."


def _user_faults(container: Container, pod: PodSpec) -> Iterator[str]:
    own, shared = container.security_context, pod.security_context
    user = shared.run_as_user if own.run_as_user is None else own.run_as_user
    non_root = shared.run_as_non_root if own.run_as_non_root is None else own.run_as_non_root
    if non_root and user == 0:
        yield "runAsNonRoot forbids runAsUser: 0. Set another user, or runAsNonRoot: false."
    if non_root and user is None and runs_as_root(container.image):
        yield f"runAsNonRoot is set, but image {container.image} runs as root. Set runAsUser."
    if own.privileged and own.allow_privilege_escalation is False:
        yield "privileged contradicts allowPrivilegeEscalation: false. Remove one."


def _variable_references(container: Container) -> Iterator[tuple[str, Reference]]:
    """Yields the Secrets and ConfigMaps of the variables, each with its kind."""
    sources = [variable.value_from for variable in container.env if variable.value_from]
    pairs = [(entry.secret_ref, entry.config_map_ref) for entry in container.env_from]
    pairs += [(source.secret_key_ref, source.config_map_key_ref) for source in sources]
    for secret, config_map in pairs:
        if secret is not None:
            yield "Secret", secret
        if config_map is not None:
            yield "ConfigMap", config_map


def _volume_references(volumes: Iterable[Volume]) -> Iterator[tuple[str, Reference]]:
    """Yields the Secrets and ConfigMaps of volumes, and their keys, each with its kind."""

    def references(kind: str, files: Files | None) -> Iterator[tuple[str, Reference]]:
        if files is not None:
            for key in [item.key for item in files.items] or [""]:
                yield kind, Reference(files.secret_name or files.name, key, files.optional)

    for volume in volumes:
        own = Projection(volume.config_map, volume.secret)
        for source in (own, *volume.projected.sources):
            yield from references("Secret", source.secret)
            yield from references("ConfigMap", source.config_map)


def _reference_faults(
    manifests: Manifests, namespace: str, kind: str, reference: Reference
) -> Iterator[str]:
    if reference.optional or (kind, reference.name) == _IN_EACH_NAMESPACE:
        return
    obj = manifests.objects.get((kind, namespace, reference.name))
    if obj is None:
        yield missing_object(kind, reference.name, namespace)
    elif reference.key and reference.key not in {*obj["data"], *obj.get("binaryData", ())}:
        yield missing_key(kind, reference)
