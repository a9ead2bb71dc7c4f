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

from msgspec import Struct
from msgspec.structs import replace


class ScaleDown(Struct, frozen=True):
    """The state of a scale-down. It exists only in memory, so every run starts with JUDGING.

    DRAINED judges the pods as JUDGING does, but also accepts those with verified ``volumes``.
    """

    unread_pods: frozenset[str]
    """The pods that the user wants removed without reading their data (``--remove-unread``), except
    those that were seen as connected members."""
    outside: frozenset[str] | None = None
    """None unless DRAINING. Then, the pods that stay outside of the drain, because they can already
    be removed, and either do not respond or are not members. This includes the ``unread_pods``."""
    volumes: frozenset[str] = frozenset()
    """When DRAINED: the UUIDs of the volumes whose drain was verified."""
    verified: Sequence[str] = ()
    """When DRAINED: the descriptions of what the drain has verified, for the final message."""

    @property
    def ignored_pods(self) -> frozenset[str]:
        """The pods that an observation in this phase must leave out."""
        return self.unread_pods if self.outside is None else self.outside

    def with_connected(self, pods: Collection[str]) -> "ScaleDown":
        """Returns the state after these pods were seen running as connected members.

        Such pods must be drained, whatever was decided before. So they are no longer treated as
        unread, and if the drain has left one of them out, the scale-down starts over.
        """
        unread = self.unread_pods.difference(pods)
        if self.outside is None or self.outside.isdisjoint(pods):
            return replace(self, unread_pods=unread)
        return ScaleDown(unread)

    def draining(self, outside: Collection[str]) -> "ScaleDown":
        """Returns the state for a drain that leaves out the ``outside`` pods."""
        return ScaleDown(self.unread_pods, outside=frozenset(outside))

    def drained(self, volumes: Collection[str], verified: Sequence[str]) -> "ScaleDown":
        """Returns the state after a successful drain of these volumes."""
        return ScaleDown(self.unread_pods, volumes=frozenset(volumes), verified=verified)

    def waiting(self) -> "ScaleDown":
        """Returns the state for a wait, which is JUDGING.

        Anything can happen during a wait, so a finished drain has to be verified again.
        """
        return ScaleDown(self.unread_pods)
