"""Decides which peers can vouch for a closed node, and what it is missing without them.

A write gets status 201 once a majority of its range's copies have it. So a node that was down has
every such write when it has caught up with enough copies to overlap each majority. With three
copies, that is one peer. ``observe/copies/states.py`` counts the copies of each range, and
``missing_proof`` names the peers that the node has to wait for.

Permissions, limits and local documents have no history that would show which value is newer. So
``right_value`` decides by who has been open, or else by a vote. Nothing here sends a request.
"""

from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import Copy, NodeNames
from couchdiscover.diagnose.volumes import lost_volumes

Value = TypeVar("Value")


class MissingProof(NamedTuple):
    """Why a closed node could lack writes, even if it has all that its present peers have."""

    absent: tuple[str, ...]
    """The pods that could have these writes, or the names of such members without a pod. If there
    is none, the cause is a file that cannot be read."""
    files: FileSet
    """The node's files that could lack them. Empty if it could only lack whole databases."""


def missing_proof(observation: Observation, node: Node) -> MissingProof | None:
    """Returns why a closed member cannot be shown to have every write that got status 201."""
    files = observation.copies.unproven.on(node.name)
    present = node.connected & observation.available_names.union(observation.outside_volumes)
    absent = {
        name
        for name in observation.mapped.keys() - present
        if files.without_databases_of(observation.mapped_on(name)) != files
    }
    # The shard maps are a range too, of which each member stores a copy. A node that has missed one
    # would let an application create that database again, which hides the first one's documents.
    members = node.members & {*observation.pod_by_name, *observation.mapped}
    if node.finished and len(members) > 2 and present <= {node.name, *lost_volumes(observation)}:
        absent |= members - present
    pods = {observation.pod_by_name.get(name, name) for name in absent}
    if node.is_refilling and observation.cluster_of(node).nodes == (node,):
        pods |= observation.unavailable.keys()  # it has yet to learn who its members are
    return MissingProof(tuple(sorted(pods)), files) if files or pods else None


def closed_ranges(observation: Observation, name: str) -> FileSet:
    """Returns the ranges without an open copy that the node ``name`` can reach.

    The node can receive no documents for their databases (``Behaviour.PUSHES_NEED_AN_OPEN_COPY``).
    """
    node = observation.node(observation.pod_by_name.get(name))
    closed = {other.name for other in observation.nodes if other.is_in_maintenance}
    serving = node.connected - closed if node else frozenset()
    return observation.maps.files_where(serving.isdisjoint)


def is_connected(observation: Observation, node: Node) -> bool:
    """Whether a node is connected to most of the members that respond, itself included.

    Otherwise it would serve a second version of the data, as after a change of the Erlang cookie.
    """
    responding = (node.members | {node.name}) & observation.available_names
    both_ways = {peer.name for peer in observation.nodes if node.name in peer.connected}
    return 2 * len(responding & node.connected & both_ways) > len(responding)


def open_since_before(observation: Observation, name: str) -> NodeNames:
    """Returns the peers that have been open since before the closed node ``name`` stopped.

    They have received every change that it has missed. Being open now is not enough: after all pods
    were down, the first one to open can be the outdated one.
    """
    node = observation.node(observation.pod_by_name.get(name))
    if node is None or not node.awaits_admission:
        return frozenset()
    return frozenset(
        peer.name
        for peer in observation.nodes
        if peer.name in node.connected and peer.name not in lost_volumes(observation)
        if not (peer.is_in_maintenance or peer.awaits_opening)
        # A peer that no run has opened has no record, so it must at least have started earlier.
        if name not in peer.config.opened_without and peer.uptime >= node.uptime
    )


def right_value(copy: Copy, values: Mapping[Copy, Value], listed: int, trusted: NodeNames) -> Value:
    """Returns the value of a setting that ``copy`` must have.

    ``values`` has what was read from some of the ``listed`` copies, among them ``copy``. The copies
    on the ``trusted`` nodes decide if they agree, and otherwise more than half of the listed ones.
    In a tie, the copy keeps its value, so that the third copy can decide when it returns.
    """
    of_trusted = [value for other, value in values.items() if other.node in trusted]
    if of_trusted and of_trusted.count(of_trusted[0]) == len(of_trusted):
        return of_trusted[0]
    votes = [*values.values()]
    return next((vote for vote in votes if 2 * votes.count(vote) > listed), values[copy])
