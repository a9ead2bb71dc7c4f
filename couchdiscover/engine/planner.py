"""The interfaces that a command implements for the loop: a planner and an applier.

The *planner* looks at an observation (one reading of the cluster) and returns a *verdict*: apply
some steps, wait, succeed or fail. The *applier* carries out the steps that the planner has chosen.
Because only the applier writes, a dry run can use the same planner as a real run, and simply leave
out the applier (``loop.inspect``).
"""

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
"""The type of the steps that one particular command plans and applies."""


class Planner(ABC, Generic[OwnStep]):
    """Decides what a command does next.

    A planner may query the nodes, log warnings and add to the history, but it never writes to the
    cluster. Instead, it returns the changes that it wants as steps, which the loop applies.

    The loop begins by logging ``announce`` and ``describe_pods``. In each round, it then calls
    ``protective_steps``, ``read_more``, ``plan`` and ``recording_steps``, in this order. The
    read-only loop (``loop.inspect``) skips the first and the last of these.
    ``settings_to_skip`` and ``at_timeout`` are only called when the command is stuck.
    """

    depth: ClassVar[Depth] = Depth.NEW_VOLUMES
    """Which shard copies each observation inspects for this command."""

    def __init__(self, session: Session) -> None:
        self.session = session

    def announce(self, nodes: str, statefulset: str) -> str:
        """Returns the log's first line.

        The arguments are phrases, such as "3 nodes" and "StatefulSet default/couchdb".
        """
        return f"Checking {nodes} of {statefulset}."

    def describe_pods(self, topology: Topology) -> str:
        """Returns the log's second line, which is logged before any node is queried, or ""."""
        return ""

    def read_more(self, observation: Observation) -> Observation:
        """Extends an observation with data that only this command needs. May raise CouchFailure."""
        return observation

    @abstractmethod
    def plan(self, observation: Observation) -> Verdict[OwnStep]:
        """Returns the verdict for an observation. On CouchFailure, the loop waits and retries."""

    def protective_steps(self, observation: Observation) -> Sequence[OwnStep]:
        """Returns steps that protect clients, and so cannot wait for the rest of the observation.

        For example, a node that has lost its volume must enter maintenance mode before clients read
        from its empty copies. At this point, ``observation`` contains neither shard files nor shard
        maps.
        """
        return ()

    def recording_steps(self, observation: Observation) -> Sequence[OwnStep]:
        """Returns steps that record facts for later runs, and are applied whatever the verdict.

        For example, ``run`` marks the volumes that an older version of CouchDB cannot read. That
        cannot be left until the command succeeds, because a failed run is often followed by a
        rollback of the upgrade, which is when the mark is needed. Each step is tried only once.
        """
        return ()

    def at_timeout(self, wait: Wait) -> Done[OwnStep] | Refuse | None:
        """Returns a verdict that replaces the usual timeout error, or None to keep that error.

        For example, ``run`` in a pod may let the pod become Ready with a warning.
        """
        return None

    def settings_to_skip(self, step: Step) -> Settings | None:
        """Returns settings under which ``step`` is not planned, or None if it cannot be skipped.

        The loop calls this when a step keeps failing or has no effect, and continues with the
        returned settings after a warning.
        """
        return None


class Waiter(Protocol):
    """Lets an applier wait within a step, while the loop stays in charge of pauses and timeouts."""

    def until_done(self, poll: Callable[[], Wait | None]) -> None:
        """Calls ``poll`` repeatedly until it returns None instead of a ``Wait``.

        Raises TimedOut after ``--timeout`` without progress.
        """


Applier = Callable[[Sequence[OwnStep], Observation, Waiter], Iterable[Outcome]]
"""A function that applies the steps of one verdict and yields an outcome for each. If it raises
CouchFailure, all steps without an outcome are treated as failed."""
