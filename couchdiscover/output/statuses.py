"""The words in the STATUS column of the table of nodes. ``diagnose/status.py`` chooses one."""

from enum import StrEnum


class NodeStatus(StrEnum):
    """What a pod's node is doing. docs/reference/output.md explains each status, in this order,
    which is also their precedence if several apply."""

    LOGIN_FAILED = "login failed"
    TOO_OLD = "too old"
    NO_ADDRESS = "no address"
    UNREACHABLE = "unreachable"
    UNKNOWN = "unknown"
    RENAMED = "renamed"
    NOT_JOINED = "not joined"
    REFILLING = "refilling"
    MAINTENANCE = "maintenance"
    DISCONNECTED = "disconnected"
    DAMAGED = "damaged"
    BEING_DRAINED = "being drained"
    DRAINED = "drained"
    CATCHING_UP = "catching up"
    NOT_READY = "not ready"
    NO_DATA = "no data"
    NO_COPIES = "no copies"
    SERVING = "serving"

    @property
    def needs_attention(self) -> bool:
        """Whether a terminal shows the status in colour, because it is not a good final state."""
        return self not in (NodeStatus.SERVING, NodeStatus.DRAINED)
