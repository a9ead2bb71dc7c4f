"""Parses and validates the option values that typer has no type for, such as durations.

For an invalid value, the functions raise ``typer.BadParameter`` with a message that says what to
use instead.
"""

import re
import ssl
import threading
from collections.abc import Sequence

import typer

from couchdiscover.kube.names import is_subdomain, parse_pod_name
from couchdiscover.settings import DEFAULT_DATABASES, parse_number

_NUMBER = r"[0-9]{1,9}(?:\.[0-9]*)?|\.[0-9]+"
_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(rf"({_NUMBER})({'|'.join(_UNITS)})")
_DATABASE = re.compile(r"_global_changes|[a-z][a-z0-9_$()+/-]{0,237}")
_STATEFULSET_KIND = re.compile(r"(sts|statefulsets?)((\.v1)?\.apps)?", re.IGNORECASE)


def _invalid(text: str, advice: str) -> typer.BadParameter:
    return typer.BadParameter(f"{text!r}. {advice}")


def duration(text: str) -> float:
    """Converts a duration such as ``90``, ``5m0s`` or ``1h30m`` to seconds.

    It accepts what kubectl and Helm accept, such as ``1h30m``, and a plain number of seconds.
    """
    spelled = text.strip() + ("s" if re.fullmatch(_NUMBER, text.strip()) else "")
    seconds = sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(spelled))
    is_too_long = seconds > threading.TIMEOUT_MAX / 10  # we wait for multiples of some durations
    if is_too_long or not re.fullmatch(rf"\+?(?:{_PART.pattern})+", spelled):
        raise _invalid(text, "Use a duration such as 90s, 5m or 1h30m.")
    return seconds


def positive_duration(text: str) -> float:
    """Like ``duration``, but rejects 0."""
    seconds = duration(text)
    if seconds == 0:
        raise _invalid(text, "Use more than 0 seconds.")
    return seconds


def percentage(text: str) -> float:
    """Converts a whole percentage from 1 to 99 to a fraction: ``10%`` or ``10`` gives 0.1."""
    try:
        return parse_number(text.removesuffix("%"), 99) / 100
    except ValueError as error:
        raise _invalid(text, str(error)) from None


def name(text: str) -> str:
    """Returns ``text`` if it is a valid name for a Kubernetes object."""
    if not is_subdomain(text):
        raise _invalid(text, "Use a Kubernetes name: lower-case letters, digits and hyphens.")
    return text


def names(values: Sequence[str] | None) -> list[str]:
    """Validates the names of Kubernetes objects. Their order matters, so none may be repeated."""
    given = [name(value) for value in values or ()]
    if repeated := [value for value in given if given.count(value) > 1]:
        raise typer.BadParameter(f"{repeated[0]} is repeated.")
    return given


def statefulset(text: str) -> str:
    """Returns the name of a StatefulSet from ``NAME``, or from kubectl's ``KIND/NAME``."""
    kind, slash, rest = text.partition("/")
    if not slash:
        return name(text)
    if not _STATEFULSET_KIND.fullmatch(kind):
        raise _invalid(text, "Only a StatefulSet is supported. Use NAME or statefulset/NAME.")
    return name(rest)


def port(text: str) -> int | None:
    """Parses a port number. Returns None, meaning "not given", for a value like ``tcp://…``.

    If a Service is called couchdiscover, Kubernetes sets COUCHDISCOVER_PORT to such a value in the
    namespace's pods, and that happens to be the variable of our ``--port``.
    """
    try:
        return None if text.startswith("tcp://") else parse_number(text, 65535)
    except ValueError as error:
        raise _invalid(text, str(error)) from None


def certificates(path: str) -> str:
    """Returns ``path``, after checking that CA certificates can be loaded from that file."""
    try:
        ssl.create_default_context(cafile=path)
    except OSError as error:
        cause = "" if isinstance(error, ssl.SSLError) else f"{error.strerror}. "
        raise _invalid(path, f"{cause}Use a file with certificates in PEM format.") from None
    return path


def comma_separated(values: Sequence[str] | None) -> list[str]:
    """Splits the values of a repeatable option at commas, and drops empty and duplicate ones."""
    parts = (part.strip() for value in values or () for part in value.split(","))
    return [*dict.fromkeys(filter(None, parts))]


def databases(values: Sequence[str] | None) -> list[str]:
    """Validates the names of ``--ensure-db``, and drops the system databases that are implied."""
    names = [name for name in comma_separated(values) if name not in DEFAULT_DATABASES]
    for name in names:
        if not _DATABASE.fullmatch(name):
            raise _invalid(name, "Use lower-case letters, and start with a letter.")
    return names


def former_names(values: Sequence[str] | None) -> dict[str, str]:
    """Parses the ``OLD=POD`` values of ``--former-name`` into a map from old node name to pod.

    Each node name and each pod may appear only once.
    """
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
