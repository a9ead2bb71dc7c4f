"""Parses the values that typer does not know. Each function raises ``typer.BadParameter``, whose
text says what to use instead."""

import re
import ssl
from collections.abc import Sequence

import typer

from couchdiscover.kube.names import is_subdomain, parse_pod_name
from couchdiscover.settings import DEFAULT_DATABASES, parse_number

_DURATION = re.compile(r"([0-9]{1,6}(?:\.[0-9]+)?)(ms|s|m|h)?")
_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_DATABASE = re.compile(r"_global_changes|[a-z][a-z0-9_$()+/-]{0,237}")
_STATEFULSET_KIND = re.compile(r"(sts|statefulsets?)((\.v1)?\.apps)?", re.IGNORECASE)


def _invalid(text: str, advice: str) -> typer.BadParameter:
    return typer.BadParameter(f"{text!r}. {advice}")


def duration(text: str) -> float:
    """Returns the seconds of a duration such as ``90``, ``90s``, ``5m`` or ``1h``."""
    match = _DURATION.fullmatch(text.strip())
    if match is None:
        raise _invalid(text, "Use a duration such as 90s, 5m or 1h.")
    return float(match[1]) * _UNITS[match[2] or "s"]


def positive_duration(text: str) -> float:
    """Returns the seconds of a duration that is not 0."""
    seconds = duration(text)
    if seconds == 0:
        raise _invalid(text, "Use more than 0 seconds.")
    return seconds


def percentage(text: str) -> float:
    """Returns 0.1 for ``10%`` or ``10``."""
    try:
        return parse_number(text.removesuffix("%"), 99) / 100
    except ValueError as error:
        raise _invalid(text, str(error)) from None


def name(text: str) -> str:
    """Returns the name of a Kubernetes object."""
    if not is_subdomain(text):
        raise _invalid(text, "Use a Kubernetes name: lower-case letters, digits and hyphens.")
    return text


def statefulset(text: str) -> str:
    """Returns the name of a StatefulSet from ``NAME``, or from kubectl's ``KIND/NAME``."""
    kind, slash, rest = text.partition("/")
    if not slash:
        return name(text)
    if not _STATEFULSET_KIND.fullmatch(kind):
        raise _invalid(text, "Only a StatefulSet is supported. Use NAME or statefulset/NAME.")
    return name(rest)


def port(text: str) -> int | None:
    """Returns a port number, or None for the value that Kubernetes gives to COUCHDISCOVER_PORT if a
    Service is called couchdiscover."""
    try:
        return None if text.startswith("tcp://") else parse_number(text, 65535)
    except ValueError as error:
        raise _invalid(text, str(error)) from None


def certificates(path: str) -> str:
    """Returns the path of a file that contains CA certificates."""
    try:
        ssl.create_default_context(cafile=path)
    except OSError as error:
        cause = "" if isinstance(error, ssl.SSLError) else f"{error.strerror}. "
        raise _invalid(path, f"{cause}Use a file with certificates in PEM format.") from None
    return path


def comma_separated(values: Sequence[str] | None) -> list[str]:
    """Returns the distinct values of a repeatable option. One argument may contain several."""
    parts = (part.strip() for value in values or () for part in value.split(","))
    return [*dict.fromkeys(filter(None, parts))]


def databases(values: Sequence[str] | None) -> list[str]:
    """Returns the names of databases, without those that couchdiscover always creates."""
    names = [name for name in comma_separated(values) if name not in DEFAULT_DATABASES]
    for name in names:
        if not _DATABASE.fullmatch(name):
            raise _invalid(name, "Use lower-case letters, and start with a letter.")
    return names


def former_names(values: Sequence[str] | None) -> dict[str, str]:
    """Returns pods by old node name from values such as ``OLD=POD``. Both must be unique."""
    pods: dict[str, str] = {}
    for entry in comma_separated(values):
        old, _, pod = entry.rpartition("=")
        is_valid = re.fullmatch(r"[^@\s]+@[^@\s]+", old) and parse_pod_name(pod)
        if not is_valid or old in pods or pod in pods.values():
            raise typer.BadParameter(
                f"{entry!r}. Use OLD=POD, for example couchdb@old.example=couchdb-0, and each name "
                "only once.",
                param_hint="'--former-name'",
            )
        pods[old] = pod
    return pods
