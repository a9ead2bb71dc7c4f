"""Tells a drain that has finished from one that must be repeated. Pure.

A node is cordoned (gets no new databases) from the first step of its drain until it is removed, so
that mark does not show how far the drain has come. The shard maps and the node's old files do.
"""

from itertools import dropwhile

from couchdiscover.cluster.nodes import Node, have_equal_maps
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import Copy


def is_drained(observation: Observation, node: Node) -> bool:
    """Whether a node is cordoned, no shard map lists it, and other nodes have its documents.

    A drain restarts the node before it takes the node out of the shard maps, so no restart can be
    outstanding. An old file that this observation has not compared counts as unsaved.
    """
    # `is_leaving` means that the drain still keeps the pod out of the Service.
    if node.name not in observation.cordoned or node.name in observation.mapped or node.is_leaving:
        return False
    if observation.unavailable or not have_equal_maps(observation.nodes):
        return False  # another node's shard maps could still list this node
    if observation.maps.where(lambda layout: layout.moving is not None):
        return False  # some shard map still records an unfinished move
    # The old files whose documents were all found in other copies.
    shared = observation.copies.unmapped.redundant
    return all(
        Copy(node.name, file) in shared or file.database in observation.deleted
        for file in node.files
    )


def drained_pods(observation: Observation) -> list[str]:
    """Returns the pods of the cordoned nodes if all are drained, and otherwise none."""
    nodes = [node for node in observation.nodes if node.name in observation.cordoned]
    is_finished = all(is_drained(observation, node) for node in nodes)
    return [node.pod for node in nodes] if is_finished else []


def after_drain(observation: Observation) -> str:
    """Returns what to do with drained pods.

    It advises ``scale`` instead of kubectl, because ``check`` cannot see whether a request with an
    old shard map is still running. ``scale`` waits for those, and verifies the old files again.
    """
    pods = observation.topology.pod_names
    # A scale-down removes the highest ordinals, so only drained pods at the end can go.
    staying = [*dropwhile(drained_pods(observation).__contains__, reversed(pods))]
    if len(staying) == len(pods):
        return f"Do not scale down: that removes {pods[-1]}"
    return f"To scale down, run `couchdiscover scale --replicas {len(staying)}`"
