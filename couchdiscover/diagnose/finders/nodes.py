"""Finds problems of single nodes: their logins, names, connections, releases and settings.

``observation.nodes`` holds the *available* nodes, which we could read. All other expected pods are
in ``observation.unavailable``.
"""

from couchdiscover.cluster.nodes import (
    LOCAL_HOSTS,
    Node,
    Unavailability,
    host_of,
    is_address,
    is_local,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.checksums import reads_only_md5, writes_xxhash
from couchdiscover.diagnose.finders import Finder, Subjects, find_pods, without_details
from couchdiscover.kube.images import VM_ARGS
from couchdiscover.kube.topology import volume_at
from couchdiscover.output.listing import join_names


def unavailable(kind: Unavailability) -> Finder:
    """Returns a finder for the pods that are unavailable for this reason."""
    return lambda observation: {
        pod: node.message for pod, node in observation.unavailable.items() if node.kind is kind
    }


def credentials_refused(observation: Observation) -> Subjects:
    """Finds the pods that reject our credentials, once we have given up on at least one of them.

    A starting node rejects even the right password until it has hashed it, so a failed login is
    provisional at first. Once one failure is final, we also report the pods that are still failing.
    The exception is the pod that we run in, which is reported only if its own failure is final,
    because a later login could still succeed and let that pod become Ready.
    """
    final = unavailable(Unavailability.DENIED)(observation).keys()
    failing = {pod for pod, node in observation.unavailable.items() if node.refusal}
    failing_peers = {pod for pod in failing if pod != observation.own_pod}
    return without_details(final | failing_peers) if final else {}


def describe_refusals(observation: Observation) -> str:
    """Returns the reasons for the failed logins, followed by their fixes, without repetitions."""
    refusals = [node.refusal for node in observation.unavailable.values() if node.refusal]
    reasons = "; ".join(dict.fromkeys(refusal.reason for refusal in refusals))
    fixes = dict.fromkeys(fix for refusal in refusals for fix in refusal.fixes)
    return ". ".join([reasons, *fixes])


def node_name_unsuitable(observation: Observation) -> Subjects:
    """Finds pods with unreachable node names, but only if several pods are expected."""
    return unreachable_names(observation) if observation.expects_several else {}


def unreachable_names(observation: Observation) -> Subjects:
    """Finds pods whose node names other nodes cannot connect to.

    A loopback host is always unreachable. Any other name is accepted if the node is connected to a
    peer. Otherwise we report a host that is not fully qualified, or a Service host name with the
    wrong pod, Service or namespace, unless the Service itself has a known problem.
    """
    topology = observation.topology

    def is_unreachable(node: Node) -> bool:
        host = host_of(node.name)
        if host in LOCAL_HOSTS:
            return True
        # `connected` always includes the node itself, so more than one entry means a peer.
        if len(node.connected) > 1:
            return False  # the name resolves, or is a short name (-sname)
        if "." not in host and ":" not in host:
            return True  # neither a fully qualified name nor an IPv4 or IPv6 address
        # Behind a headless Service, a pod's host name is POD.SERVICE.NAMESPACE.svc[.DOMAIN].
        labels, expected = host.split("."), [node.pod, topology.service, topology.namespace]
        is_wrong_service_host = labels[3:4] == ["svc"] and labels[:3] != expected
        return is_wrong_service_host and not topology.service_problem

    return {node.pod: node.name for node in observation.nodes if is_unreachable(node)}


def how_to_name_nodes(observation: Observation) -> str:
    """Returns advice on giving each node its own name.

    The official image writes NODENAME into vm.args, so the variable does not help if that file is
    mounted from a volume.
    """
    if volume_at(observation.topology.volumes, VM_ARGS) is None:
        return "Set NODENAME to the pod's fully qualified host name"
    return "Unset NODENAME. Move -name from vm.args to ERL_FLAGS, with the pod's host name"


def how_to_prepare_member_deletion(observation: Observation) -> str:
    """Returns what the user must change before members can be deleted permanently.

    CouchDB adds the names in its seed list again at each start. A postStart hook must be removed
    for the time being as well: if it runs couchdiscover, it fails because of these very members,
    and Kubernetes then kills CouchDB.
    """
    seeds = "Remove them from `[cluster] seedlist`"
    return f"{seeds}, remove the postStart hook for now" if observation.topology.has_hook else seeds


def node_name_is_address(observation: Observation) -> Subjects:
    """Finds pods whose node names contain an IP address or a loopback host.

    A replacement pod has another IP address, and with it another node name than the shard maps
    list. A loopback host stays the same, so it is not reported for a single node.
    """

    def is_bad_host(host: str) -> bool:
        return not is_single_node(observation) if host in LOCAL_HOSTS else is_address(host)

    return {node.pod: node.name for node in observation.nodes if is_bad_host(host_of(node.name))}


def is_single_node(observation: Observation) -> bool:
    """Whether the StatefulSet has one pod, and its node has no other member."""
    return not observation.expects_several and len(observation.all_members) <= 1


def single_node_configured(observation: Observation) -> Subjects:
    """Finds pods that are configured to run alone, although several pods are expected.

    Reports nothing with ``--allow-one-copy``.
    """
    if not observation.expects_several or observation.policy.allow_one_copy:
        return {}
    return find_pods(observation, lambda node: node.state.single or node.config.single_node)


def node_name_duplicated(observation: Observation) -> Subjects:
    """Finds pods that share a node name, other than a local name such as nonode@nohost."""
    names = [node.name for node in observation.nodes if not is_local(node.name)]
    return {node.pod: node.name for node in observation.nodes if names.count(node.name) > 1}


def nodes_disconnected(observation: Observation) -> Subjects:
    """Finds pods whose nodes are isolated from all other pods, or from one available member.

    A missing link has two ends, and we blame the node with fewer connections, or both in a tie. For
    example, if couchdb-2 of four pods reaches only couchdb-3, we report couchdb-2 rather than
    couchdb-0 and couchdb-1. A run that is responsible only for its own pod (``own_pod``) does not
    report such a link for any other pod.
    """
    if observation.topology.created_count == 1 and len(observation.nodes) == 1:
        return {}  # no other pod exists yet, as at a start with OrderedReady
    nodes = {node.name: node for node in observation.nodes}
    subjects = dict[str, str]()
    for node in observation.nodes:
        # First case: the node lists other pods as members, but is connected to none.
        peers = (node.members & observation.pod_by_name.keys()) - {node.name}
        if peers and node.connected <= {node.name}:
            subjects[node.pod] = "connected to no other node"
    for node in observation.nodes:
        # Second case: one link is missing. `setdefault` keeps the detail of the first case.
        answering_members = node.members & nodes.keys()
        for name in sorted(answering_members - node.connected):
            other = nodes[name]
            has_fewer_connections = len(node.connected) <= len(other.connected)
            if observation.own_pod in (None, node.pod) and has_fewer_connections:
                subjects.setdefault(node.pod, f"not connected to {other.pod}")
    return subjects


def versions_differ(observation: Observation) -> Subjects:
    """Returns each pod with its CouchDB version, if the known versions are not all the same."""
    versions = {node.version for node in observation.nodes if node.version}
    return find_pods(observation, lambda node: len(versions) > 1 and node.version)


def release_rolled_back(observation: Observation) -> Subjects:
    """Finds pods that run CouchDB 3.3 on a volume to which a newer release has written.

    We know this from the *checksum marker*, an empty database that we create on such a volume.
    """
    return without_details(unavailable(Unavailability.ROLLED_BACK)(observation))


def records_newer(observation: Observation) -> Subjects:
    """Finds the pods and databases with a record that only a newer couchdiscover can read."""
    pods = find_pods(observation, lambda node: join_names(node.newer_records, shown=1))
    databases = observation.maps.where(lambda layout: layout.has_newer_record)
    return {**pods, **dict.fromkeys(databases, "shard map")}


def checksums_incompatible(observation: Observation) -> Subjects:
    """Like ``versions_differ``, but only if some nodes write checksums that others cannot read.

    CouchDB 3.5 writes xxHash checksums by default, whereas 3.3 knows only MD5.
    """
    nodes = observation.nodes
    has_old = any(reads_only_md5(node.version) for node in nodes)
    has_new = any(writes_xxhash(node.version, node.config.xxhash) for node in nodes)
    return versions_differ(observation) if has_old and has_new else {}


def copies_older(observation: Observation) -> Subjects:
    """Finds the databases with a copy that seems older than its peers remember."""
    return without_details(observation.copies.older)


def if_some_node_is_3_3(find: Finder) -> Finder:
    """Restricts a finder to clusters in which some node runs CouchDB 3.3.

    Without the checksum marker, a rollback from 3.5 looks exactly like a restore of older files, so
    the message must mention both causes (docs/how-to/upgrades.md#when-a-rollback-goes-unnoticed).
    """
    return lambda observation: (
        find(observation) if any(reads_only_md5(node.version) for node in observation.nodes) else {}
    )


def cluster_n_unsuitable(observation: Observation) -> Subjects:
    """Returns each pod with its ``[cluster] n``, if the values differ or are too low."""
    values = {node.config.copies for node in observation.nodes}
    if len(values) < 2 and all(value >= suitable_copies(observation) for value in values):
        return {}
    return find_pods(observation, lambda node: f"n = {node.config.copies}")


def suitable_copies(observation: Observation) -> int:
    """Returns the recommended ``[cluster] n``: the number of nodes that stay, from 1 to 3.

    A node does not stay if it is *cordoned* (a drain has marked it to get no new databases), or if
    this command is about to drain it or scale it away. So a scale-down to two nodes needs 2.
    """
    policy, pods_to_drain = observation.policy, observation.policy.pods
    staying = [
        node
        for node in observation.nodes
        if node.name not in observation.cordoned and node.pod not in pods_to_drain
    ]
    nodes = len(staying) + len(observation.unavailable)
    if policy.replicas:  # the number of pods that `scale` or `drain` is heading for
        nodes = min(nodes, policy.replicas)
    return max(1, min(3, nodes))
