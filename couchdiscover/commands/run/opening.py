"""Decides when a starting node may be used by its peers, and when by clients.

Peers read from a node as soon as they are connected, however empty or outdated it is, and even
while its pod is not Ready. So our pods start every node in maintenance mode (*closed*), and ``run``
*opens* it by one rule: for each of its ranges, it has caught up with enough connected copies to
have every write that got status 201 (``diagnose/proof.py``). No timeout opens a node. Closed nodes
count as peers, so a cluster whose pods all start at once recovers (``repair/deadlock.py``).

A node without copies is *admitted* at once, after which only ``/_up`` fails (nolb). It is opened
when it has joined and has all shard maps, because some images create ``_users`` as soon as ``/_up``
succeeds, which would give that database a second shard map.

See docs/design.md#a-node-starts-closed.
"""

from collections.abc import Iterator

from couchdiscover.cluster.nodes import MaintenanceOwner, Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.absent_peers import describe_risk, wait_for_proof
from couchdiscover.commands.run.empty_nodes import wait_for_earlier_cluster
from couchdiscover.commands.run.repair import plan as repair_plan
from couchdiscover.commands.run.repair.steps import (
    AdmitNode,
    BeginMaintenance,
    EndMaintenance,
    OpenNode,
)
from couchdiscover.commands.run.steps import RunStep
from couchdiscover.couch.file_sets import FrozenFileSet
from couchdiscover.diagnose.proof import is_connected
from couchdiscover.diagnose.volumes import lost_volumes, old_names_of
from couchdiscover.engine.verdicts import Stage, Wait
from couchdiscover.net.address import FORMER_PASSWORD


def close_own_node(observation: Observation, previous: Observation | None) -> list[RunStep]:
    """Closes a member that has started open, when the run in its pod first sees it.

    Only a run in the pod does so, because Kubernetes repeats that run until it has opened the node.
    The observation has no shard maps yet.
    """
    node = observation.node(observation.own_pod)
    if node is None or repair_plan.skips_maintenance(observation):
        return []
    before = previous.node(node.pod) if previous else None
    has_started = before is None or before.started != node.started
    # Closing a node that an earlier run has opened could undo `--start-alone`.
    is_open = node.config.maintenance not in ("true", "nolb") and not node.config.was_opened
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
    """Completes the copies of closed members, and then opens those that have proof."""
    if nodes := catching_up(observation):
        yield from repair_plan.complete_copies(observation, coordinator)
        copies = observation.copies
        steps, waits = list[RunStep](), list[Wait]()
        for node in nodes:
            if wait := wait_for_proof(observation, node):
                waits.append(wait)
                continue
            files = FrozenFileSet(copies.tally.verified_copies.on(node.name))
            busy = repair_plan.busy_databases(observation, node)
            steps.append(OpenNode(node.pod, busy, files, describe_risk(observation, node)))
        yield Stage(steps, None if steps else waits[0])


def open_admitted_nodes(observation: Observation) -> Stage[OpenNode]:
    """Lets ``/_up`` succeed on the nodes that have joined, and know the cluster's databases.

    A node with nothing to join, such as the first pod under ``OrderedReady``, is opened when its
    pod becomes Ready (``readiness.py``).
    """
    coordinator = observation.coordinator
    members = observation.cluster_of(coordinator).nodes if coordinator else ()
    admitted = (n for n in observation.target_nodes if n.awaits_opening and not n.awaits_admission)
    joined = (node for node in admitted if node in members and node.finished and not node.adopting)
    due = (node for node in joined if not _is_behind(observation, node))
    return Stage([OpenNode(node.pod, warning=describe_risk(observation, node)) for node in due])


def _is_behind(observation: Observation, node: Node) -> bool:
    will_wait = not repair_plan.skips_maintenance(observation)
    is_comparing = repair_plan.is_still_comparing(observation, node)
    lacks_writes = is_comparing or wait_for_proof(observation, node)
    lacks_maps = node.pod in observation.missing_maps or not is_connected(observation, node)
    # A drained pod that returns lists its peers, but gets no shard maps until they list it.
    peers = [peer for peer in observation.cluster_of(node).nodes if peer.name != node.name]
    is_unlisted = bool(peers) and not any(node.name in peer.members for peer in peers)
    return lacks_maps or is_unlisted or (will_wait and bool(lacks_writes))


def end_refills(observation: Observation) -> Stage[EndMaintenance]:
    """Ends the maintenance mode of a refill, once the node's copies are complete and indexed.

    Clients' writes have skipped the node during the mode, so its copies are compared once more
    afterwards. If one node has to wait, the others are left for a later observation.
    """
    steps = list[EndMaintenance]()
    for node in observation.target_nodes:
        incomplete_files = observation.copies.incomplete.on(node.name)
        if node.config.maintenance_owner is not MaintenanceOwner.REFILL or incomplete_files:
            continue
        if node.name in observation.indexing.awaited:
            return repair_plan.wait_for_indexes(observation, node)
        # The mode stays on without proof, even if the run does not wait.
        if not (wait := wait_for_proof(observation, node)):
            indexes = observation.indexing.warnings.get(node.name, "")
            busy = repair_plan.busy_databases(observation, node)
            steps.append(
                EndMaintenance(node.pod, busy, describe_risk(observation, node) or indexes)
            )
        elif observation.policy.wait_for_copies:
            return Stage(wait=wait)
    return Stage(steps)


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
