"""Keeps clients away from an empty node until we know whether it should have data.

A node on a new volume can belong to a first installation or a scale-up, but it can also replace a
lost volume, and only the other pods know which. Until they have responded, there are two dangers:

* If the pod became Ready, applications would create their databases again. So the pod waits while
  unavailable pods could have a cluster (``wait_for_earlier_cluster``).
* The peers of a lost volume read its empty copies as soon as they connect, which is before ``run``
  starts. So our chart starts a node on a new volume in maintenance mode, and ``open_new_nodes``
  ends that mode unless the volume needs a refill (``repair/plan.py``).

The functions are pure: they only inspect an *observation*, which is one reading of all nodes. See
docs/design/pod-start-design.md#a-new-volume.
"""

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.repair.plan import skips_refill_mode
from couchdiscover.commands.run.repair.steps import OpenNewNode
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.engine.verdicts import Stage, Wait
from couchdiscover.output.listing import join_names
from couchdiscover.settings import ClusterState

START_OTHER_PODS_MESSAGE = (
    "This pod is empty, and pods that have not started could have a cluster. Start them. With "
    "OrderedReady, create the StatefulSet again (--cascade=orphan) with podManagementPolicy: "
    "Parallel and --cluster-state existing."
)


def open_new_nodes(observation: Observation) -> Stage[OpenNewNode]:
    """Ends the maintenance mode in which nodes have started, if their volumes need no refill.

    This comes before a node joins, because a member in maintenance mode would miss the writes to
    the databases that are created in the meantime.
    """
    nodes = [node for node in observation.target_nodes if node.awaits_opening]
    waits = {node.pod: _wait_before_opening(observation, node) for node in nodes}
    if steps := [OpenNewNode(pod) for pod, wait in waits.items() if wait is None]:
        return Stage(steps)
    return Stage(wait=next(iter(waits.values()), None))


def _wait_before_opening(observation: Observation, node: Node) -> Wait | None:
    """Keeps the mode on if the node's volume replaces a lost one, or could do so."""
    is_own = node.pod == observation.own_pod
    if is_own and skips_refill_mode(observation):
        return None
    if node.name in lost_volumes(observation):
        # The run in that pod takes the mode over (`begin_refill_maintenance`).
        advice = "If this lasts, read the log of couchdiscover in that pod."
        return Wait({node.pod: "to begin the refill of its lost volume"}, advice=advice)
    # A verified volume lists the volumes of all members, so it would have revealed a loss.
    has_witness = any(other.has_verified_volume for other in observation.nodes)
    if has_witness or observation.policy.start_alone:
        return None
    # The first pods of an installation must be able to start while the others do not exist yet. But
    # a node with shard copies has had peers, as when its pod has restarted during a refill.
    if is_own and not observation.mapped_on(node.name):
        return wait_for_earlier_cluster(observation, node)
    waits = {pod: why.message for pod, why in observation.unavailable.items()}
    advice = f"{node.pod} stays in maintenance mode, because it could have lost its volume."
    return Wait(waits, advice=f"{advice} Start these pods.") if waits else None


def wait_for_earlier_cluster(observation: Observation, node: Node) -> Wait | None:
    """Holds back an empty pod while unavailable pods could hold the data of an existing cluster.

    If the empty pod became Ready, applications would create their databases again. Each database
    would then exist twice, and once the nodes met, CouchDB would hide the documents of one version.
    With ``--start-alone``, the user assures us that there is no such cluster.
    """
    policy, topology = observation.policy, observation.topology
    if policy.start_alone or not are_all_empty(observation):
        return None
    is_first_pod = node.pod == topology.first
    advice = "If there is no cluster, use `run --start-alone`." if is_first_pod else ""

    # Case 1: an expected pod could be running, but we cannot read its node.
    if waits_by_pod := observation.unseen_pods:
        if topology.rollout:  # Kubernetes will not replace these pods until this pod is Ready
            advice = f"If they cannot start with their old template, delete them. {advice}"
        advice = f"This pod is empty, and they could have a cluster. {advice}"
        return Wait(waits_by_pod, advice=advice)

    # Case 2: something else is running: a pod that a scale-down is removing, or a connected node
    # that is neither a member nor one of our pods.
    unknown_nodes = observation.connected - observation.all_members - observation.pod_by_name.keys()
    if running := join_names({*topology.departing_pods, *unknown_nodes}, shown=1):
        return Wait(reason=f"This pod is empty, and {running} could have a cluster.", advice=advice)

    # Case 3: pods have not started, so we must guess whether their volumes have data. We assume so
    # if the user says so, or if the StatefulSet is over an hour old (`volumes_may_be_lost`) and its
    # volumes could be persistent. A first installation would normally have ended by then, so this
    # pod could have lost its volume, while the others have kept theirs.
    keeps_data = topology.volume(node.config.folder).persistent is not False
    suggests_data = observation.volumes_may_be_lost and keeps_data
    if observation.unavailable and (suggests_data or policy.cluster_state is ClusterState.EXISTING):
        return Wait(reason=START_OTHER_PODS_MESSAGE, advice=advice)
    return None


def are_all_empty(observation: Observation) -> bool:
    """Whether no responding node has been set up, or has a database to serve.

    Shard files on a node without any shard map are ignored, because another member can create such
    files on the empty replacement for a lost volume.
    """
    return not any(
        node.has_seen_setup or (node.has_databases and node.maps) for node in observation.nodes
    )
