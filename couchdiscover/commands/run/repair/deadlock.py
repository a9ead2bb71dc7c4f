"""Ends the deadlock of closed nodes that each need a write from another.

CouchDB stores no pushed document before it has read the database's design documents, for which
each range needs a copy outside maintenance mode (``Behaviour.PUSHES_NEED_AN_OPEN_COPY``). So after
an outage, couchdb-0 could lack a write of couchdb-1 and the reverse, and neither would ever open.

If nothing else can advance, a node therefore becomes *ajar*: its mode is nolb, in which its peers
can read it, while its pod stays unready. A file keeps what it has read, so the node closes again as
soon as documents arrive. While all pods are unready, no client of the Service can notice that. If
another pod is Ready, its clients can meanwhile read outdated copies of the closed ranges.

A node that is ajar counts as closed everywhere else, so any later run takes over from a killed one.
"""

from collections.abc import Iterator

from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.repair.steps import CloseAgain, CorrectSecurity, LeaveAjar
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.diagnose.proof import closed_ranges
from couchdiscover.diagnose.volumes import lost_volumes


def end_deadlock(observation: Observation) -> Iterator[LeaveAjar | CloseAgain | CorrectSecurity]:
    """Yields the steps after which exactly those nodes are ajar that have to be."""
    copies = observation.copies
    for node in observation.target_nodes:
        is_needed = copies.is_stalled and _must_be_ajar(observation, node)
        if node.config.is_ajar and not is_needed:
            yield CloseAgain(node.pod)
        elif is_needed and not node.config.is_ajar:
            outvoted = tuple(copies.outvoted.on(node.name).databases)
            yield CorrectSecurity(node.pod, outvoted) if outvoted else LeaveAjar(node.pod)


def _must_be_ajar(observation: Observation, node: Node) -> bool:
    """Whether this run is waiting for a closed range, and the node could help with a copy.

    Its copies of other databases must be complete, because peers could read those too. A database
    with a closed range fails for clients anyway.
    """
    if not (node.config.is_closed and node.config.maintenance_owner.mode == "true"):
        return False
    incomplete, maps = observation.copies.incomplete, observation.maps
    closed = closed_ranges(observation, node.name)
    if incomplete.on(node.name).without_databases_of(closed):
        return False
    # No mode helps a database of which a whole range is on nodes that are down.
    curable = closed.without_databases_of(maps.files_where(node.connected.isdisjoint))
    awaited = FileSet().union(*(incomplete.on(each.name) for each in observation.target_nodes))
    blocking = curable - curable.without_databases_of(awaited)
    if node.name in (lost := lost_volumes(observation)):
        # An empty copy must not stand in for one that has the data.
        empty = maps.files_where(lambda names: all(name in lost for name in names))
        return bool(blocking & empty & observation.mapped_on(node.name))
    # Any closed range counts, because the node that we are waiting for could be waiting for it.
    return bool(blocking and curable & observation.mapped_on(node.name))
