"""Restarts CouchDB on a drained node, after taking its pod out of the Service.

A drain *moves* the node's shard copies to other nodes. A request keeps the shard map with which it
began, so it could write to a copy that is moving away and miss its replacement. The restart ends
the node's running requests.

So that the Service does not send clients to a node that is down, we first set ``maintenance_mode =
nolb``, which fails only ``/_up``, and wait as long as the readiness probe needs to notice. This is
skipped if it would not take the pod out of the Service, or would make Kubernetes restart the pod.

We record a drain as the mode's *owner*, so that the next run may end the mode if this one is killed
before the restart (``actions/maintenance.py``).
"""

from contextlib import ExitStack, suppress

from couchdiscover.actions.maintenance import begin_maintenance, end_maintenance
from couchdiscover.cluster.nodes import MaintenanceOwner
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.finish import copy_before_restart
from couchdiscover.commands.move.phases import seconds_to_leave
from couchdiscover.couch.failures import CouchFailure, NoAnswer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.verdicts import Wait
from couchdiscover.observe.readers import Readers


def restart(context: MoveContext, name: str) -> None:
    """Restarts a node. If that fails, tries to return its pod to the Service.

    Right before the restart, we copy the changed settings and local documents from the node's shard
    files to the copies that stay. Any later difference can then be treated as a write that the node
    missed while it was down, so that its outdated value does not overwrite the newer one.

    We then write the *restart record*, a local document which shows later runs that they need not
    restart the node again for these moves. If the restart then fails, the record does no harm: it
    contains the time, and is only trusted if the node has started since (``find_restarted``).
    """
    writer = context.writer(name)
    # The restart only counts for moves that were in the node's `_dbs` by this update sequence.
    dbs_seq = next(node.dbs_seq for node in context.observation.nodes if node.name == name)
    with ExitStack() as after_failure:
        # This is 0 if the pod cannot be taken out of the Service.
        if seconds := seconds_to_leave(context.observation.topology):
            after_failure.callback(_try_to_resume, context, name)
            _leave_service(context, name, seconds)
        copy_before_restart(context, name)
        with suppress(CouchFailure):  # without the restart record, a later run restarts it again
            writer.put_restart_record(dbs_seq)
        with suppress(NoAnswer):  # the restart can close the connection before the response
            writer.restart()
        after_failure.pop_all()  # success: the restart itself ends the maintenance mode


def _try_to_resume(context: MoveContext, name: str) -> None:
    with suppress(CouchFailure):  # a later plan then finds the mode, and ends it
        resume_traffic(context, name)


def resume_traffic(context: MoveContext, name: str) -> None:
    """Returns a pod to the Service, even if the run has timed out or has lost its lease.

    This is the only change that needs no lease. It touches no data, and clients need the pod most
    when the first pod, which stores the lease, is down.
    """
    # A deadline of 0 is special: it forbids waiting, but gives each request its full time. The new
    # pool does not confirm the lease.
    pool = context.readers.pool.with_deadline(0)
    reader = Readers(context.observation, pool).of_node(name)
    reader.join_session(context.readers.of_node(name))
    end_maintenance(NodeWriter(reader), MaintenanceOwner.DRAIN)


def _leave_service(context: MoveContext, name: str, seconds: float) -> None:
    writer, ends_at = context.writer(name), context.clock.now() + seconds
    begin_maintenance(writer, MaintenanceOwner.DRAIN)

    def poll() -> Wait | None:
        left = ends_at - context.clock.now()
        return context.still_waiting_for([name], "to leave the Service", left) if left > 0 else None

    context.wait(poll)
