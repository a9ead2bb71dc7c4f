"""Works out the value of another container's environment variable from the pod template.

We need variables of the CouchDB container, such as its password, but Kubernetes has no API that
returns a container's environment. So we resolve them by the same rules as the kubelet:

* ``env`` overrides ``envFrom``.
* The last entry for a name wins, unless it is an optional reference to a missing object or key.
* In a ``value``, ``$(NAME)`` is replaced only if NAME is defined earlier, and ``$$`` becomes ``$``.
* Values from Secrets and ConfigMaps are not expanded.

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
"""Matches the variables that the kubelet adds for Services (pkg/kubelet/envvars/envvars.go). They
are not in the pod template, so we cannot resolve a reference to one."""

ReadData = Callable[[DataKind, Reference], Mapping[str, str]]
"""A function that returns the data of a Secret or ConfigMap, which is empty if an optional object
does not exist. It raises NotReadyYet or Denied, as ``client.Kube`` does."""


class Value(Confidential, Struct, frozen=True):
    """The value of an environment variable, and where it came from."""

    text: str
    source: str
    """Describes the variable for messages, with the Secret or ConfigMap that holds it, if any."""


class ContainerEnvironment(Struct):
    """The environment of a container in a pod template, resolved one variable at a time.

    Only the Secrets and ConfigMaps that could contain a requested variable are read, so that we
    need no permission for the others.
    """

    container: Container
    read: ReadData
    fields: Mapping[str, str]
    """The values that we know for ``fieldRef``, by path, such as ``metadata.namespace``."""

    def certainly_sets(self, name: str) -> bool:
        """Whether ``env`` guarantees this variable in every running pod. Sends no request.

        A reference that is not optional is enough, because the container cannot start without it.
        """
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
        """Resolves a variable from ``envFrom`` and the first ``before`` entries of ``env``.

        ``source`` describes the variable that was originally requested, whose value may refer to
        this one.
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
        """Expands ``$(NAME)`` and ``$$`` in the value of the ``env`` entry at ``index``."""

        def replace(match: re.Match[str]) -> str:
            name = match["name"]
            if name is None:
                return "$"  # the match is ``$$``
            if (value := self._get(name, index, source)) is not None:
                return value.text
            if _SERVICE_VARIABLE.fullmatch(name):  # not quoted: it may be part of a password
                raise InvalidConfig(
                    f"Cannot read {source}: it could refer to the variable of a Service. Set the "
                    "variable for couchdiscover itself."
                )
            return match[0]  # like the kubelet, leave an unknown reference as it is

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
