"""Starts and ends couchdiscover's own maintenance modes, which refills and drains use.

CouchDB does not record who has set ``maintenance_mode``, and we must not end a mode that an
administrator has set. So we store an *owner* in a second setting, and end only modes that we own.

The two settings cannot be written atomically, and no run would ever end a mode that was left
without an owner. The writes are therefore ordered so that this cannot happen, even if a run is
killed or two runs overlap. The functions raise CouchFailure if a request fails.
"""

from couchdiscover.cluster.nodes import MAINTENANCE_OWNER, MaintenanceOwner
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import config_of

MODE = "couchdb", "maintenance_mode"


def begin_maintenance(writer: NodeWriter, owner: MaintenanceOwner) -> None:
    """Puts a node into maintenance mode on behalf of ``owner``.

    The owner is written before the mode, in case this run is killed in between. It is written again
    afterwards, in case another run has just ended its own mode and cleared the owner.
    """
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)
    writer.set_in_memory(*MODE, owner.mode)
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)


def end_maintenance(writer: NodeWriter, owner: MaintenanceOwner) -> None:
    """Ends a node's maintenance mode, but only if it belongs to ``owner``."""
    config = config_of(writer.config())
    if config.maintenance_owner is not owner:
        return  # the node has restarted, or another run was faster
    if config.maintenance == owner.mode:
        writer.set_in_memory(*MODE, "false")
    # ENDED_REFILL keeps the next run from starting the same refill's mode again.
    after = MaintenanceOwner.ENDED_REFILL if owner.is_refill else MaintenanceOwner.NONE
    writer.set_in_memory(*MAINTENANCE_OWNER, after)
    if config_of(writer.config()).maintenance == owner.mode:  # another run has just begun it
        writer.set_in_memory(*MAINTENANCE_OWNER, owner)
