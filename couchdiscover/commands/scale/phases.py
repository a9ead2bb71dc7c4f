"""The phases of a scale-down until its pods may go. Pure.

Whether pods may go (``removal.py``) is always judged on an observation of all of them. A drain in
between leaves out the pods that it would wait for in vain. tests/commands/scale/test_phases.py
has the table of the transitions.
"""

from collections.abc import Collection, Sequence
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import replace


class ScaleDownPhase(Enum):
    """What a scale-down does with its next observation."""

    JUDGING = auto()
    """It asks whether the pods may go without a drain."""
    DRAINING = auto()
    """It moves their data, and verifies that."""
    DRAINED = auto()
    """It judges the pods again. Pods whose drain is verified may go."""


class ScaleDown(Struct, frozen=True):
    """How far a scale-down has come. It is only in memory: the next run begins with judging."""

    unread_pods: frozenset[str]
    """The pods of ``--remove-unread`` that were never seen as connected members."""
    phase: ScaleDownPhase = ScaleDownPhase.JUDGING
    outside: frozenset[str] = frozenset()
    """While draining: the pods that may go, and that do not take part."""
    volumes: frozenset[str] = frozenset()
    """When drained: the UUIDs of the volumes that were read."""
    verified: Sequence[str] = ()
    """When drained: what was verified, for the last line."""

    @property
    def ignored_pods(self) -> frozenset[str]:
        """The pods that an observation in this phase must leave out."""
        return self.outside if self.phase is ScaleDownPhase.DRAINING else self.unread_pods

    def with_connected(self, pods: Collection[str]) -> "ScaleDown":
        """These pods run as members, so they must be drained, whatever was decided before."""
        unread = self.unread_pods.difference(pods)
        is_unaffected = self.outside.isdisjoint(pods)
        return replace(self, unread_pods=unread) if is_unaffected else ScaleDown(unread)

    def draining(self, outside: Collection[str]) -> "ScaleDown":
        """A pod may not go yet."""
        return ScaleDown(self.unread_pods, ScaleDownPhase.DRAINING, outside=frozenset(outside))

    def drained(self, volumes: Collection[str], verified: Sequence[str]) -> "ScaleDown":
        """The drain has ended with success."""
        return ScaleDown(
            self.unread_pods, ScaleDownPhase.DRAINED, volumes=frozenset(volumes), verified=verified
        )

    def waiting(self) -> "ScaleDown":
        """Judging must wait. Anything can happen meanwhile, so a drain is verified again."""
        return ScaleDown(self.unread_pods)
