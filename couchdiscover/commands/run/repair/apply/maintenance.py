"""Starts and ends couchdiscover's own maintenance modes.

We use the mode "true" during a *refill*, while CouchDB fills a node's new, empty volume, and "nolb"
during a drain, to take the pod out of the Service. ``owner.mode`` is that value.

CouchDB does not record who has set ``maintenance_mode``, and we must not end a mode that an
administrator has set. So we store an *owner* in a second setting, and end only modes that we own.
Neither setting is persisted, so both vanish together when CouchDB restarts.

The two settings cannot be written atomically, and no run would ever end a mode that was left
without an owner. The writes are therefore ordered so that this cannot happen, even if a run is
killed or two runs overlap. The functions raise CouchFailure if a request fails.
"""

from couchdiscover.cluster.nodes import MAINTENANCE_OWNER, MaintenanceOwner
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import config_of

MODE_SETTING = "couchdb", "maintenance_mode"


def begin_maintenance(writer: NodeWriter, owner: MaintenanceOwner) -> None:
    """Puts a node into maintenance mode on behalf of ``owner``.

    The owner is written before the mode, in case this run is killed in between. It is written again
    afterwards, in case another run has just ended its own mode and cleared the owner.
    """
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)
    writer.set_in_memory(*MODE_SETTING, owner.mode)
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)


def end_maintenance(writer: NodeWriter, owner: MaintenanceOwner) -> None:
    """Ends a node's maintenance mode, but only if it belongs to ``owner``."""
    config = config_of(writer.config())
    if config.maintenance_owner is not owner:
        return  # the node has restarted, or another run was faster
    if config.maintenance == owner.mode:
        writer.set_in_memory(*MODE_SETTING, "false")
    # ENDED_REFILL keeps the next run from starting the same refill's mode again.
    after = MaintenanceOwner.ENDED_REFILL if owner.is_refill else MaintenanceOwner.NONE
    writer.set_in_memory(*MAINTENANCE_OWNER, after)
    # Another run may have begun the mode anew between our two writes. We have then overwritten its
    # owner, and must put it back, or the mode would never end.
    if config_of(writer.config()).maintenance == owner.mode:
        writer.set_in_memory(*MAINTENANCE_OWNER, owner)
