"""The step that changes a StatefulSet's replicas.

A *step* is a record that describes one change without making it, so that a dry run can list it
(``engine/steps.py``). ``apply.py`` carries this one out. All other steps of ``scale`` come from the
commands that it combines: ``run``, ``drain`` and ``rebalance``.
"""

from msgspec import Struct

from couchdiscover.commands.move.steps import MoveStep
from couchdiscover.engine.steps import Verb, WorkStep
from couchdiscover.kube.statefulset import StatefulSet


class Change(Struct, frozen=True):
    """A change of a StatefulSet's replicas."""

    statefulset: str
    """The name of the StatefulSet."""
    start: int
    """Its first ordinal (``spec.ordinals.start``), usually 0."""
    old: int
    """The number of replicas before the change."""
    new: int
    """The number of replicas after the change."""

    @classmethod
    def of(cls, statefulset: StatefulSet, replicas: int) -> "Change":
        """Returns the change from the StatefulSet's current number of replicas to ``replicas``."""
        spec = statefulset.spec
        return cls(statefulset.metadata.name, spec.ordinals.start, spec.replicas, replicas)

    @property
    def ordinals(self) -> range:
        """The ordinals of the pods that are added or removed: 3 and 4 between 3 and 5 replicas."""
        return range(self.start + min(self.old, self.new), self.start + max(self.old, self.new))

    @property
    def pods(self) -> list[str]:
        """The names of the pods that are added or removed."""
        return [f"{self.statefulset}-{ordinal}" for ordinal in self.ordinals]


class SetReplicas(WorkStep, frozen=True):
    """Scales the StatefulSet. ``pod`` is the first pod that is added or removed."""

    # The step's name in the JSON output.
    key = "set_replicas"
    # The sentence for plans and logs, in which {0} is this step.
    words = (
        Verb.SCALE,
        "StatefulSet {0.change.statefulset} from {0.change.old} to {0.change.new} replicas",
    )
    # The JSON output lists these pods as what the step concerns.
    subject_fields = ("change.pods",)

    change: Change

    @classmethod
    def of(cls, change: Change) -> "SetReplicas":
        """Returns the step for a change that adds or removes pods."""
        # Every step has a pod, although this one is sent to Kubernetes.
        return cls(change.pods[0], change)


ScaleStep = SetReplicas | MoveStep
"""A step of the first half of ``scale``, which drains pods and sets the replicas. The join that
follows runs in a loop of its own, with the steps of ``run``."""
