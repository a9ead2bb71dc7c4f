"""Restarts a drained node, after its pod has left the Service.

``maintenance_mode = nolb`` fails only ``/_up``, and so the readiness probe. The mode and its owner
are only in the node's memory, so the restart ends both. If a run is killed before that, the owner
tells the next one that the mode is not an operator's.
"""

from contextlib import ExitStack, suppress

from couchdiscover.cluster.nodes import MaintenanceOwner
from couchdiscover.commands.move.apply.context import MoveContext
from couchdiscover.commands.move.apply.finish import copy_before_restart
from couchdiscover.commands.move.phases import seconds_to_leave
from couchdiscover.commands.run.repair.apply.maintenance import begin_maintenance, end_maintenance
from couchdiscover.couch.answers import CouchFailure, NoAnswer
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.verdicts import Wait
from couchdiscover.net.deadline import Deadline
from couchdiscover.observe.readers import Readers


def restart(context: MoveContext, name: str) -> None:
    """Restarts a node. The restart record tells later runs that they need not restart the node
    again for these moves."""
    writer = context.writer(name)
    seq = next(node.edits for node in context.observation.nodes if node.name == name)
    with ExitStack() as after_failure:
        if seconds := seconds_to_leave(context.observation.topology):
            after_failure.callback(_try_to_resume, context, name)
            _leave_service(context, name, seconds)
        copy_before_restart(context, name)
        with suppress(CouchFailure):  # without the restart record, a later run restarts it again
            writer.put_restart_record(seq)
        with suppress(NoAnswer):  # the connection can end before the answer comes
            writer.restart()
        after_failure.pop_all()


def _try_to_resume(context: MoveContext, name: str) -> None:
    """Tries to return the pod to the Service, with a new deadline: the run could have timed out."""
    pool = context.readers.pool.with_deadline(Deadline(0, context.clock))
    with suppress(CouchFailure):  # then the next observation shows the mode
        writer = NodeWriter(Readers(context.observation, pool).of_node(name))
        end_maintenance(writer, MaintenanceOwner.DRAIN)


def _leave_service(context: MoveContext, name: str, seconds: float) -> None:
    writer, ends_at = context.writer(name), context.clock.now() + seconds
    begin_maintenance(writer, MaintenanceOwner.DRAIN)

    def poll() -> Wait | None:
        left = ends_at - context.clock.now()
        return context.pending([name], "to leave the Service", left) if left > 0 else None

    context.wait(poll)
