"""Chooses the status and counts the shard copies that the table of nodes shows for each pod.

Commands read different amounts. For example, ``check`` reads which nodes are being drained, while
the ``run`` of a starting pod usually does not, and compares only a sample of its own node's copies.
The table sends no request of its own, so these functions claim only what the observation (the
command's last reading of the cluster) contains.

The entry points are ``status_of`` and ``count_copies_of``.
"""

from msgspec import Struct

from couchdiscover.cluster.copy_states import CopyState
from couchdiscover.cluster.nodes import Node, Unavailability
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.drains import is_drained
from couchdiscover.diagnose.finders.renamed import renamed_pods
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.output.statuses import NodeStatus


class CopyCounts(Struct, frozen=True):
    """The numbers of a node's shard copies. What is unknown is None."""

    total: int | None = None
    """The copies that the shard maps list for the node."""
    verified: int | None = None
    """The copies that this command has compared and found complete."""
    behind: int | None = None
    """The copies that it has compared and not found complete. None if it has compared none."""


def status_of(observation: Observation, pod: str) -> NodeStatus:
    """Returns the status of an expected pod.

    A pod is *expected* if it should run a node of the cluster. If several statuses apply, the first
    in the enum ``NodeStatus`` wins, whatever the order of ``applies``. For example, a node that is
    both in maintenance mode and behind is shown as ``MAINTENANCE``.
    """
    node = observation.node(pod)
    if node is None:
        return _status_without_node(observation, pod)
    copies = observation.copies
    is_behind = bool(copies.files_on(node.name, CopyState.INCOMPLETE))
    has_damaged_copies = bool(copies.files_on(node.name, CopyState.UNREADABLE, CopyState.LOST))
    has_lost_volume = node.name in lost_volumes(observation)
    has_copies = bool(observation.mapped_on(node.name))
    # A drain *cordons* a node, so that it gets no new databases. For the status, it is enough that
    # any one node knows of the cordon.
    is_cordoned = any(other.knows_as_cordoned(node.name) for other in observation.nodes)
    # A node without copies could be new, or drained, or have data in files that no shard map lists.
    # We can rule out a drain only if this command has read the cordons.
    has_read_cordons = node.member_settings is not None
    is_known_empty = has_read_cordons and not is_cordoned and not node.has_databases
    is_out_of_service = node.is_in_maintenance or node.up in ("maintenance_mode", "nolb")
    applies = {
        NodeStatus.RENAMED: pod in renamed_pods(observation),
        NodeStatus.NOT_JOINED: not _has_joined(observation, node),
        # `is_refilling`: `run` keeps it in maintenance mode while CouchDB refills its lost volume.
        NodeStatus.REFILLING: node.is_refilling
        or (has_lost_volume and (is_behind or node.awaits_opening)),
        # The mode is ours if a drain has set it (`is_leaving`), or if the node has started in it.
        NodeStatus.MAINTENANCE: is_out_of_service and not (node.is_leaving or node.awaits_opening),
        NodeStatus.DISCONNECTED: not (node.members & observation.available_names) <= node.connected,
        NodeStatus.DAMAGED: has_damaged_copies,
        NodeStatus.BEING_DRAINED: node.is_leaving
        or (is_cordoned and _drain_has_work(observation, node)),
        NodeStatus.DRAINED: is_drained(observation, node),
        NodeStatus.CATCHING_UP: is_behind
        or bool(observation.missing_maps.get(pod))
        or (node.awaits_opening and has_copies),
        NodeStatus.NOT_READY: node.up != "ok" or pod in observation.topology.unready_pods,
        NodeStatus.NO_DATA: not has_copies and is_known_empty,  # as after a scale-up
        NodeStatus.NO_COPIES: not has_copies,  # but not known to be empty or drained
    }
    return next((status for status in NodeStatus if applies.get(status)), NodeStatus.SERVING)


def _status_without_node(observation: Observation, pod: str) -> NodeStatus:
    unavailable, expected = observation.unavailable.get(pod), observation.topology.pod(pod)
    if unavailable is None or expected is None:
        return NodeStatus.UNKNOWN
    if unavailable.refusal is not None or unavailable.kind is Unavailability.DENIED:
        return NodeStatus.LOGIN_FAILED
    if unavailable.kind in (Unavailability.TOO_OLD, Unavailability.ROLLED_BACK):
        return NodeStatus.TOO_OLD  # for us or, after a rollback, for the files on its volume
    if not expected.addresses:
        return NodeStatus.NO_ADDRESS
    # Call a node unreachable only if we tried to reach it, and it did not respond at all.
    was_queried = unavailable.address is not None or unavailable.timed_out
    is_silent = was_queried and not unavailable.has_responded
    return NodeStatus.UNREACHABLE if is_silent else NodeStatus.UNKNOWN


def _has_joined(observation: Observation, node: Node) -> bool:
    """Whether a node is a member of the largest cluster, and that cluster's setup is finished.

    The node and its peers must list each other: after the loss of its volume, only the peers list
    the node, and a removed node that returns with its old volume is listed by none of them.
    """
    cluster = observation.cluster_of(node)
    # `existing_clusters` has the largest first, and leaves out new nodes without peers or data.
    largest = next(iter(observation.existing_clusters), cluster)
    if cluster is not largest or not cluster.finished:
        return False
    peers = [other for other in cluster.nodes if other is not node and not other.is_standalone]
    if node.is_standalone:  # it lists no other member
        # This is only right for a cluster of one: the node has finished its own setup, and has no
        # peers. If several pods are expected, a lone node without data (`exists` is false) is just
        # a new node that still has to join.
        return node.finished and not peers and (cluster.exists or not observation.expects_several)
    return not peers or any(node.name in peer.members for peer in peers)


def _drain_has_work(observation: Observation, node: Node) -> bool:
    """Whether the drain of a cordoned node is known to be unfinished.

    This is not the opposite of ``is_drained``. While a peer is down, for example, both can be
    false, and the status then claims neither.
    """
    return (
        node.name not in observation.cordoned  # some nodes have not learned of the cordon
        or bool(observation.mapped_on(node.name))
        # It has files that no shard map lists, with documents that the other copies could lack.
        or any(copy.node == node.name for copy in observation.copies.unmapped.unverified)
    )


def count_copies_of(observation: Observation, pod: str) -> CopyCounts:
    """Counts the shard copies of a pod. For an unavailable pod, its peers' shard maps are used."""
    node = observation.node(pod)
    # An unavailable pod cannot report its node name, so we use the member names that match it.
    listed = [name for name, owner in observation.pod_by_name.items() if owner == pod]
    names = [node.name] if node else listed
    # The total is right only if we have seen all shard maps. While nodes are unavailable, that
    # takes an established node, because a new or emptied node could still lack some maps. So it
    # must have been set up by somebody, and not just by itself through `single_node`
    # (`has_seen_setup`), and must not be recovering from a lost volume (`is_refilling`).
    has_all_maps = not observation.unavailable or any(
        other.has_seen_setup and other.maps and not other.is_closed_by_us
        for other in observation.nodes
    )
    if not names or not has_all_maps or pod in renamed_pods(observation):
        return CopyCounts()
    copies = observation.copies
    total = sum(len(observation.mapped_on(name)) for name in names)
    verified = sum(len(copies.tally.verified_copies.on(name)) for name in names)
    behind = sum(len(copies.files_on(name, CopyState.INCOMPLETE)) for name in names)
    # "0 behind" would be misleading if the node has copies, but we have compared none of them.
    none_compared = total > 0 and verified == 0 and behind == 0
    return CopyCounts(total, verified, None if none_compared else behind)
