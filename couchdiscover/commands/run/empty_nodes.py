"""Keeps clients away from an empty node until we know whether it should have data.

A node on a new volume can belong to a first installation or a scale-up, but it can also replace a
lost volume, and only the other pods know which. Until they have responded, there are three dangers:

* If the pod became Ready, applications would create their databases again. So the pod waits while
  unavailable pods could have a cluster (``wait_for_earlier_cluster``).
* The peers of a lost volume read its empty copies as soon as they connect, which is before ``run``
  starts. So our chart starts a node on a new volume in maintenance mode, and ``admit_new_nodes``
  lets the peers in only if the volume needs no refill (``repair/plan.py``).
* Some images create ``_users`` as soon as ``/_up`` succeeds, which would give it a second shard
  map. So ``/_up`` keeps failing until the node has joined (``open_joined_nodes``).

The functions are pure: they only inspect an *observation*, which is one reading of all nodes. See
docs/design/pod-start-design.md#a-new-volume.
"""

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.repair.plan import skips_refill_mode
from couchdiscover.commands.run.repair.steps import AdmitNewNode, BeginMaintenance, OpenNewNode
from couchdiscover.diagnose.volumes import lost_volumes
from couchdiscover.engine.verdicts import Stage, Wait
from couchdiscover.net.address import FORMER_PASSWORD
from couchdiscover.output.listing import join_names
from couchdiscover.settings import ClusterState

START_OTHER_PODS_MESSAGE = (
    "This pod is empty, and pods that have not started could have a cluster. Start them. With "
    "OrderedReady, create the StatefulSet again (--cascade=orphan) with podManagementPolicy: "
    "Parallel and --cluster-state existing."
)


def admit_new_nodes(observation: Observation) -> Stage[AdmitNewNode | BeginMaintenance]:
    """Reduces the maintenance mode in which nodes have started to nolb, or hands it to a refill.

    With nolb, only ``/_up`` fails. This comes first in a run, because a member in full maintenance
    mode would miss the writes to the databases that are created in the meantime.
    """
    nodes = [node for node in observation.target_nodes if node.awaits_admission]
    decisions = [_decide(observation, node) for node in nodes]
    if steps := [step for step in decisions if not isinstance(step, Wait)]:
        return Stage(steps)
    return Stage(wait=next((wait for wait in decisions if isinstance(wait, Wait)), None))


def open_joined_nodes(observation: Observation) -> Stage[OpenNewNode]:
    """Lets ``/_up`` succeed on the new nodes that have joined, and know the cluster's databases.

    A node with nothing to join, such as the first pod under ``OrderedReady``, is opened when its
    pod becomes Ready (``readiness.py``).
    """
    coordinator = observation.coordinator
    members = observation.cluster_of(coordinator).nodes if coordinator else ()
    return Stage(
        [
            OpenNewNode(node.pod)
            for node in observation.target_nodes
            if node.awaits_opening and not node.awaits_admission
            if node in members and node.finished and node.pod not in observation.missing_maps
        ]
    )


def _decide(observation: Observation, node: Node) -> AdmitNewNode | BeginMaintenance | Wait:
    is_lost = node.name in lost_volumes(observation)
    if not skips_refill_mode(observation):
        if is_lost:
            return BeginMaintenance(node.pod)
    elif node.pod == observation.own_pod:
        return AdmitNewNode(node.pod)
    elif is_lost:
        # This Job would not see a refill through to its end, so the run in that pod must decide.
        advice = "If this lasts, read the log of couchdiscover in that pod."
        return Wait({node.pod: "to begin the refill of its lost volume"}, advice=advice)
    return _wait_for_witness(observation, node) or AdmitNewNode(node.pod)


def _wait_for_witness(observation: Observation, node: Node) -> Wait | None:
    """Keeps the mode on while only unavailable pods could know of the node's earlier volume."""
    # A verified volume remembers the volumes of all members that its node has ever met.
    has_witness = any(other.has_verified_volume for other in observation.nodes)
    if has_witness or observation.policy.start_alone:
        return None
    # The first pods of an installation must be able to start while the others do not exist yet. But
    # a member with shard copies is past that, as when its pod has restarted during a refill.
    is_member_with_copies = not node.is_standalone and observation.mapped_on(node.name)
    if node.pod == observation.own_pod and not is_member_with_copies:
        return wait_for_earlier_cluster(observation, node)
    waits = {pod: why.message for pod, why in observation.unavailable.items()}
    is_refused = any(why.refusal for why in observation.unavailable.values())
    fix = f"Set {FORMER_PASSWORD} to their password." if is_refused else "Start these pods."
    advice = f"{node.pod} stays in maintenance mode, because it could have lost its volume. {fix}"
    return Wait(waits, advice=advice) if waits else None


def wait_for_earlier_cluster(observation: Observation, node: Node) -> Wait | None:
    """Holds back an empty pod while unavailable pods could hold the data of an existing cluster.

    If the empty pod became Ready, applications would create their databases again, which hides
    documents (docs/design/pod-start-design.md#an-empty-pod). With ``--start-alone``, the user
    assures us that there is no such cluster.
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
