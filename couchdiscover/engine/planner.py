"""What a command gives to the loop: a planner that decides, and an applier that writes."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import ClassVar, Generic, Protocol, TypeVar

from couchdiscover.cluster.observation import Observation
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, Step
from couchdiscover.engine.verdicts import Done, Refuse, Verdict, Wait
from couchdiscover.kube.topology import Topology
from couchdiscover.observe.copies.search import Depth
from couchdiscover.settings import Settings

OwnStep = TypeVar("OwnStep", bound=Step)


class Planner(ABC, Generic[OwnStep]):
    """Decides what a command does next. It may read more from the nodes, warn, and add to the
    history. But it writes nothing to the cluster: it returns what it wants to the loop."""

    depth: ClassVar[Depth] = Depth.NEW_VOLUMES

    def __init__(self, session: Session) -> None:
        self.session = session

    @abstractmethod
    def announce(self, nodes: str, statefulset: str) -> str:
        """Returns the first line of the log, from "3 nodes" and "StatefulSet default/couchdb"."""

    def describe_pods(self, topology: Topology) -> str:
        """Returns the second line of the log, which comes before any node is asked. "" for none."""
        return ""

    def read_more(self, observation: Observation) -> Observation:
        """Adds to an observation what only this command needs. May raise CouchFailure."""
        return observation

    @abstractmethod
    def plan(self, observation: Observation) -> Verdict[OwnStep]:
        """Returns what to do. May raise CouchFailure, after which the loop waits."""

    def first_steps(self, observation: Observation) -> Sequence[OwnStep]:
        """Returns steps that protect clients, and cannot wait until all is read. The observation
        has neither files nor shard maps yet."""
        return ()

    def urgent_steps(self, observation: Observation) -> Sequence[OwnStep]:
        """Returns steps that leave evidence for later runs, and cannot wait until the end: a run
        that fails or is stopped is often followed by a rollback. Each is tried once."""
        return ()

    def at_timeout(self, wait: Wait) -> Done[OwnStep] | Refuse | None:
        """Returns another end than the usual timeout, if the command has one."""
        return None

    def settings_without(self, step: Step) -> Settings | None:
        """Returns settings with which a step is not planned, if the command can do without it. The
        loop asks when the step keeps failing, or has no effect."""
        return None


class Waiter(Protocol):
    """Lets an applier wait. The loop provides it, because only the loop owns time."""

    def until_done(self, poll: Callable[[], Wait | None]) -> None:
        """Calls ``poll`` until it returns None. Raises TimedOut if it makes no progress."""


Applier = Callable[[Sequence[OwnStep], Observation, Waiter], Iterable[Outcome]]
"""Applies the steps of one stage, and yields their outcomes. If it raises CouchFailure, the steps
without an outcome have failed."""
