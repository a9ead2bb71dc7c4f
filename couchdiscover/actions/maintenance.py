"""Starts and ends couchdiscover's own maintenance modes.

CouchDB does not record who has set ``maintenance_mode``, and we must not end a mode that an
administrator has set. So a second setting stores the *owner*: which of our activities, not which
run, has set the mode. We end only modes that we own. When we begin a mode, neither setting is
persisted, so both vanish together when CouchDB restarts. The owners are:

| owner        | ``owner.mode`` | meaning                                                       |
|--------------|----------------|---------------------------------------------------------------|
| START        | "true"         | the node has just started, and could be empty or behind       |
| JOIN         | "nolb"         | peers may use it, but it has yet to join, or to be adopted    |
| REFILL       | "true"         | clients must not read a new, empty volume until it is filled  |
| DRAIN        | "nolb"         | only ``/_up`` fails, which takes the pod out of the Service   |
| ENDED_REFILL | "false"        | the refill's mode has ended, and no run should start it again |
| NONE         | "false"        | no mode is ours                                               |

The two settings cannot be written atomically, and no run would ever end a mode that was left
without an owner. The writes are therefore ordered so that the owner survives if a run is killed, or
if two runs overlap. One gap remains when both happen at once (see ``end_maintenance``).

A mode from the pod's ini file also ends only in memory, so that it returns with each restart of
CouchDB, after which the pod executes ``run`` again (``couchdiscover/reopen``).

The functions raise CouchFailure if a request fails.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from couchdiscover.cluster.nodes import MAINTENANCE_OWNER, OPENED_WITHOUT, MaintenanceOwner, Node
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.observe.config import config_of
from couchdiscover.observe.readers import Readers

MODE_SETTING = "couchdb", "maintenance_mode"


def begin_maintenance(writer: NodeWriter, owner: MaintenanceOwner, *, is_on: bool = False) -> None:
    """Puts a node into maintenance mode on behalf of ``owner``.

    The owner is written before the mode, in case this run is killed in between. It is written again
    afterwards, in case another run has just ended its own mode and cleared the owner. If the mode
    ``is_on``, we only take it over, so that a late run cannot close a node that has been opened.
    """
    if not is_on:
        writer.set_in_memory(*MAINTENANCE_OWNER, owner)
        writer.set_in_memory(*MODE_SETTING, owner.mode)
    writer.set_in_memory(*MAINTENANCE_OWNER, owner)


def admit_node(writer: NodeWriter, started: str) -> None:
    """Reduces the mode in which a node has started to nolb, unless another run has ended it.

    If another run opened the node between our reading and our write, we would close it again. So
    both runs hold the node's ``CreationLock``, and the write expires before that lock does.
    """
    sections = writer.config()
    if config_of(sections).maintenance_owner.awaits_opening and _is_same_start(writer, started):
        writer.set_in_memory(*MAINTENANCE_OWNER, MaintenanceOwner.JOIN)
        writer.set_in_memory(*MODE_SETTING, MaintenanceOwner.JOIN.mode, decided_on=sections)
        # Again, because after a restart in between, nolb would pass for the operator's.
        writer.set_in_memory(*MAINTENANCE_OWNER, MaintenanceOwner.JOIN, decided_on=sections)


def change_full_mode(writer: NodeWriter, mode: str) -> None:
    """Leaves a node that we keep closed ajar ("nolb"), or closes it again ("true").

    Another run could open the node after our reading. So we write the owner again, and the mode is
    then still ours to end.
    """
    sections = writer.config()
    config = config_of(sections)
    if config.is_closed and config.maintenance_owner.mode == "true" and config.maintenance != mode:
        writer.set_in_memory(*MODE_SETTING, mode, decided_on=sections)
        writer.set_in_memory(*MAINTENANCE_OWNER, config.maintenance_owner)


def open_node(writer: NodeWriter, started: str) -> None:
    """Ends the mode in which a node has started, unless a refill has taken it over."""
    if _is_same_start(writer, started):
        end_maintenance(writer, MaintenanceOwner.START, MaintenanceOwner.JOIN)


def _is_same_start(reader: NodeReader, started: str) -> bool:
    """Whether the node has not restarted, and missed more writes, since we have observed it."""
    return reader.dbs_info().instance_start_time == started


@contextmanager
def recording_absent_peers(readers: Readers, node: Node) -> Iterator[None]:
    """Keeps ``OPENED_WITHOUT`` true on all nodes, around the opening of ``node``.

    A record that stays too long only makes a peer trust that node less. So we write it before the
    opening, and delete it afterwards on both sides, for peers that may have opened meanwhile.
    """
    observation, writer = readers.observation, NodeWriter(readers.of_pod(node.pod))
    peers = [peer for peer in observation.nodes if peer.name in node.members - {node.name}]
    serving = {peer.name for peer in peers if not peer.is_in_maintenance}
    members = node.members if observation.mapped_on(node.name) else frozenset()
    absent = members - {node.name, *serving, *observation.outside_volumes}
    for name in sorted(absent):
        writer.set_in_memory(OPENED_WITHOUT, name, "true")
    yield
    for peer in (p for p in peers if p.name in absent or node.name in p.config.opened_without):
        with suppress(CouchFailure):
            other = NodeWriter(readers.of_pod(peer.pod))
            if not any(config_of(each.config()).is_closed for each in (writer, other)):
                other.delete_in_memory(OPENED_WITHOUT, node.name)
                writer.delete_in_memory(OPENED_WITHOUT, peer.name)


def end_maintenance(writer: NodeWriter, *owners: MaintenanceOwner) -> None:
    """Ends a node's maintenance mode, but only if it belongs to one of ``owners``."""
    config = config_of(writer.config())
    owner = config.maintenance_owner
    if owner not in owners:
        return  # the node has restarted, or another run was faster
    # JOIN also owns the full mode, if an admission was killed halfway or the node has restarted.
    # And START and REFILL own nolb while the node is ajar.
    is_closing = owner.awaits_opening or owner is MaintenanceOwner.REFILL
    own_modes = ("true", "nolb") if is_closing else (owner.mode,)
    if config.maintenance in own_modes:
        writer.set_in_memory(*MODE_SETTING, "false")
    # After a refill, leave ENDED_REFILL behind, so that a later run does not put the
    # node back into maintenance mode for the same lost volume.
    after = MaintenanceOwner.ENDED_REFILL if owner.is_refill else MaintenanceOwner.NONE
    writer.set_in_memory(*MAINTENANCE_OWNER, after)
    # A restart or another run may have begun the mode anew between our two writes. We have then
    # overwritten its owner, and must put it back, or the mode would never end. If this run is
    # killed right here, that mode lasts until CouchDB restarts or an administrator ends it.
    if config_of(writer.config()).maintenance in own_modes:
        writer.set_in_memory(*MAINTENANCE_OWNER, owner)
