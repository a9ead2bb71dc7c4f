"""The planners of the parts of ``scale``. They read what ``plan.py`` needs, in its order."""

from collections.abc import Collection, Sequence
from typing import Never

from msgspec.structs import replace

from couchdiscover.bootstrap.command import Bootstrap
from couchdiscover.bootstrap.steps import BootstrapStep
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import ShardFile
from couchdiscover.diagnose.problems import Role, find_problems
from couchdiscover.engine.planner import Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Apply, Done, Refuse, Verdict, Wait
from couchdiscover.errors import Denied
from couchdiscover.kube.client import Forbidden
from couchdiscover.kube.objects import Claim
from couchdiscover.move.command import Mover
from couchdiscover.move.goals import Rebalance
from couchdiscover.move.observe import move_readers, read_sizes, warn_of_lost_work
from couchdiscover.move.steps import MoveStep
from couchdiscover.observe.observer import read_member_settings
from couchdiscover.output.listing import join_names
from couchdiscover.progress import Overall, Progress
from couchdiscover.scale import preview
from couchdiscover.scale.plan import (
    ABSENT_MEMBERS,
    ENDED_BY_REBALANCE,
    changed_meanwhile,
    could_meet_old_volumes,
    find_old_claims,
    has_replicas,
    judge_old_claims,
    judge_rollback,
    refuse_danger,
    refuse_single_node,
    wait_for_a_node,
    wait_for_departures,
)
from couchdiscover.scale.removal import (
    Evidence,
    Reason,
    connected_members,
    data_claim,
    may_go,
    outside_of_drain,
    plan_removal,
    refuse_loss,
    removal_warnings,
    unavailable_members,
    with_advice,
    without_members,
)
from couchdiscover.scale.steps import Change, ScaleStep, SetReplicas


def read_old_claims(session: Session, change: Change) -> dict[int, list[Claim]]:
    """Returns the old claims that could harm the new pods, by ordinal. Raises Denied if they cannot
    be listed, and NotReadyYet."""
    discovery = session.discovery
    statefulset = discovery.read_statefulset()
    if session.settings.reuse_claims or not could_meet_old_volumes(change, statefulset):
        return {}
    try:
        claims = discovery.kube.claims(discovery.target.namespace)
    except Forbidden as error:
        raise Denied(f"{error} If no old claims exist, use --reuse-claims.") from None
    return find_old_claims(change, statefulset, claims)


def _read_cordoned(session: Session, observation: Observation) -> tuple[str, ...]:
    """Returns the pods that get no new databases because of a drain. Raises CouchFailure."""
    if not observation.nodes:
        return ()
    reader = session.readers(observation).of_pod(observation.nodes[0].pod)
    cordoned = read_member_settings(reader).cordoned
    return tuple(pod for name, pod in observation.pods.items() if name in cordoned)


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
            or refuse_single_node(observation)
            or judge_old_claims(observation, read_old_claims(self.session, self._change))
            or Apply([self._step], self._preview(observation) if settings.dry_run else ())
        )

    def _preview(self, observation: Observation) -> Sequence[Step]:
        session, steps = self.session, preview.joins(observation, self._change)
        if not (session.settings.rebalance and observation.nodes):
            return steps
        has_zones = any(pod.place.zone for pod in observation.topology.expected)
        if observation.unavailable or has_zones or observation.nodes[0].config.placement:
            session.warn(["Cannot predict all moves with unavailable nodes, or with zones."])
        sizes = dict[ShardFile, int]()
        read_sizes(move_readers(session, observation), sizes, session.watchdog.report)
        goal = Rebalance(session.settings.tolerance)
        return [*steps, *preview.moves_to_new_pods(observation, self._change, goal, sizes)]


class Shrink(_Resize):
    """Plans until all pods that go may do so (``removal.py``), with a drain if they need one.

    That is always judged on an observation of all pods. Only the drain leaves out those that cannot
    take part. Unless ``--phase`` leaves this to another tool, it then sets the replicas.
    """

    depth = Mover.depth

    def __init__(self, session: Session, change: Change, mover: Mover) -> None:
        super().__init__(session, change)
        self._mover = mover
        self._is_draining = False
        self._drained = frozenset[str]()
        self._verified: Sequence[str] = ()
        self._unread = frozenset(change.pods).intersection(session.settings.remove_unread)
        self.unused_claims: Sequence[str] = ()
        """After success, the claims whose volumes were read, and have nothing of their own."""

    def plan(self, observation: Observation) -> Verdict[ScaleStep]:
        if ended := self._end_if_scaled(observation):
            return ended
        verdict: Verdict[ScaleStep] = self._plan_removal(observation)
        if self.session.settings.phase is not None:
            return verdict
        if isinstance(verdict, Done):
            verdict = Apply([self._step])
        if self.session.settings.dry_run:
            return preview.with_scale_down(verdict, observation, self._change)
        return verdict

    def summarize(self, progress: Progress) -> Overall | None:
        return self._mover.summarize(progress)

    def for_moves(self, observation: Observation) -> Observation:
        """Returns the observation with which the drain is planned and applied."""
        return without_members(observation, unavailable_members(observation, self.ignored_pods))

    def _plan_removal(self, observation: Observation) -> Verdict[MoveStep]:
        connected = connected_members(observation, self._change.pods)
        self._unread -= connected  # a member that runs is always drained
        if not self.ignored_pods.isdisjoint(connected):
            self._is_draining = False
        if not self._is_draining and (verdict := self._judge(observation)):
            return verdict
        verdict = self._mover.plan(self.for_moves(observation))
        if not isinstance(verdict, Done):
            return with_advice(observation, verdict, self._change.pods)
        self._is_draining, self._verified = False, verdict.verified
        self._drained = frozenset(n.uuid for n in observation.nodes if n.pod in self._change.pods)
        return self._judge(observation) or Wait(reason="Shard maps still name pods that go.")

    def _judge(self, observation: Observation) -> Verdict[MoveStep] | None:
        """Applies the rule. Returns None if the drain can be planned with this observation."""
        problems = find_problems(observation, Role.WAIT)
        if early := self._observe_without(self._unread) or refuse_danger(observation, problems):
            return early
        evidence = Evidence(self._drained, self._read_claims(observation), self._unread)
        reasons = {pod: may_go(observation, pod, evidence) for pod in self._change.pods}
        verdict = plan_removal(observation, reasons)
        if isinstance(verdict, Wait):
            self._drained = frozenset()  # it is verified again after the wait
            return verdict
        deletes = bool(self._unread) and self.session.discovery.read_statefulset().deletes_claims
        if refused := refuse_loss(observation, reasons, deletes_claims=deletes):
            return refused
        self.session.warn(removal_warnings(observation, reasons))
        if observation.nodes:
            readers = move_readers(self.session, observation)
            self.session.warn(warn_of_lost_work(readers, self._change.pods))
        if verdict is None:
            self._is_draining = True
            return self._observe_without(outside_of_drain(observation, reasons))
        if isinstance(verdict, Done):
            read = [pod for pod in reasons if reasons[pod] in (Reason.DRAINED, Reason.EMPTY)]
            self.unused_claims = [name for pod in read if (name := data_claim(observation, pod))]
            return replace(verdict, verified=self._verified)
        return verdict

    def _read_claims(self, observation: Observation) -> Sequence[Claim] | None:
        """Claims matter only for pods that do not answer."""
        if observation.unavailable.keys().isdisjoint(self._change.pods):
            return None
        discovery = self.session.discovery
        try:
            return discovery.kube.claims(discovery.target.namespace)
        except Forbidden as error:
            self.session.warn([f"Cannot tell whether pods have a volume. {error}"])
            return None

    def _observe_without(self, pods: Collection[str]) -> Wait | None:
        """Asks for an observation of all pods but these, unless the last one was such."""
        if self.ignored_pods == frozenset(pods):
            return None
        self.ignored_pods = frozenset(pods)
        which = f"without {join_names(pods)}" if pods else "with all pods"
        return Wait(reason=f"The cluster must be observed {which}.", pause=0)


class OldClaims(Planner[Never]):
    """Asks whether the pods with old claims are still members."""

    def __init__(self, session: Session, change: Change) -> None:
        super().__init__(session)
        self._change = change

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Checking whether new pods of {statefulset} may use their old claims."

    def plan(self, observation: Observation) -> Verdict[Never]:
        return (
            wait_for_a_node(observation)
            or judge_old_claims(observation, read_old_claims(self.session, self._change))
            or Done("No drained pod returns with its old volume.")
        )


class SingleNode(Planner[Never]):
    """Asks whether the only node accepts others. If it is down, the upgrade could be its repair."""

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Checking whether {statefulset} can get more nodes."

    def plan(self, observation: Observation) -> Verdict[Never]:
        return refuse_single_node(observation) or Done("")


class EarlierDrains(Planner[Never]):
    """Finds the pods that an earlier drain has cordoned. It waits for nothing."""

    cordoned: tuple[str, ...] = ()

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Looking for earlier drains in {statefulset}."

    def plan(self, observation: Observation) -> Verdict[Never]:
        self.cordoned = _read_cordoned(self.session, observation)
        return Done("")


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
        if isinstance(verdict, Done):
            self.cordoned = _read_cordoned(self.session, observation)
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
