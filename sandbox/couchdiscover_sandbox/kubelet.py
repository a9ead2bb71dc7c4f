"""The environment and the mounted files that the kubelet gives to a container.

According to the Kubernetes documentation ("Define Environment Variables for a Container", "Define
Dependent Environment Variables", "Volumes"), ``envFrom`` comes first, then ``env`` in order. Later
entries replace earlier ones of the same name. ``$(NAME)`` is replaced if NAME was defined earlier.
"""

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from couchdiscover_sandbox.manifests import Manifests
from couchdiscover_sandbox.objects import Container, PodSpec, Reference, Variable

_REFERENCE = re.compile(r"\$\$|\$\(([^)]*)\)")


class NotStartedError(Exception):
    """The kubelet cannot start a container. The text says why, and what to do."""


@dataclass(frozen=True, slots=True)
class PodContext:
    """What a container's variables and mounts can refer to."""

    manifests: Manifests = field(repr=False)
    namespace: str
    fields: Mapping[str, str]
    """The values that the downward API offers, by ``fieldPath``, such as ``metadata.name``."""

    def environment(self, container: Container) -> dict[str, str]:
        """Returns a container's variables. Raises NotStartedError if something is missing."""
        variables: dict[str, str] = {}
        for entry in container.env_from:
            for kind, source in (("ConfigMap", entry.config_map_ref), ("Secret", entry.secret_ref)):
                if source is not None:
                    texts = self._texts(kind, source.name, source.optional)
                    variables |= {f"{entry.prefix}{key}": text for key, text in texts.items()}
        for variable in container.env:
            value = self._value(variable, variables)
            if value is not None:
                variables[variable.name] = value
        return variables

    def files(self, container: Container, pod: PodSpec) -> tuple[dict[str, str], list[str]]:
        """Returns the contents of the mounted files by path, and the mounts with unknown contents.

        Only the contents of ConfigMap and Secret volumes are known. If such a volume is mounted as
        a whole folder, it hides the image's files there. To show this, the first result also
        contains the folder itself, as an empty text whose path ends with ``/``.

        Raises NotStartedError if a required Secret or ConfigMap is missing.
        """
        volumes = {volume.name: volume for volume in pod.volumes}
        files: dict[str, str] = {}
        unknown = []
        for mount in container.volume_mounts:
            volume = volumes.get(mount.name)
            path = posixpath.normpath(mount.mount_path)
            source = volume.config_map or volume.secret if volume is not None else None
            if volume is None or source is None:
                unknown.append(path)
                continue
            kind = "ConfigMap" if volume.config_map is not None else "Secret"
            texts = self._texts(kind, source.secret_name or source.name, source.optional)
            if source.items:
                texts = {item.path: texts.get(item.key, "") for item in source.items}
            if mount.sub_path:
                files[path] = texts.get(mount.sub_path, "")
            else:
                files[f"{path}/"] = ""  # it hides the image's files there
                files |= {f"{path}/{name}": text for name, text in texts.items()}
        return files, unknown

    def _value(self, variable: Variable, earlier: Mapping[str, str]) -> str | None:
        source = variable.value_from
        if source is None:
            return expand(variable.value, earlier)
        if source.field_ref is not None:
            return self.fields.get(source.field_ref.field_path, "")
        if source.secret_key_ref is not None:
            return self._text("Secret", source.secret_key_ref)
        if source.config_map_key_ref is not None:
            return self._text("ConfigMap", source.config_map_key_ref)
        return "1"  # a resource limit, which CouchDB does not use

    def _text(self, kind: str, reference: Reference) -> str | None:
        texts = self._texts(kind, reference.name, reference.optional)
        if reference.key not in texts and not reference.optional:
            raise NotStartedError(missing_key(kind, reference))
        return texts.get(reference.key)

    def _texts(self, kind: str, name: str, optional: bool) -> dict[str, str]:
        texts = self.manifests.texts(kind, self.namespace, name)
        if texts is None and not optional:
            raise NotStartedError(missing_object(kind, name, self.namespace))
        return texts or {}


def missing_object(kind: str, name: str, namespace: str) -> str:
    """Returns the message for a Secret or ConfigMap that does not exist."""
    return (
        f"{kind} {name} is missing in namespace {namespace}. Add it to the manifests. Example "
        "values are enough."
    )


def missing_key(kind: str, reference: Reference) -> str:
    """Returns the message for a key that a Secret or ConfigMap lacks."""
    return f"{kind} {reference.name} has no key {reference.key!r}. Add it."


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Replaces ``$(NAME)`` in a value, a command or an argument."""

    def replace(match: re.Match[str]) -> str:
        name = match.group(1)
        return "$" if name is None else variables.get(name, match.group(0))

    return _REFERENCE.sub(replace, text)
