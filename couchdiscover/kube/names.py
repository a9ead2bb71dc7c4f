"""Validates names of Kubernetes objects, and splits the names of StatefulSet pods."""

import re

from msgspec import Struct

_LABEL = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"
_SUBDOMAIN = rf"{_LABEL}(?:\.{_LABEL})*"
_ORDINAL = r"-(0|[1-9][0-9]{0,9})"


class PodIdentity(Struct, frozen=True):
    """The name of a StatefulSet's pod, split into the StatefulSet's name and the ordinal."""

    pod: str
    """The full name, such as ``my-couch-0``."""
    statefulset: str
    ordinal: int


def is_subdomain(name: str) -> bool:
    """Whether a name is an RFC 1123 subdomain, as Kubernetes requires of most object names."""
    return len(name) <= 253 and re.fullmatch(_SUBDOMAIN, name) is not None


def parse_pod_name(name: str) -> PodIdentity | None:
    """Splits a pod name such as ``my-couch-0`` into StatefulSet ``my-couch`` and ordinal 0.

    Returns None if the name does not have this form.
    """
    match = re.fullmatch(rf"({_SUBDOMAIN}){_ORDINAL}", name)
    return PodIdentity(name, match[1], int(match[2])) if match else None
