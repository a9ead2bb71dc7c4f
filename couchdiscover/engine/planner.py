"""What a command gives to the loop: a planner that decides, and an applier that writes."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import ClassVar, Generic, Protocol, TypeVar

from msgspec import Struct

from couchdiscover.cluster.observation import Observation
from couchdiscover.copies.watch import Depth
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, Step
from couchdiscover.engine.verdicts import Done, Refuse, Remaining, Verdict, Wait

OwnStep = TypeVar("OwnStep", bound=Step)


class Planner(ABC, Generic[OwnStep]):
    """Decides what a command does next. It may read more from the nodes, but it cannot write."""

    depth: ClassVar[Depth] = Depth.QUICK

    def __init__(self, session: Session) -> None:
        self.session = session

    @abstractmethod
    def announce(self, nodes: str, statefulset: str) -> str:
        """Returns the first line of the log, from "3 nodes" and "StatefulSet default/couchdb"."""

    @abstractmethod
    def plan(self, observation: Observation) -> Verdict[OwnStep]:
        """Returns what to do. May raise CouchFailure, after which the loop waits."""

    def precautions(self, observation: Observation) -> Sequence[OwnStep]:
        """Returns steps that leave evidence for later runs, and cannot wait until the end: a run
        that fails or is stopped is often followed by a rollback. Each is tried once."""
        return ()

    def at_timeout(self, wait: Wait) -> Done[OwnStep] | Refuse | None:
        """Returns another end than the usual timeout, if the command has one."""
        return None

    def try_to_skip(self, step: Step) -> bool:
        """Stops planning a step that keeps failing or has no effect, if the command can do without
        it. Returns whether it can."""
        return False


class Waiter(Protocol):
    """Lets an applier wait. The loop provides it, because only the loop owns the deadline."""

    def until_done(self, poll: Callable[[], "Pending | None"]) -> None:
        """Calls ``poll`` until it returns None. Raises TimedOut if it makes no progress."""

    def note(self, remaining: Remaining) -> None:
        """Tells the loop how much of a long step is left."""


class Pending(Struct, frozen=True):
    """What an applier waits for: ``pods`` as in ``Wait``, and an ``amount`` in any unit that gets
    smaller with progress."""

    pods: Mapping[str, str]
    amount: float


Applier = Callable[[Sequence[OwnStep], Observation, Waiter], Iterable[Outcome]]
"""Applies the steps of one stage, and yields their outcomes. If it raises CouchFailure, the steps
without an outcome have failed."""
