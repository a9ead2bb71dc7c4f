"""The only step that ``scale`` adds to those of the commands that it combines."""

from msgspec import Struct

from couchdiscover.commands.move.steps import MoveStep
from couchdiscover.engine.steps import Step, Verb
from couchdiscover.kube.statefulset import StatefulSet


class Change(Struct, frozen=True):
    """A StatefulSet goes from ``old`` to ``new`` replicas. ``start`` is its first ordinal."""

    statefulset: str
    start: int
    old: int
    new: int

    @classmethod
    def of(cls, statefulset: StatefulSet, replicas: int) -> "Change":
        """Returns the change from the StatefulSet's present replicas."""
        spec = statefulset.spec
        return cls(statefulset.metadata.name, spec.ordinals.start, spec.replicas, replicas)

    @property
    def ordinals(self) -> range:
        """The ordinals of the pods that are added or removed."""
        return range(self.start + min(self.old, self.new), self.start + max(self.old, self.new))

    @property
    def pods(self) -> list[str]:
        """The names of these pods."""
        return [f"{self.statefulset}-{ordinal}" for ordinal in self.ordinals]


class SetReplicas(Step, frozen=True):
    """Scales the StatefulSet. ``pod`` is the first pod that is added or removed."""

    key = "set_replicas"
    words = (
        Verb.SCALE,
        "StatefulSet {0.change.statefulset} from {0.change.old} to {0.change.new} replicas",
    )
    subject_fields = ("change.pods",)
    completes_work = True

    change: Change

    @classmethod
    def of(cls, change: Change) -> "SetReplicas":
        """Returns the step for a change that adds or removes pods."""
        return cls(change.pods[0], change)


ScaleStep = SetReplicas | MoveStep
"""The steps until the replicas are set."""
