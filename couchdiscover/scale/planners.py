"""The planners of the parts of ``scale``. They read what ``plan.py`` needs, in its order."""

from collections.abc import Sequence
from typing import Never

from msgspec.structs import replace

from couchdiscover.bootstrap.command import Bootstrap
from couchdiscover.bootstrap.steps import BootstrapStep
from couchdiscover.cluster.observation import Observation
from couchdiscover.cluster.observe import read_member_settings
from couchdiscover.cluster.problems import Role, find_problems
from couchdiscover.couch.shards import ShardFile
from couchdiscover.engine.planner import Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Apply, Done, Refuse, Verdict, Wait
from couchdiscover.errors import Denied
from couchdiscover.kube.client import Forbidden
from couchdiscover.move.command import Mover
from couchdiscover.move.goals import Rebalance
from couchdiscover.move.observe import move_readers, read_sizes
from couchdiscover.move.steps import MoveStep
from couchdiscover.output.listing import join_names
from couchdiscover.output.log import LOGGER
from couchdiscover.scale import preview
from couchdiscover.scale.plan import (
    ABSENT_MEMBERS,
    ENDED_BY_REBALANCE,
    changed_meanwhile,
    cordon_members,
    find_strangers,
    has_replicas,
    has_safe_probe,
    judge_old_claims,
    judge_rollback,
    plan_without_drain,
    refuse_danger,
    silent_members,
    wait_for_a_node,
    wait_for_departures,
    with_advice,
    without_members,
    without_volume,
)
from couchdiscover.scale.steps import Change, ScaleStep, SetReplicas

FEWER_COPIES = (
    "Shard maps name pods without a volume. These databases keep fewer copies than intended until "
    "`couchdiscover rebalance` creates more."
)


class _Resize(Planner[ScaleStep]):
    """Plans until the replicas are set."""

    def __init__(self, session: Session, change: Change) -> None:
        super().__init__(session)
        self._change = change
        self._step = SetReplicas.of(change)

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Scaling {statefulset} from {self._change.old} to {self._change.new} replicas."

    def _end_if_scaled(self, observation: Observation) -> Done[Never] | Refuse | None:
        """A try counts also if it seemed to fail: only its answer could have been lost."""
        topology, change = observation.topology, self._change
        if has_replicas(topology, change, change.old):
            return None
        has_tried = self._step in self.session.history.attempts
        if has_tried and has_replicas(topology, change, change.new):
            return Done(self._step.describe().completed)
        return Refuse(changed_meanwhile(change))


class Grow(_Resize):
    """Adds pods. The cluster need not be healthy: the new pods could be what it lacks."""

    def plan(self, observation: Observation) -> Verdict[ScaleStep]:
        settings = self.session.settings
        return (
            self._end_if_scaled(observation)
            or refuse_danger(observation, find_problems(observation, Role.RUN))
            or wait_for_departures(observation)
            or wait_for_a_node(observation)
            or self._judge_claims(observation)
            or Apply([self._step], self._preview(observation) if settings.dry_run else ())
        )

    def _judge_claims(self, observation: Observation) -> Wait | Refuse | None:
        discovery = self.session.discovery
        statefulset = discovery.read_statefulset()
        is_safe = self.session.settings.reuse_claims or has_safe_probe(statefulset)
        if is_safe or not statefulset.spec.volume_claim_templates:
            return None
        try:
            claims = discovery.kube.claims(discovery.target.namespace)
        except Forbidden as error:
            return Refuse(Denied(f"{error} If no old claims exist, use --reuse-claims."))
        return judge_old_claims(observation, self._change, statefulset, claims)

    def _preview(self, observation: Observation) -> Sequence[Step]:
        session, steps = self.session, preview.joins(observation, self._change)
        if not (session.settings.rebalance and observation.nodes):
            return steps
        if observation.unavailable or observation.nodes[0].config.placement:
            session.warn(["Cannot predict all moves with unavailable nodes, or with zones."])
        sizes = dict[ShardFile, int]()
        read_sizes(move_readers(session, observation), sizes, session.progress)
        goal = Rebalance(session.settings.tolerance)
        return [*steps, *preview.moves_to_new_pods(observation, self._change, goal, sizes)]


class Shrink(_Resize):
    """Drains the pods that go. Unless ``--phase`` leaves this to another tool, it then sets the
    replicas, right after the observation that has verified the drain."""

    depth = Mover.depth

    def __init__(self, session: Session, change: Change, mover: Mover) -> None:
        super().__init__(session, change)
        self._mover = mover
        self._is_draining = False
        self._has_looked_again = False
        self._ignored_pods = set[str]()
        self._without_volume = set[str]()
        """The node names of those ignored pods that are members."""

    def plan(self, observation: Observation) -> Verdict[ScaleStep]:
        if ended := self._end_if_scaled(observation):
            return ended
        verdict: Verdict[ScaleStep] = self._plan_drain(observation)
        if self.session.settings.phase is not None:
            return verdict
        if isinstance(verdict, Done):
            verdict = Apply([self._step])
        if self.session.settings.dry_run:
            return preview.with_scale_down(verdict, observation, self._change)
        return verdict

    def for_moves(self, observation: Observation) -> Observation:
        """Returns the observation with which the drain is planned and applied."""
        return without_members(observation, self._without_volume)

    def _plan_drain(self, observation: Observation) -> Verdict[MoveStep]:
        if self._without_volume & observation.connected:
            return self._look_again()
        if not self._is_draining and (
            verdict := refuse_danger(observation, find_problems(observation, Role.WAIT))
            or self._skip_strangers(observation)
            or plan_without_drain(observation, self._change)
            or self._skip_members_without_volume(observation)
        ):
            return verdict
        verdict = self._mover.plan(self.for_moves(observation))
        self._is_draining |= isinstance(verdict, Apply)
        if isinstance(verdict, Done) and self._ignored_pods and not self._has_looked_again:
            self._has_looked_again = True
            return self._look_again()
        return with_advice(verdict, self._change)

    def _look_again(self) -> Wait:
        """Stops ignoring pods: one could have started during a long drain, and taken writes."""
        self._is_draining = False
        self._ignored_pods, self._without_volume = set(), set()
        self.session.ignore_pods(())
        return Wait(reason="The ignored pods must be observed again.", pause=0)

    def _skip_strangers(self, observation: Observation) -> Wait | None:
        strangers = find_strangers(observation, self._change)
        if silent := observation.unavailable.keys() & strangers:
            self.session.warn(
                [
                    f"These pods have never joined, and do not answer: {join_names(silent)}. If "
                    "clients have written to them, this data is not moved."
                ]
            )
        return self._ignore(strangers, "are not members")

    def _skip_members_without_volume(self, observation: Observation) -> Verdict[MoveStep] | None:
        """A seed list makes a member of a pod that cannot be scheduled, and CouchDB names it in the
        shard maps of new databases. A drain would wait for it for ever."""
        if not (silent := silent_members(observation, self._change)):
            return None
        discovery = self.session.discovery
        try:
            claims = discovery.kube.claims(discovery.target.namespace)
        except Forbidden:
            return None
        empty = without_volume(self._change, discovery.read_statefulset(), claims)
        if not (members := {name: pod for name, pod in silent.items() if pod in empty}):
            return None
        if not observation.policy.dry_run and (verdict := cordon_members(observation, members)):
            return verdict
        self._without_volume.update(members)
        if members.keys() & observation.named.keys():
            self.session.warn([FEWER_COPIES])
        return self._ignore([*members.values()], "have no volume")

    def _ignore(self, pods: Sequence[str], reason: str) -> Wait | None:
        if not pods:
            return None
        LOGGER.info(f"These pods {reason}, and need no drain: {join_names(pods)}.")
        self._ignored_pods.update(pods)
        self.session.ignore_pods(self._ignored_pods)
        return Wait(reason=f"The cluster must be observed without {join_names(pods)}.", pause=0)


class Join(Bootstrap):
    """``run``, once Kubernetes has deleted the pods of a scale-down."""

    def __init__(self, session: Session, *, before_rebalance: bool) -> None:
        super().__init__(session)
        self._before_rebalance = before_rebalance
        self.cordoned: tuple[str, ...] = ()
        """After success, the pods that get no new databases because of an earlier drain."""

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Joining and verifying {nodes} of {statefulset}."

    def plan(self, observation: Observation) -> Verdict[BootstrapStep]:
        verdict = wait_for_departures(observation) or super().plan(observation)
        if isinstance(verdict, Refuse):
            is_early = observation.topology.rollout and verdict.error.reason in ABSENT_MEMBERS
            return Wait(reason="Pods could still have the old seed list.") if is_early else verdict
        if isinstance(verdict, Done) and observation.nodes:
            reader = self.session.readers(observation).of_pod(observation.nodes[0].pod)
            leaving = read_member_settings(reader).leaving
            self.cordoned = tuple(node.pod for node in observation.nodes if node.name in leaving)
        if isinstance(verdict, Done | Apply) and self._before_rebalance:
            problems = find_problems(observation, Role.RUN)
            passing = {problem.text for problem in problems if problem.key in ENDED_BY_REBALANCE}
            warnings = [text for text in verdict.warnings if text not in passing]
            return replace(verdict, warnings=warnings)
        return verdict


class Rollback(Planner[Never]):
    """Asks whether the release of ``--couchdb-version`` can read the volumes."""

    def __init__(self, session: Session, version: str) -> None:
        super().__init__(session)
        self._version = version

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Checking whether {nodes} of {statefulset} can go back to {self._version}."

    def plan(self, observation: Observation) -> Verdict[Never]:
        return judge_rollback(observation, self._version)
