"""Begins and ends couchdiscover's own maintenance modes, for refills and drains.

Without its owner, no run would end a mode. So whatever is killed, and whichever two runs overlap, a
mode must never be left without one. The functions raise CouchFailure.
"""

from couchdiscover.cluster.nodes import MAINTENANCE_OWNER, MaintenanceOwner
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import config_of

MODE = "couchdb", "maintenance_mode"


def begin_maintenance(writer: NodeWriter, owner: MaintenanceOwner) -> None:
    """Sets the owner first, in case of a kill, and again last, in case another run has ended the
    mode in between."""
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)
    writer.set_in_memory(*MODE, owner.mode)
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)


def end_maintenance(writer: NodeWriter, owner: MaintenanceOwner) -> None:
    """Ends the mode of this owner, and no other one."""
    config = config_of(writer.config())
    if config.maintenance_owner is not owner:
        return  # the node has restarted, or another run was faster
    if config.maintenance == owner.mode:
        writer.set_in_memory(*MODE, "false")
    after = MaintenanceOwner.ENDED_REFILL if owner.is_refill else MaintenanceOwner.NONE
    writer.set_in_memory(*MAINTENANCE_OWNER, after)
    if config_of(writer.config()).maintenance == owner.mode:  # another run has just begun it
        writer.set_in_memory(*MAINTENANCE_OWNER, owner)
