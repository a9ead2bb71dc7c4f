"""What the user wants from a move."""

from msgspec import Struct


class Rebalance(Struct, frozen=True):
    """All nodes get the same amount of data, within a ``tolerance`` such as 0.1."""

    tolerance: float


class Drain(Struct, frozen=True):
    """The ``pods`` are emptied, and those that a scale-down to ``replicas`` would remove."""

    pods: tuple[str, ...]
    replicas: int | None


class CancelDrain(Struct, frozen=True):
    """The same pods get new databases again. If none are chosen, all pods do."""

    pods: tuple[str, ...]
    replicas: int | None


Goal = Rebalance | Drain | CancelDrain
