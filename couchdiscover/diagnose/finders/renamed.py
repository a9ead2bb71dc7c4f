"""Finds volumes that run under another node name than the shard maps list.

A volume is *renamed* if it now runs under another node name than the shard maps list for its
files. The command ``adopt`` repairs that, by replacing the *old names* in the shard maps.

Suppose that only the volume of a-0, from a cluster of a-0 and a-1, is restored into pod b-0:

  volumes.old_names_of(node)      what one volume records about its past         a-0
  volumes.pods_by_old_name        old names in the shard maps, with their pods   a-0: b-0
  volumes.names_before_adoption   also the unused names of the old StatefulSet   a-0, a-1
"""

from couchdiscover.cluster.nodes import (
    Node,
    host_of,
    is_address,
    is_local,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose import volumes
from couchdiscover.diagnose.finders import Subjects, find_pods
from couchdiscover.diagnose.finders.availability import replications_held
from couchdiscover.output.listing import join_names


def renamed_pods(observation: Observation) -> Subjects:
    """Finds pods whose volumes hold files that the shard maps list under an old node name.

    This happens, for example, after a restore into another namespace, which changes the host names.
    Returns nothing if the old names remain only because of ``replications_held``.
    """
    old_names = volumes.pods_by_old_name(observation) if not replications_held(observation) else {}
    return {
        pod: f"{'was' if len(pods) == 1 else 'may be'} {name}"
        for name, pods in old_names.items()
        for pod in pods
    }


def node_name_changed(observation: Observation) -> Subjects:
    """Detects a rolling update that changes NODENAME, so that the rollout stops at the first pod.

    For example, couchdb-2 restarts under a new name, while couchdb-0 and couchdb-1 still run under
    names that the shard maps list, and still have the old name of couchdb-2 as a member. Returns
    the renamed pods whose name can still be changed back.
    """
    # In the example, `renamed` is couchdb-2, `restorable_names` is its old name, and
    # `original_names` are the names that all three nodes had before the rollout.
    mapped_names, renamed = observation.mapped.keys(), renamed_pods(observation)
    # The advice is to change the name back. That is impossible for an IP address, and not
    # worthwhile for a local name such as nonode@nohost.
    restorable_names = {
        name
        for name in volumes.pods_by_old_name(observation)
        if not is_local(name) and not is_address(host_of(name))
    }
    # Which names date from before the rollout? The shard maps alone do not show that: a renamed
    # node without files appears there under its new name once a client creates a database. So an
    # original name must also be in the member list on a renamed volume.
    original_names = mapped_names & {
        name for node in observation.nodes if node.pod in renamed for name in node.members
    }

    def is_former_peer(node: Node) -> bool:
        """Whether a node has kept its name, and still lists a renamed node's old name."""
        has_kept_name = node.pod not in renamed and node.name in original_names
        return has_kept_name and not restorable_names.isdisjoint(node.members - {node.name})

    # Without a former peer, this is no half-done rollout, and `shard_maps_outdated` applies.
    if not any(map(is_former_peer, observation.nodes)):
        return {}
    # It is too late to go back once a shard map lists the new name, or `adopt` has begun.
    revertible = find_pods(
        observation, lambda node: node.name not in mapped_names and not node.adopting
    )
    return {pod: text for pod, text in renamed.items() if pod in revertible}


def shard_maps_outdated(observation: Observation) -> Subjects:
    """Finds renamed pods, which need ``adopt``, except those in ``node_name_changed``."""
    in_rollout = node_name_changed(observation)
    return {pod: text for pod, text in renamed_pods(observation).items() if pod not in in_rollout}


def volume_unidentified(observation: Observation) -> Subjects:
    """Finds old node names whose volume could be that of several pods, once all nodes respond."""
    old_names = volumes.pods_by_old_name(observation) if not observation.unavailable else {}
    return {
        name: f"may be {' or '.join(pods)}" for name, pods in old_names.items() if len(pods) > 1
    }


def old_node_running(observation: Observation) -> Subjects:
    """Finds pods whose volume used to belong to a node that still runs outside this StatefulSet."""
    running = observation.connected & observation.members_without_pod
    return find_pods(
        observation, lambda node: join_names(running.intersection(volumes.old_names_of(node)))
    )


def seedlist_outdated(observation: Observation) -> Subjects:
    """Finds pods whose seed list contains old node names, which ``adopt`` would replace."""
    old_names = volumes.names_before_adoption(observation)
    return find_pods(observation, lambda node: join_names(node.config.seeds & old_names))
