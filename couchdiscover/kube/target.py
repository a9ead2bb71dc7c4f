"""Determines the StatefulSet of a command, and whether couchdiscover runs in one of its pods."""

import os
import re
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from couchdiscover.errors import CouchdiscoverError, InvalidConfig
from couchdiscover.kube.client import Kube
from couchdiscover.kube.names import PodIdentity, is_subdomain, parse_pod_name
from couchdiscover.output.listing import first_of
from couchdiscover.output.log import LOGGER
from couchdiscover.settings import Scope, Settings

DEFAULT_DOMAIN = "cluster.local"
RESOLV_CONF = Path("/etc/resolv.conf")

NO_DEPLOYMENTS = "couchdiscover does not support Deployments."

SUGGESTED = 2
"""The number of StatefulSets that fit into a message. The log has all."""


class Target(Struct, frozen=True):
    """The StatefulSet of a command. ``own_pod`` is this process's pod, None with scope
    ``statefulset``."""

    namespace: str
    statefulset: str
    own_pod: PodIdentity | None
    cluster_domain: str


def find_target(settings: Settings, kube: Kube) -> Target:
    """Returns StatefulSet, namespace and scope. Raises InvalidConfig if they are not known."""
    environment = settings.environment
    own = _own_pod(environment)
    own_namespace = environment.get("POD_NAMESPACE") or kube.access.namespace
    statefulset = settings.statefulset or (own.statefulset if own else None)
    namespace = settings.namespace or own_namespace or "default"
    if not is_subdomain(namespace):
        raise InvalidConfig(f"Invalid namespace {namespace!r}. Set --namespace.")
    if statefulset is None:
        raise InvalidConfig(
            f"Cannot tell which StatefulSet to use: {socket.gethostname()} is not a StatefulSet "
            f"pod. Set --statefulset or COUCHDISCOVER_STATEFULSET. {suggest(kube, namespace)}"
        )
    if own and (own.statefulset, own_namespace or namespace) != (statefulset, namespace):
        own = None
    own = own if _scope(settings, statefulset, own) is Scope.POD else None
    return Target(namespace, statefulset, own, settings.cluster_domain or _searched_domain())


def suggest(kube: Kube, namespace: str) -> str:
    """Returns a sentence for a wrong or missing name: the StatefulSets with CouchDB that the user
    of the kubeconfig may see. A service account is not meant to list them, so it does not try."""
    for place in (None, namespace) if kube.context is not None else ():
        with suppress(CouchdiscoverError):
            found = [found.metadata for found in kube.statefulsets(place) if found.has_couchdb]
            found.sort(key=lambda other: (other.namespace != namespace, other.namespace))
            options = [f"`-n {other.namespace} -s {other.name}`" for other in found]
            if len(options) > SUGGESTED:
                LOGGER.info(f"StatefulSets with CouchDB: {', '.join(options)}.")
            if options:
                return f"These have CouchDB: {first_of(options, ', ', shown=SUGGESTED)}."
    return NO_DEPLOYMENTS


def runs_beside_main_process(environment: Mapping[str, str]) -> bool:
    """Whether this process is in a container, but is not the process with which the container ends.

    That process has PID 1. A hook, ``kubectl exec`` and the child of a script have other PIDs, as
    do all processes of a pod with ``shareProcessNamespace`` or ``hostPID``. A rehearsal runs in no
    container.
    """
    return "KUBERNETES_SERVICE_HOST" in environment and os.getpid() != 1


def _own_pod(environment: Mapping[str, str]) -> PodIdentity | None:
    """Returns the pod of this process, None if it is not the pod of a StatefulSet.

    This process runs in the pod POD_NAME. Without that variable, a pod's host name is its name.
    """
    name = environment.get("POD_NAME", "")
    if not name and "KUBERNETES_SERVICE_HOST" in environment:
        name = socket.gethostname().partition(".")[0]
    return parse_pod_name(name)


def _scope(settings: Settings, statefulset: str, own: PodIdentity | None) -> Scope:
    """Returns the scope. Raises InvalidConfig if it is not possible here."""
    scope = settings.scope
    if scope is Scope.AUTO:
        scope = Scope.POD if own else Scope.STATEFULSET
    if scope is Scope.POD and own is None:
        raise InvalidConfig(
            f"Invalid --scope pod: {socket.gethostname()} is not a pod of StatefulSet "
            f"{statefulset}. Use --scope statefulset, or set POD_NAME and POD_NAMESPACE."
        )
    return scope


def _searched_domain() -> str:
    """Returns the cluster domain from the search list in /etc/resolv.conf, or the usual one."""
    try:
        text = RESOLV_CONF.read_text(errors="replace")
    except OSError:
        return DEFAULT_DOMAIN
    match = re.search(r"^search\s(?:.*\s)??svc\.(\S+?)\.?(?:\s|$)", text, re.MULTILINE)
    return match[1] if match and is_subdomain(match[1]) else DEFAULT_DOMAIN
