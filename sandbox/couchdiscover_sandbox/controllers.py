"""Imitates how Kubernetes derives EndpointSlices and DNS names from Services and pods.

couchdiscover finds pods through a Service's endpoints, and CouchDB nodes find each other through
DNS. Both depend on details of the manifests. For example, a pod that is not Ready has no DNS name
unless its Service sets ``publishNotReadyAddresses``. So the sandbox computes both by Kubernetes'
rules.

Sources: recordings of Kubernetes 1.36, its source (``k8s.io/endpointslice``) and its documentation
("DNS for Services and Pods").
"""

import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from itertools import groupby

from couchdiscover_sandbox.objects import Object, ServiceSpec, spec_of

HOST_NAME = "sandbox"
"""The Kubernetes node of all pods, unless a test chooses others."""


@dataclass(frozen=True, slots=True)
class Pod:
    """A pod as the controllers see it."""

    name: str
    namespace: str
    uid: str
    labels: Mapping[str, str]
    service: str
    """``spec.serviceName`` of its StatefulSet. Only this Service publishes the pod's host name."""
    address: str | None
    """Its IP address, or None while it is pending."""
    ready: bool
    terminating: bool = False
    ports: Mapping[str, int] = field(default_factory=dict)
    """The numbers of the named ports."""
    port_map: Mapping[int, int] = field(default_factory=dict)
    """Maps a port in the manifests to the port that stands in for it on this machine."""
    place: Mapping[str, str] = field(default_factory=dict)
    """Its ``zone`` and its ``nodeName``."""


def selected(service: Object, pods: Iterable[Pod]) -> list[Pod]:
    """Returns the pods that a Service selects. A Service without a selector selects none."""
    selector = spec_of(service, ServiceSpec).selector
    namespace = service["metadata"]["namespace"]
    return [
        pod
        for pod in pods
        if selector and pod.namespace == namespace and selector.items() <= pod.labels.items()
    ]


def dns_names(service: Object, pods: Iterable[Pod], domain: str) -> set[str]:
    """Returns the DNS names that a headless Service gives to pods, including the short forms that
    the DNS search list completes."""
    spec, metadata = spec_of(service, ServiceSpec), service["metadata"]
    if spec.cluster_ip != "None":
        return set()
    names = [
        f"{pod.name}.{pod.service}"
        for pod in selected(service, pods)
        if pod.address and pod.service == metadata["name"]
        if spec.publish_not_ready_addresses or (pod.ready and not pod.terminating)
    ]
    namespace = metadata["namespace"]
    suffixes = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.{domain}")
    return {f"{name}{suffix}" for name in names for suffix in suffixes}


def endpoint_slices(service: Object, pods: Iterable[Pod]) -> list[Object]:
    """Returns a Service's EndpointSlices: one for each combination of ports, and an empty one if
    there is no pod. Kubernetes creates none for a Service without a selector."""
    spec, metadata = spec_of(service, ServiceSpec), service["metadata"]
    if not spec.selector:
        return []
    name = metadata["name"]
    labels = {
        **metadata.get("labels", {}),
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
        "kubernetes.io/service-name": name,
        **({"service.kubernetes.io/headless": ""} if spec.cluster_ip == "None" else {}),
    }
    owner = {
        "apiVersion": "v1",
        "kind": "Service",
        "name": name,
        "uid": metadata.get("uid", ""),
        "controller": True,
        "blockOwnerDeletion": True,
    }
    entries = [(_ports(spec, pod), pod) for pod in selected(service, pods) if pod.address]
    entries.sort(key=lambda entry: (entry[0], int(ip_address(entry[1].address or ""))))
    groups = [
        (ports, [pod for _, pod in group]) for ports, group in groupby(entries, key=lambda e: e[0])
    ]
    return [
        {
            "kind": "EndpointSlice",
            "metadata": {
                "name": f"{name}-{zlib.crc32(f'{name}/{ports}'.encode()):08x}",
                "generateName": f"{name}-",
                "namespace": metadata["namespace"],
                "labels": labels,
                "ownerReferences": [owner],
            },
            "addressType": "IPv6" if members and ":" in str(members[0].address) else "IPv4",
            "endpoints": [_endpoint(service, spec, pod) for pod in members] or None,
            "ports": [{"name": n, "protocol": "TCP", "port": port} for n, port in ports] or None,
        }
        for ports, members in groups or [((), [])]
    ]


def _ports(spec: ServiceSpec, pod: Pod) -> Sequence[tuple[str, int]]:
    """Resolves the Service's ports for one pod, as pairs of name and number.

    A port is omitted if its ``targetPort`` is a name that the pod does not define.
    """
    ports = []
    for port in spec.ports:
        target = port.target_port or port.port
        number = target if isinstance(target, int) else pod.ports.get(target)
        if number is not None:
            ports.append((port.name, pod.port_map.get(number, number)))
    return tuple(ports)


def _endpoint(service: Object, spec: ServiceSpec, pod: Pod) -> Object:
    reference = {"kind": "Pod", "namespace": pod.namespace, "name": pod.name, "uid": pod.uid}
    return {
        "addresses": [pod.address],
        "conditions": {
            "ready": spec.publish_not_ready_addresses or (pod.ready and not pod.terminating),
            "serving": pod.ready,
            "terminating": pod.terminating,
        },
        **({"hostname": pod.name} if pod.service == service["metadata"]["name"] else {}),
        "targetRef": reference,
        "nodeName": HOST_NAME,
        **pod.place,
    }


def endpoints(service: Object, slices: Iterable[Object]) -> Object:
    """Returns the v1 Endpoints for the slices. They omit terminating pods that are not ready."""
    subsets = []
    for endpoint_slice in slices:
        subset: Object = {}
        for pod in endpoint_slice["endpoints"] or ():
            conditions = pod["conditions"]
            if conditions["ready"] or not conditions["terminating"]:
                names = {key: pod[key] for key in ("hostname", "targetRef") if key in pod}
                key = "addresses" if conditions["ready"] else "notReadyAddresses"
                subset.setdefault(key, []).append({"ip": pod["addresses"][0], **names})
        if subset:
            subsets.append({**subset, "ports": endpoint_slice["ports"]})
    metadata = {key: service["metadata"][key] for key in ("name", "namespace")}
    return {"kind": "Endpoints", "metadata": metadata, **({"subsets": subsets} if subsets else {})}


def pod_object(pod: Pod) -> Object:
    """Returns the API object of a pod, with only the fields that couchdiscover uses."""
    metadata = {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid}
    ready = {"type": "Ready", "status": str(pod.ready)}
    return {
        "kind": "Pod",
        "metadata": {**metadata, "labels": dict(pod.labels)},
        "status": {"conditions": [ready], **({"podIP": pod.address} if pod.address else {})},
    }
