"""Keeps an empty pod from becoming Ready until we know whether it should have data.

A node on a new volume can belong to a first installation or a scale-up, but it can also replace a
lost volume, and only the other pods know which. If the pod became Ready before they have responded,
applications would create their databases again. Each database would then have two shard maps when
the other pods return, and CouchDB would hide the documents of one.
"""

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.engine.verdicts import Wait
from couchdiscover.output.listing import join_names
from couchdiscover.settings import ClusterState

START_OTHER_PODS_MESSAGE = (
    "This pod is empty, and pods that have not started could have a cluster. Start them. With "
    "OrderedReady, create the StatefulSet again (--cascade=orphan) with podManagementPolicy: "
    "Parallel and --cluster-state existing."
)


def wait_for_earlier_cluster(observation: Observation, node: Node) -> Wait | None:
    """Holds back an empty pod while unavailable pods could hold the data of an existing cluster.

    If the empty pod became Ready, applications would create their databases again, which hides
    documents. With ``--start-alone``, the user assures us that there is no such cluster.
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
