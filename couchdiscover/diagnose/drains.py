"""Distinguishes a drain that has finished from one that must be repeated.

A *drain* moves all shard copies off a node, so that its pod can be removed. Its first step is to
*cordon* the node, so that it gets no new databases. The cordon stays until the node is removed, so
it does not show how far the drain has come.

We therefore look at the shard maps, and at the node's *old files*: the shard files that remain on
its volume after their copies have moved away. This module sends no requests.
"""

from itertools import dropwhile

from couchdiscover.cluster.nodes import Node, have_equal_maps
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import Copy


def is_drained(observation: Observation, node: Node) -> bool:
    """Whether a node is cordoned, no shard map lists it, and other nodes have its documents.

    The answer is False if in doubt, for example if this command has not compared one of the old
    files with the other copies.
    """
    # The drain must have begun, have moved all copies, and no longer keep the pod out of the
    # Service.
    if node.name not in observation.cordoned or node.name in observation.mapped or node.is_leaving:
        return False
    if observation.unavailable or not have_equal_maps(observation.nodes):
        return False  # another node's shard maps could still list this node
    if observation.maps.where(lambda shard_map: shard_map.moving is not None):
        return False  # some shard map still records an unfinished move
    # Each old file must be dispensable: all its documents were found in other copies, or its
    # database was deleted.
    redundant = observation.copies.unmapped.redundant
    return all(
        Copy(node.name, file) in redundant or file.database in observation.deleted
        for file in node.files
    )


def drained_pods(observation: Observation) -> list[str]:
    """Returns the pods of the cordoned nodes if all are drained, and otherwise none."""
    nodes = [node for node in observation.nodes if node.name in observation.cordoned]
    is_finished = all(is_drained(observation, node) for node in nodes)
    return [node.pod for node in nodes] if is_finished else []


def how_to_scale_down(observation: Observation) -> str:
    """Returns advice on removing the drained pods.

    It recommends ``scale`` instead of kubectl, because a client's request that began before a move
    still uses the old shard map, and could write to a drained node. ``check`` cannot see such
    requests, whereas ``scale`` waits for them, and then verifies the old files again.
    """
    pods, drained = observation.topology.pod_names, drained_pods(observation)
    # A scale-down removes the highest ordinals, so only drained pods at the end can be removed. If
    # pods 1 and 4 of five are drained, for example, four pods must stay.
    staying = list(dropwhile(lambda pod: pod in drained, reversed(pods)))
    if len(staying) == len(pods):
        return f"Do not scale down: that removes {pods[-1]}"
    return f"To scale down, run `couchdiscover scale --replicas {len(staying)}`"
