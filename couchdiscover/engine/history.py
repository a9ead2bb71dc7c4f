"""Records what a command has seen and done, so that it can be reported however the command ends.

A command can end with an exception or a signal at any point, and the user still needs to know which
changes it has made. So results are collected in a ``History`` as the command goes along, and
``cli/report.py`` builds the final report from it.

A *step* is one change to the cluster, and an *observation* is one reading of all nodes.
"""

import math
from collections.abc import Collection, Iterator, Sequence

from msgspec import Struct

from couchdiscover.cluster.nodes import host_of
from couchdiscover.cluster.observation import Observation
from couchdiscover.diagnose.coverage import count_application_databases, not_checked
from couchdiscover.diagnose.problems import FoundProblem
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Done
from couchdiscover.kube.topology import Topology
from couchdiscover.output.report import PlanSummary, VolumeReport
from couchdiscover.settings import CommandName


class Attempts(Struct, frozen=True):
    """What we remember about the attempts to apply one step. ``runner.py`` maintains it."""

    count: int = 0
    """How often the step was tried in a row. It is reset to 0 when the command applies a plan that
    no longer contains this step."""
    last_at: float = -math.inf
    """When the last attempt ended, in seconds on the program's clock."""
    failure: str = ""
    """Why the last attempt failed, or "" if it succeeded."""
    changed: bool = False
    """Whether any attempt has changed the cluster."""


class History(Struct):
    """What a command has seen and done so far. A field is None until its value is known.

    msgspec gives each instance its own copy of the empty ``dict`` and ``list`` defaults.
    """

    command: str | None
    """The command's name, None if the command line is invalid."""
    namespace: str | None = None
    statefulset: str | None = None
    topology: Topology | None = None
    """The StatefulSet and its pods, as last read from Kubernetes."""
    observation: Observation | None = None
    """The last complete observation of the cluster."""
    problems: Sequence[FoundProblem] = ()
    """The problems that ``check`` has found."""
    planned: Sequence[Step] = ()
    """The steps that a dry run would have applied."""
    summary: PlanSummary | None = None
    """What the planned steps would achieve, if they change the number of pods or move shard
    copies."""
    volumes: Sequence[VolumeReport] | None = None
    """What ``volume list`` has found."""
    attempts: dict[Step, Attempts] = {}
    """The steps that were tried, ordered by their latest attempt."""
    warnings: list[str] = []
    """The warnings for the final report. ``Session.warn`` adds them, and skips duplicates."""
    databases_to_move: Collection[str] = ()
    """The databases with planned or unfinished moves, as of the last plan that chose moves."""
    awaits_run: bool = False
    """Whether the last verdict was ``WaitForRun``: the cluster needs ``couchdiscover run``."""
    success: Done[Step] | None = None
    """The final verdict, if the command has succeeded."""
    needs_whole_message: bool = False
    """Whether the final message must not be shortened, because it lists PVCs or volumes."""

    @property
    def verified(self) -> Sequence[str]:
        """Phrases that say what the command has verified. Empty unless it has succeeded."""
        return self.success.verified if self.success else ()

    @property
    def not_checked(self) -> Sequence[str]:
        """Phrases that say what the command has not read, although it could affect the result."""
        own = self.success.not_checked if self.success else ()
        return [*own, *(not_checked(self.observation) if self.observation else ())]

    @property
    def reports_databases(self) -> bool:
        """Whether the result includes ``application_databases``."""
        return self.command in (CommandName.CHECK, CommandName.ADOPT)

    @property
    def application_databases(self) -> int | None:
        """The number of databases besides the system databases. None if unknown or not reported."""
        if self.observation is None or not self.reports_databases:
            return None
        return count_application_databases(self.observation)

    @property
    def databases_left(self) -> set[str]:
        """The databases with copies that are still to be moved, or incomplete on our nodes."""
        databases = {*self.databases_to_move}
        if (observation := self.observation) is not None:
            for node in observation.target_nodes:
                databases.update(observation.copies.incomplete.on(node.name).databases)
        return databases

    @property
    def completed(self) -> list[Step]:
        """The steps that have changed something, even if a later attempt failed."""
        return [step for step, attempts in self.attempts.items() if attempts.changed]

    def public_names(self) -> Iterator[str]:
        """Yields the names that ``Redactor`` need not mask, because they are public in Kubernetes.

        Node names come from CouchDB, whose responses could contain anything, including a secret. So
        a node name is only treated as public if its host is that of an expected pod.
        """
        yield self.namespace or ""
        yield self.statefulset or ""
        if self.topology is None:
            return
        yield from (self.topology.service, *self.topology.excess_pods)
        hosts = set[str]()
        for pod in self.topology.expected:
            hosts |= {pod.name, pod.host_name, *(address.host for address in pod.addresses)}
            # The DNS name without the pod's own label, and each address with its port.
            yield from (pod.host_name.partition(".")[2], *map(str, pod.addresses))
        yield from hosts
        names = self.observation.available_names if self.observation is not None else ()
        yield from (name for name in names if host_of(name) in hosts)
