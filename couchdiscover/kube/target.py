"""Determines which StatefulSet a command works on, and whether it runs in one of its pods.

couchdiscover runs in a CouchDB pod, in a Job, or on a user's machine. In a CouchDB pod it needs no
options, because the pod's name is enough: couchdb-2 belongs to the StatefulSet couchdb. By default,
the command is then responsible for that pod's node alone (scope ``pod``). Anywhere else, the user
must specify the StatefulSet, and the command handles all of its pods (scope ``statefulset``).
"""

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
from couchdiscover.output.log import LOGGER, heading
from couchdiscover.settings import Scope, Settings

DEFAULT_DOMAIN = "cluster.local"
RESOLV_CONF = Path("/etc/resolv.conf")

NO_DEPLOYMENTS = "couchdiscover does not support Deployments."

SUGGESTED = 2
"""How many StatefulSets an error message suggests. If there are more, the log lists them all."""


class Target(Struct, frozen=True):
    """The StatefulSet that a command works on."""

    namespace: str
    statefulset: str
    own_pod: PodIdentity | None
    """The pod in which the command runs, if it is responsible only for that pod's node. None if the
    scope is ``statefulset``, even if the process does run in a CouchDB pod."""
    cluster_domain: str
    """The DNS domain of the Kubernetes cluster, usually cluster.local."""


def find_target(settings: Settings, kube: Kube) -> Target:
    """Determines the StatefulSet, namespace and scope from the options and the environment.

    With a kubeconfig, it first logs the cluster, which could be another than the user expects.
    Raises InvalidConfig if the StatefulSet is unknown, or if the namespace or the scope is invalid.
    """
    if kube.context is not None:
        heading(f"Using context {kube.context} of the kubeconfig.")
    environment = settings.environment
    own = _own_pod(environment)
    own_namespace = environment.get("POD_NAMESPACE") or kube.access.namespace
    statefulset = settings.statefulset or (own.statefulset if own else None)
    namespace = settings.namespace or kube.access.namespace or "default"
    if not is_subdomain(namespace):
        raise InvalidConfig(f"Invalid namespace {namespace!r}. Set --namespace.")
    if statefulset is None:
        hint = statefulset_hint(kube, namespace)
        raise InvalidConfig(
            f"Cannot tell which StatefulSet to use: {socket.gethostname()} is not a StatefulSet "
            f"pod. Set --statefulset or COUCHDISCOVER_STATEFULSET. {hint}"
        )
    # A pod of another StatefulSet or namespace is not one of the target's pods.
    is_in_namespace = not own_namespace or own_namespace == namespace
    target_pod = own if own and own.statefulset == statefulset and is_in_namespace else None
    if settings.scope is Scope.POD and target_pod is None:
        raise InvalidConfig(
            f"Invalid --scope pod: {socket.gethostname()} is not a pod of StatefulSet "
            f"{statefulset}. Use --scope statefulset, or set POD_NAME and POD_NAMESPACE."
        )
    own_pod = None if settings.scope is Scope.STATEFULSET else target_pod
    domain = settings.cluster_domain or _domain_from_resolv_conf()
    return Target(namespace, statefulset, own_pod, domain)


def statefulset_hint(kube: Kube, namespace: str) -> str:
    """Returns a hint for a user who gave a wrong StatefulSet name, or none.

    With a kubeconfig, the hint lists the StatefulSets that run CouchDB, from all namespaces if the
    user may list those. A service account is not meant to list StatefulSets, so we do not try. If
    we find none, the hint says that Deployments are not supported.
    """
    if kube.context is None:  # we use a service account
        return NO_DEPLOYMENTS
    for searched in (None, namespace):  # None stands for all namespaces
        with suppress(CouchdiscoverError):
            found = [each.metadata for each in kube.statefulsets(searched) if each.has_couchdb]
            found.sort(key=lambda other: (other.namespace != namespace, other.namespace))
            options = [f"`-n {other.namespace} -s {other.name}`" for other in found]
            if len(options) > SUGGESTED:
                LOGGER.info(f"StatefulSets with CouchDB: {', '.join(options)}.")
            if options:
                return f"These have CouchDB: {first_of(options, ', ', shown=SUGGESTED)}."
    return NO_DEPLOYMENTS


def runs_beside_main_process(environment: Mapping[str, str]) -> bool:
    """Whether this process runs in a container without being its main process, which has PID 1.

    This matters because a container ends when its main process does. A hook, ``kubectl exec`` and
    the child of a script have other PIDs, as do all processes of a pod with
    ``shareProcessNamespace`` or ``hostPID``. The result is false outside a container, as when
    ``demo --manifest`` simulates a pod.
    """
    return "KUBERNETES_SERVICE_HOST" in environment and os.getpid() != 1


def _own_pod(environment: Mapping[str, str]) -> PodIdentity | None:
    """Returns the pod that this process runs in, or None unless it is named like a StatefulSet pod.

    The name comes from POD_NAME or, inside Kubernetes, from the host name, which is the pod's name.
    """
    name = environment.get("POD_NAME", "")
    if not name and "KUBERNETES_SERVICE_HOST" in environment:
        name = socket.gethostname().partition(".")[0]
    return parse_pod_name(name)


def _domain_from_resolv_conf() -> str:
    """Returns the cluster domain from the search list in /etc/resolv.conf, or else the default."""
    try:
        text = RESOLV_CONF.read_text(errors="replace")
    except OSError:
        return DEFAULT_DOMAIN
    # In a pod, the line reads "search NAMESPACE.svc.DOMAIN svc.DOMAIN DOMAIN". The pattern skips
    # any leading entries, and captures DOMAIN from the entry that begins with "svc.".
    match = re.search(r"^search\s(?:.*\s)??svc\.(\S+?)\.?(?:\s|$)", text, re.MULTILINE)
    return match[1] if match and is_subdomain(match[1]) else DEFAULT_DOMAIN
