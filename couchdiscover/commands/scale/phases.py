"""The state machine of a scale-down, up to the point where its pods can safely be removed.

A scale-down needs two views of the cluster. To decide whether the pods can be removed
(``removal.py``), it must observe all of them, except those that ``--remove-unread`` excludes. A
drain, however, waits for every pod that it observes, so it must leave out a pod that will never
respond, such as a Pending pod without a volume. The phases track which view is needed:

    JUDGING -> DRAINING -> DRAINED

For example, we remove couchdb-3, couchdb-4 and couchdb-5. The first is running, the second is
Pending without a volume, and the third is down and given with ``--remove-unread``:

| phase            | left out of observations (``ignored_pods``) | stored in       |
|------------------|---------------------------------------------|-----------------|
| JUDGING, DRAINED | couchdb-5                                   | ``unread_pods`` |
| DRAINING         | couchdb-4 and couchdb-5                     | ``outside``     |

The scale-down returns to JUDGING if ``removal.py`` has to wait, for example for a pod to respond,
or if a pod that the drain skips turns up as a connected member. tests/commands/scale/test_phases.py
has the table of all transitions. An *observation* is one reading of the StatefulSet and its nodes.
This module does no I/O.
"""

from collections.abc import Collection, Sequence
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import replace


class ScaleDownPhase(Enum):
    """What a scale-down does with its next observation."""

    JUDGING = auto()
    """It checks whether the pods can be removed without a drain."""
    DRAINING = auto()
    """It moves the pods' data to other nodes, and verifies the result."""
    DRAINED = auto()
    """It checks the pods again, and now also accepts those whose drain it has verified."""


class ScaleDown(Struct, frozen=True):
    """The state of a scale-down. It exists only in memory, so every run starts with JUDGING."""

    unread_pods: frozenset[str]
    """The pods that the user wants removed without reading their data (``--remove-unread``), except
    those that were seen as connected members."""
    phase: ScaleDownPhase = ScaleDownPhase.JUDGING
    outside: frozenset[str] = frozenset()
    """While DRAINING: the pods that stay outside of the drain, because they can already be removed,
    and either do not respond or are not members. This includes the ``unread_pods``."""
    volumes: frozenset[str] = frozenset()
    """When DRAINED: the UUIDs of the volumes whose drain was verified."""
    verified: Sequence[str] = ()
    """When DRAINED: the descriptions of what the drain has verified, for the final message."""

    @property
    def ignored_pods(self) -> frozenset[str]:
        """The pods that an observation in this phase must leave out."""
        return self.outside if self.phase is ScaleDownPhase.DRAINING else self.unread_pods

    def with_connected(self, pods: Collection[str]) -> "ScaleDown":
        """Returns the state after these pods were seen running as connected members.

        Such pods must be drained, whatever was decided before. So they are no longer treated as
        unread, and if the drain has left one of them out, the scale-down starts over.
        """
        unread = self.unread_pods.difference(pods)
        if self.outside.isdisjoint(pods):
            return replace(self, unread_pods=unread)
        return ScaleDown(unread, ScaleDownPhase.JUDGING)

    def draining(self, outside: Collection[str]) -> "ScaleDown":
        """Returns the state for a drain that leaves out the ``outside`` pods."""
        return ScaleDown(self.unread_pods, ScaleDownPhase.DRAINING, outside=frozenset(outside))

    def drained(self, volumes: Collection[str], verified: Sequence[str]) -> "ScaleDown":
        """Returns the state after a successful drain of these volumes."""
        return ScaleDown(
            self.unread_pods, ScaleDownPhase.DRAINED, volumes=frozenset(volumes), verified=verified
        )

    def waiting(self) -> "ScaleDown":
        """Returns the state for a wait, which is JUDGING.

        Anything can happen during a wait, so a finished drain has to be verified again.
        """
        return ScaleDown(self.unread_pods, ScaleDownPhase.JUDGING)
