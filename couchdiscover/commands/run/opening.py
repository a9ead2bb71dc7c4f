"""Decides when a starting node may be used by its peers, and when by clients.

Peers read from a node as soon as they are connected, however empty or outdated it is, and even
while its pod is not Ready. So our chart starts every node in maintenance mode (*closed*), and
``run`` ends that mode in two steps: it *admits* the node, after which only ``/_up`` fails (nolb),
and then *opens* it.

| the node                    | is admitted              | is opened                             |
|-----------------------------|--------------------------|---------------------------------------|
| has no copies to catch up   | at once                  | when it has joined, and has all maps  |
| is a member with copies     | when these are complete  | when their ``_security`` is right too |
| has lost its volume         |                          | after a refill (``repair/plan.py``)   |

A new node must not be opened before it has joined, because some images create ``_users`` as soon as
``/_up`` succeeds, which would give that database a second shard map.

A member waits only for what the responding peers have. Internal replication also works between
closed nodes, so a cluster whose pods all start at once recovers too. See
docs/design.md#a-node-starts-closed.
"""

from collections.abc import Iterator
from functools import partial

from couchdiscover.cluster.nodes import MaintenanceOwner, Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.empty_nodes import wait_for_earlier_cluster
from couchdiscover.commands.run.repair import plan as repair_plan
from couchdiscover.commands.run.repair.steps import AdmitNode, BeginMaintenance, OpenNode
from couchdiscover.commands.run.steps import RunStep
from couchdiscover.diagnose.volumes import lost_volumes, old_names_of
from couchdiscover.engine.verdicts import Stage, Wait
from couchdiscover.net.address import FORMER_PASSWORD
from couchdiscover.observe.copies.outages import has_restarted


def close_own_node(observation: Observation, previous: Observation | None) -> list[RunStep]:
    """Closes a member that has started open, when the run in its pod first sees it.

    Only a run in the pod does so, because Kubernetes repeats that run until it has opened the node.
    The observation has no shard maps yet.
    """
    node = observation.node(observation.own_pod)
    if node is None or repair_plan.skips_maintenance(observation):
        return []
    before = previous.node(node.pod) if previous else None
    has_started = before is None or has_restarted(node, before.uptime)
    is_open = node.config.maintenance not in ("true", "nolb")
    is_old_member = not node.is_standalone and node.dbs_seq > 0 and not old_names_of(node)
    # Otherwise `_wait_for_witness` could keep it closed for as long as a peer is down.
    can_reopen = node.has_verified_volume or not observation.unavailable
    is_due = has_started and is_open and not observation.topology.is_ready(node.pod)
    step = BeginMaintenance(node.pod, MaintenanceOwner.START)
    return [step] if is_due and is_old_member and can_reopen else []


def admit_nodes(observation: Observation) -> Stage[AdmitNode | BeginMaintenance]:
    """Admits the closed nodes that need not catch up, and hands a lost volume to a refill.

    This comes first in a run, because a member in full maintenance mode would miss the writes to
    the databases that are created in the meantime.
    """
    nodes = [node for node in observation.target_nodes if node.awaits_admission]
    decisions = [*filter(None, (_decide(observation, node) for node in nodes))]
    if steps := [step for step in decisions if not isinstance(step, Wait)]:
        return Stage(steps)
    return Stage(wait=next((wait for wait in decisions if isinstance(wait, Wait)), None))


def catching_up(observation: Observation) -> list[Node]:
    """Returns the nodes that stay closed until they have the writes that they have missed."""
    closed = (node for node in observation.target_nodes if node.awaits_admission)
    return [node for node in closed if _decide(observation, node) is None]


def catch_up(observation: Observation, coordinator: Node) -> Iterator[Stage[RunStep]]:
    """Completes the copies of closed members, and then lets the peers use them."""
    if nodes := catching_up(observation):
        yield from repair_plan.complete_copies(observation, coordinator)
        # We have compared the `_security` of the copies that we have read. The others need a second
        # pass, because CouchDB repairs it only after the admission.
        step = AdmitNode if observation.copies.tally.synchronized else OpenNode
        busy = partial(repair_plan.busy_databases, observation)
        yield Stage([step(node.pod, busy(node)) for node in nodes])


def open_admitted_nodes(observation: Observation) -> Stage[OpenNode]:
    """Lets ``/_up`` succeed on the nodes that have joined, and know the cluster's databases.

    A node with nothing to join, such as the first pod under ``OrderedReady``, is opened when its
    pod becomes Ready (``readiness.py``).
    """
    coordinator = observation.coordinator
    members = observation.cluster_of(coordinator).nodes if coordinator else ()
    admitted = (n for n in observation.target_nodes if n.awaits_opening and not n.awaits_admission)
    joined = (node for node in admitted if node in members and node.finished)
    return Stage([OpenNode(node.pod) for node in joined if not _is_behind(observation, node)])


def _is_behind(observation: Observation, node: Node) -> bool:
    will_wait = not repair_plan.skips_maintenance(observation)
    lacks_maps = node.pod in observation.missing_maps
    return lacks_maps or (will_wait and repair_plan.is_unproven(observation, node))


def _decide(observation: Observation, node: Node) -> AdmitNode | BeginMaintenance | Wait | None:
    """Returns what happens next to a closed node, or None if it must catch up."""
    is_lost = node.name in lost_volumes(observation)
    could_be_behind = not node.is_standalone and node.finished and observation.mapped_on(node.name)
    if not repair_plan.skips_maintenance(observation):
        if is_lost:
            return BeginMaintenance(node.pod)
    elif node.pod == observation.own_pod:
        return AdmitNode(node.pod)
    elif is_lost or could_be_behind:
        # This Job would not wait for the copies, so the run in that pod must decide.
        task = "to begin the refill of its lost volume" if is_lost else "to catch up"
        advice = "If this lasts, read the log of couchdiscover in that pod."
        return Wait({node.pod: task}, advice=advice)
    admission = None if could_be_behind else AdmitNode(node.pod)
    return _wait_for_witness(observation, node) or admission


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
