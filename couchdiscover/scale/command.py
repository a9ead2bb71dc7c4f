"""Runs the parts of ``scale`` one after the other. Each begins like a run of its own."""

import contextlib
from collections.abc import Collection, Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from couchdiscover.bootstrap.apply import apply_steps
from couchdiscover.bootstrap.steps import RemoveOldName
from couchdiscover.cluster.finders import former_ordinals
from couchdiscover.cluster.observation import Observation
from couchdiscover.engine.loop import ask_kubernetes, converge, inspect
from couchdiscover.engine.planner import Waiter
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome
from couchdiscover.errors import Incomplete, InvalidConfig, Unsafe
from couchdiscover.kube.client import Forbidden, Missing
from couchdiscover.kube.discovery import SIZE_VARIABLE
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.move.apply import apply_moves
from couchdiscover.move.command import Mover, move_data
from couchdiscover.move.goals import CancelDrain, Drain, Goal, Rebalance
from couchdiscover.move.journal import Journal
from couchdiscover.move.lease import holding_lease
from couchdiscover.output.listing import counted, join_names
from couchdiscover.output.log import LOGGER
from couchdiscover.scale.apply import set_replicas, try_permission
from couchdiscover.scale.managers import find_manager, manifest_warnings, refusal_for
from couchdiscover.scale.plan import (
    changed_meanwhile,
    has_replicas,
    is_rollback,
    lacks_copies,
    refuse_orphans,
)
from couchdiscover.scale.planners import Grow, Join, Rollback, Shrink
from couchdiscover.scale.preview import summarize
from couchdiscover.scale.steps import Change, ScaleStep, SetReplicas
from couchdiscover.settings import ScalePhase

IF_HELM_GIVES_UP = (
    "If Helm stops waiting, {state}. To continue, repeat the Helm command with a longer --timeout."
)
"""Helm's own message names only the Job. But Helm then prints the Job's log."""


def scale(session: Session) -> str:
    """Changes the number of nodes, or does the part of this that ``--phase`` chooses."""
    scaler, settings = Scaler(session), session.settings
    try:
        if settings.replicas is None:
            return scaler.run_after()
        if settings.phase is ScalePhase.BEFORE:
            return scaler.run_before(settings.replicas)
        return scaler.run_all(settings.replicas)
    except Incomplete:
        if session.history.planned:
            raise Incomplete(summarize(session.history.planned)) from None
        raise


class Scaler:
    """The parts of ``scale``. Its methods raise the errors in ``errors``."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._settings = session.settings
        self._for_moves = replace(session.settings, sync_settings=False, extra_databases=())

    def run_all(self, replicas: int) -> str:
        """If the StatefulSet has these replicas already, it does what a stopped run has left."""
        session = self._session
        change = ask_kubernetes(session, partial(self._prepare, replicas))
        if change.new > change.old:
            self._grow(change)
        elif change.new < change.old:
            self._shrink(change)
        self._settle(rebalance=self._settings.rebalance and change.new >= change.old)
        topology = session.history.topology
        if topology is None or not has_replicas(topology, change, replicas):
            raise changed_meanwhile(change)
        return self._describe(change)

    def run_before(self, replicas: int) -> str:
        """Makes the coming upgrade safe. Asks CouchDB only if pods go, or its release goes back."""
        session = self._session
        statefulset = ask_kubernetes(session, self._find_statefulset)
        if statefulset is None:
            return ask_kubernetes(session, partial(self._allow_creation, replicas))
        version = self._settings.couchdb_version
        if version and is_rollback(self._image_of(statefulset), version):
            session.begin(self._settings)
            LOGGER.info(inspect(session, Rollback(session, version)))
        change = Change.of(statefulset, replicas)
        if replicas >= change.old:
            return f"No drain is needed: StatefulSet {change.statefulset} keeps all of its pods."
        if replicas == 0:
            raise Unsafe(
                "Cannot drain all pods: no node would keep the data. To stop the cluster, make "
                "sure that its claims stay (`whenScaled: Retain`), and use Helm's --no-hooks."
            )
        LOGGER.info(IF_HELM_GIVES_UP.format(state="no pod is removed"))
        self._shrink(change)
        if self._settings.dry_run:
            return "No data has to move. Run the command without --dry-run before you scale down."
        return f"It is safe to remove these pods: {join_names(change.pods)}."

    def run_after(self) -> str:
        """Makes a cluster of the pods that the StatefulSet has now."""
        LOGGER.info(IF_HELM_GIVES_UP.format(state="this Job goes on"))
        self._settle(rebalance=self._settings.rebalance)
        return self._describe(None)

    # --- Kubernetes ---

    def _find_statefulset(self) -> StatefulSet | None:
        try:
            return self._session.discovery.read_statefulset()
        except Missing:
            return None

    def _allow_creation(self, replicas: int) -> str:
        discovery = self._session.discovery
        name = discovery.target.statefulset
        claims = discovery.kube.claims(discovery.target.namespace)
        if error := refuse_orphans(name, replicas, claims):
            raise error
        return f"No drain is needed: StatefulSet {name} does not exist yet."

    def _image_of(self, statefulset: StatefulSet) -> str:
        """Returns "" if the template is so wrong that it has no CouchDB. The upgrade can fix it."""
        try:
            return statefulset.container(self._settings.container).image
        except InvalidConfig:
            return ""

    def _prepare(self, replicas: int) -> Change:
        """Returns the change, if this run may make it."""
        session, discovery = self._session, self._session.discovery
        statefulset = discovery.read_statefulset()
        change = Change.of(statefulset, replicas)
        if change.new == change.old:
            return change
        if discovery.fixed_size() is not None:
            raise InvalidConfig(
                f"Cannot scale: --size or {SIZE_VARIABLE} sets the number of nodes. Remove it, so "
                "that the StatefulSet's replicas count."
            )
        autoscalers = None
        with contextlib.suppress(Forbidden, Missing):  # no command needs this permission
            autoscalers = discovery.kube.autoscalers(discovery.target.namespace)
        manager = find_manager(statefulset.metadata, autoscalers)
        if manager is not None and not self._settings.force_replicas:
            raise refusal_for(manager, change.statefulset)
        if not self._settings.dry_run:
            try_permission(session, statefulset, change)
        session.warn(manifest_warnings(statefulset.metadata, manager, replicas))
        return change

    # --- until the replicas are set ---

    def _grow(self, change: Change) -> None:
        session = self._session
        session.begin(self._settings)
        if self._settings.dry_run:
            inspect(session, Grow(session, change))
            return
        step = SetReplicas.of(change)
        converge(session, Grow(session, change), lambda *_: [set_replicas(session, step)])

    def _shrink(self, change: Change) -> None:
        session, goal = self._session, Drain((), change.new)
        session.begin(self._for_moves)
        journal = Journal(maps_changed_at=session.runtime.clock.now())
        planner = Shrink(session, change, Mover(session, goal, journal))
        if self._settings.dry_run:
            inspect(session, planner)
            return

        def apply(
            steps: Sequence[ScaleStep], observation: Observation, waiter: Waiter
        ) -> Iterable[Outcome]:
            if isinstance(steps[0], SetReplicas):
                return [set_replicas(session, steps[0])]
            moves = [step for step in steps if not isinstance(step, SetReplicas)]
            return apply_moves(
                session, journal, lease, moves, planner.for_moves(observation), waiter
            )

        try:
            with holding_lease(session, goal) as lease:
                converge(session, planner, apply)
        except InvalidConfig:  # the lease knows the goal, and finds too few pods for it
            topology = session.history.topology
            if topology is not None and not has_replicas(topology, change, change.old):
                raise changed_meanwhile(change) from None
            raise

    # --- afterwards ---

    def _settle(self, *, rebalance: bool) -> None:
        """Joins and removes nodes. All pods that stay get data, also after an earlier drain."""
        session = self._session
        join = self._join(before_rebalance=rebalance)
        observation = session.history.observation
        if observation is None or not observation.nodes:
            return
        cordoned = () if self._settings.keep_drains else join.cordoned
        if cordoned:
            self._move(CancelDrain(cordoned, None))
            pods = join_names(cordoned)
            session.warn([f"Cancelled the drain of {pods}. Drain again before you remove pods."])
        is_scale_down = self._removed_ordinals(observation) and not cordoned
        if rebalance and (lacks_copies(observation) or not is_scale_down):
            self._move(Rebalance(self._settings.tolerance))
        if cordoned or rebalance:  # also for the warnings that the first one has left out
            self._join(before_rebalance=False)

    def _removed_ordinals(self, observation: Observation) -> set[int]:
        """Returns the ordinals of the drained members that this run has removed."""
        steps = self._session.history.completed
        names = [step.name for step in steps if isinstance(step, RemoveOldName)]
        return set(former_ordinals(observation, names).values())

    def _join(self, *, before_rebalance: bool) -> Join:
        session = self._session
        session.begin(self._settings)
        planner = Join(session, before_rebalance=before_rebalance)
        if self._settings.dry_run:
            inspect(session, planner)
        else:
            converge(session, planner, partial(apply_steps, session))
        return planner

    def _move(self, goal: Goal) -> None:
        self._session.begin(self._for_moves)
        LOGGER.info(move_data(self._session, goal))

    def _describe(self, change: Change | None) -> str:
        observation = self._session.history.observation
        if observation is None or not observation.nodes:
            return f"StatefulSet {self._session.history.statefulset} is scaled to 0."
        result = f"The cluster is ready with {counted(len(observation.nodes), 'node')}."
        ordinals = self._removed_ordinals(observation)
        ordinals.update(change.ordinals if change and change.new < change.old else ())
        ordinals -= {pod.ordinal for pod in observation.topology.expected}
        if not (claims := self._claims_of(ordinals)):
            return result
        return f"{result} You can delete these unused claims: {join_names(claims)}."

    def _claims_of(self, ordinals: Collection[int]) -> list[str]:
        """Returns the claims of drained pods, unless Kubernetes deletes them. Other claims that no
        pod uses are never named: they could have the only copies of lost data."""
        if not ordinals:
            return []
        statefulset = ask_kubernetes(self._session, self._session.discovery.read_statefulset)
        if statefulset.deletes_claims:
            return []
        return [name for ordinal in ordinals for name in statefulset.claims_of(ordinal)]
