"""Resolves a variable of a container as the kubelet does.

``envFrom`` comes first, then ``env``. The last entry of a name counts, except an optional reference
to a missing object or key. In a ``value``, ``$(NAME)`` is replaced if NAME is defined earlier, and
``$$`` becomes ``$``. Values from Secrets and ConfigMaps stay as they are.

Sources: Kubernetes documentation ("Define Environment Variables for a Container", "Define Dependent
Environment Variables"), pkg/kubelet/kubelet_pods.go and third_party/forked/golang/expansion.
"""

import re
from collections.abc import Callable, Mapping

from msgspec import Struct

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.objects import Container, DataKind, Reference
from couchdiscover.output.redaction import Confidential

_KINDS = {"secretKeyRef": DataKind.SECRET, "configMapKeyRef": DataKind.CONFIG_MAP}

_ESCAPE_OR_REFERENCE = re.compile(r"\$\$|\$\((?P<name>[^)]*)\)")

_SERVICE_VARIABLE = re.compile(
    r"[A-Z0-9_]+_(SERVICE_HOST|SERVICE_PORT_[A-Z0-9_]+|PORT(_[0-9]+_(TCP|UDP|SCTP)(_[A-Z]+)?)?)"
)
"""The names that the kubelet defines for Services (pkg/kubelet/envvars/envvars.go)."""

ReadData = Callable[[DataKind, Reference], Mapping[str, str]]
"""Returns the data of an object: empty if an optional object does not exist. Raises NotReadyYet or
Denied as ``client.Kube`` does."""


class Value(Confidential, Struct, frozen=True):
    """The value of a variable. ``source`` names the variable and the object with its value."""

    text: str
    source: str


class ContainerEnvironment(Struct):
    """The environment of a container in a pod template.

    It reads only objects that may contain a requested variable. ``fields`` maps paths of
    ``fieldRef`` to their values.
    """

    container: Container
    read: ReadData
    fields: Mapping[str, str]

    def certainly_sets(self, name: str) -> bool:
        """Whether ``env`` sets this variable in every running pod. Reads no object."""
        for entry in reversed(self.container.env):
            if entry.name == name:
                references = entry.value_from.values()
                return bool(entry.value or any(not ref.optional for ref in references))
        return False

    def get(self, name: str) -> Value | None:
        """Returns the value of a variable, None if it is not set.

        Raises InvalidConfig if only the kubelet can know the value, or if a key is missing.
        """
        source = f"{name} of container {self.container.name}"
        return self._get(name, len(self.container.env), source)

    def _get(self, name: str, before: int, source: str) -> Value | None:
        """Returns the value that a variable has before the entry of ``env`` with this index.

        ``source`` names the requested variable, which may refer to this variable.
        """
        for index, entry in reversed(list(enumerate(self.container.env[:before]))):
            if entry.name != name:
                continue
            if entry.value or not entry.value_from:
                return Value(self._expand(entry.value, index, source), source)
            if (value := self._from_reference(entry.value_from, source)) is not None:
                return value
        return self._from_objects(name, source)

    def _expand(self, text: str, index: int, source: str) -> str:
        """Replaces the escapes and references in the value of the entry with this index."""

        def replace(match: re.Match[str]) -> str:
            name = match["name"]
            if name is None:
                return "$"
            if (value := self._get(name, index, source)) is not None:
                return value.text
            if _SERVICE_VARIABLE.fullmatch(name):  # the name may be part of a password
                raise InvalidConfig(
                    f"Cannot read {source}: it could refer to the variable of a Service. Set the "
                    "variable for couchdiscover itself."
                )
            return match[0]

        return _ESCAPE_OR_REFERENCE.sub(replace, text)

    def _from_reference(self, value_from: Mapping[str, Reference], source: str) -> Value | None:
        """Returns the value of a ``valueFrom``, None if it is optional and missing."""
        reference_kind, reference = next(iter(value_from.items()))
        if reference.field_path in self.fields:
            return Value(self.fields[reference.field_path], source)
        kind = _KINDS.get(reference_kind)
        if kind is None:
            raise InvalidConfig(
                f"Cannot read {source}: it depends on {reference.field_path or reference_kind}. "
                "Set the variable for couchdiscover itself."
            )
        data = self.read(kind, reference)
        if reference.key in data:
            return Value(data[reference.key], f"{source}, {kind} {reference.name}")
        if reference.optional:
            return None
        raise InvalidConfig(
            f"Cannot read {source}: {kind} {reference.name} has no key {reference.key!r}. Add the "
            "key, or correct its name."
        )

    def _from_objects(self, name: str, source: str) -> Value | None:
        """Returns the value from ``envFrom``, None if no object has it."""
        for entry in reversed(self.container.env_from):
            kind = DataKind.SECRET if entry.secret_ref else DataKind.CONFIG_MAP
            reference = entry.secret_ref or entry.config_map_ref
            if reference is not None and name.startswith(entry.prefix):
                data = self.read(kind, reference)
                if (key := name.removeprefix(entry.prefix)) in data:
                    return Value(data[key], f"{source}, {kind} {reference.name}")
        return None
