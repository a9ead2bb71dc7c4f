"""Lets a verified member restart while the Kubernetes API does not respond.

A node starts closed, so an outage of the API would otherwise become one of CouchDB as soon as its
containers restart. But a member's own ``_nodes`` lists its peers, under the same host names by
which it connects to them. So we take the pods from there, and then check them as usual.
"""

from msgspec.structs import replace

from couchdiscover.cluster.nodes import host_of
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.reader import ReaderPool
from couchdiscover.couch.wire import Server
from couchdiscover.kube.discovery import Discovery
from couchdiscover.kube.names import parse_pod_name
from couchdiscover.kube.topology import Pod, Topology, Volume
from couchdiscover.net.address import Address
from couchdiscover.observe.readers import is_refusal
from couchdiscover.observe.survey import finds_rollback

FIRST_TRY_SECONDS = 2.0
"""How long the API may take at first. If its packets are dropped, the node stays closed for that
long. If it is only slow, we merely do without it for a while."""

RETRY_SECONDS = 30.0
"""How long we use the members before we try the API again, which can take a whole timeout."""

WARNING = "The Kubernetes API does not respond, so the pods were taken from the node's members."


class NotAMember(Exception):
    """Only the Kubernetes API can say which pods belong to this node's cluster."""


class LoginRefused(Exception):
    """Further logins could lock the account."""


def topology_from_members(discovery: Discovery, pool: ReaderPool) -> Topology | None:
    """Returns the pods that this pod's node lists, or None if that node does not respond yet.

    Raises NotAMember unless a run has verified the node's volume under its present name, and
    LoginRefused.
    """
    own = discovery.locate_own_pod()
    if own is None:
        raise NotAMember
    for address in own.addresses:
        reader = pool.reader(Server(own.name, own.host_name, address))
        try:
            reader.greet()  # learns the version, which reveals a downgrade
            if finds_rollback(reader):  # the run refuses it, and no other request may open a file
                return _topology(discovery, own, address.port, frozenset())
            marker = reader.volume_history().volume_marker
            if not (marker and marker.at and marker.node == reader.local_name()):
                raise NotAMember
            members = reader.membership().members
        except CouchFailure as failure:
            if is_refusal(failure):
                raise LoginRefused from None
            continue
        # A clone can still list its original's pods, which have the same names in another domain.
        host = host_of(marker.node)
        domain = host.partition(".")[2]
        peers = frozenset(name for name in members if host_of(name).partition(".")[2] == domain)
        return _topology(discovery, replace(own, host_name=host), address.port, peers)
    return None


def _topology(discovery: Discovery, own: Pod, port: int, members: frozenset[str]) -> Topology:
    target, pods = discovery.target, {own.ordinal: own}
    for host in map(host_of, sorted(members)):
        pod = parse_pod_name(host.partition(".")[0])
        if pod and pod.statefulset == target.statefulset:
            pods.setdefault(pod.ordinal, Pod(pod.pod, pod.ordinal, host, (Address(host, port),)))
    return Topology(
        target.namespace,
        target.statefulset,
        service=own.host_name.partition(".")[2].partition(".")[0],
        expected=tuple(pods[ordinal] for ordinal in sorted(pods)),
        is_from_members=True,
        warnings=(WARNING,),
        # The guesses that permit least: no pod waits for this one, and a secret is configured.
        starts_in_order=False,
        secret_intended=True,
        volumes={"/": Volume()},
    )
