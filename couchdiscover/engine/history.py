"""What a run has seen and done. The report at its end is made from this."""

import math
from collections.abc import Iterator, Sequence

from msgspec import Struct

from couchdiscover.cluster.nodes import host_of
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.coverage import not_checked
from couchdiscover.diagnose.problems import FoundProblem
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Done
from couchdiscover.kube.topology import Topology
from couchdiscover.output.report import PlanSummary


class Attempts(Struct, frozen=True):
    """How often a step was tried, when last (seconds on the program's clock), why the last try
    failed, and whether any try has changed something."""

    count: int = 0
    last_at: float = -math.inf
    failure: str = ""
    changed: bool = False


class History(Struct):
    """What a run has seen and done. What is not known yet is None."""

    command: str | None
    """The command's name, None if the command line is invalid."""
    namespace: str | None = None
    statefulset: str | None = None
    topology: Topology | None = None
    observation: Observation | None = None
    """The last complete one."""
    problems: Sequence[FoundProblem] = ()
    """What ``check`` has found."""
    planned: Sequence[Step] = ()
    """The steps of a dry run."""
    summary: PlanSummary | None = None
    """The result of these steps, if they concern the number of pods or their shard copies."""
    attempts: dict[Step, Attempts] = {}
    """The steps that were tried, the last one at the end."""
    warnings: list[str] = []
    awaits_run: bool = False
    """Whether the last verdict was that steps of ``run`` are missing."""
    success: Done[Step] | None = None
    """The verdict with which the command has succeeded."""

    @property
    def verified(self) -> Sequence[str]:
        """What the command has verified. After a failure, it claims nothing."""
        return self.success.verified if self.success else ()

    @property
    def not_checked(self) -> Sequence[str]:
        """What the command has not read, although its result could depend on it."""
        own = self.success.not_checked if self.success else ()
        return [*own, *(not_checked(self.observation) if self.observation else ())]

    @property
    def completed(self) -> list[Step]:
        """The steps that have changed something."""
        return [step for step, attempts in self.attempts.items() if attempts.changed]

    def public_names(self) -> Iterator[str]:
        """Yields names that are certainly not secret, for ``Redactor``: Kubernetes has them.

        Node names come from CouchDB, which may answer anything. So they count only if their host is
        that of a pod.
        """
        yield self.namespace or ""
        yield self.statefulset or ""
        if self.topology is None:
            return
        yield from (self.topology.service, *self.topology.excess_pods)
        hosts = set[str]()
        for pod in self.topology.expected:
            hosts |= {pod.name, pod.host_name, *(address.host for address in pod.addresses)}
            yield from (pod.host_name.partition(".")[2], *map(str, pod.addresses))
        yield from hosts
        names = self.observation.available_names if self.observation is not None else ()
        yield from (name for name in names if host_of(name) in hosts)
