"""The words in the STATUS column of the table of nodes. ``diagnose/status.py`` chooses one."""

from enum import StrEnum


class NodeStatus(StrEnum):
    """What a pod's node is doing. If several statuses apply, the first one in this order wins.

    docs/reference/output.md explains them for users.
    """

    # --- We could not read the node. ---
    LOGIN_FAILED = "login failed"
    TOO_OLD = "too old"
    """Its CouchDB release is unsupported, or older than the release that wrote its files."""
    NO_ADDRESS = "no address"
    """Kubernetes reports no address for the pod, for example because it does not exist yet."""
    UNREACHABLE = "unreachable"
    UNKNOWN = "unknown"
    """We did not query the node, or it is still starting, or it responded with an error."""

    # --- We have read the node. ---
    RENAMED = "renamed"
    """The shard maps list its files under an old node name, which ``adopt`` corrects."""
    NOT_JOINED = "not joined"
    """It is not a member of the largest cluster, or that cluster's setup is not finished."""
    REFILLING = "refilling"
    """Its volume was lost, and CouchDB is filling the new one from the other nodes."""
    MAINTENANCE = "maintenance"
    """Someone other than couchdiscover has put it into maintenance mode."""
    DISCONNECTED = "disconnected"
    """It lacks the Erlang connection to at least one member that responds to us."""
    DAMAGED = "damaged"
    """One of its shard copies cannot be read, or was lost while no complete copy is left."""
    BEING_DRAINED = "being drained"
    """A drain, which moves its copies to other nodes, has begun and is not finished."""
    DRAINED = "drained"
    """It gets no new databases, no shard map lists it, and other nodes have all its documents."""
    CATCHING_UP = "catching up"
    """Some of its shard copies are incomplete, or it still lacks shard maps."""
    NOT_READY = "not ready"
    """The pod is not Ready, or ``/_up`` does not report "ok", for none of the reasons above."""
    NO_DATA = "no data"
    """It is known to be empty, and is not being drained, as after a scale-up."""
    NO_COPIES = "no copies"
    """No shard map lists it, but we could not establish that it is empty or drained."""
    SERVING = "serving"

    @property
    def needs_attention(self) -> bool:
        """Whether a terminal shows the status in colour, because it is not a good final state."""
        return self not in (NodeStatus.SERVING, NodeStatus.DRAINED)
