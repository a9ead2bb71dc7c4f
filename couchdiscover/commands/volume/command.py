"""The entry points of the ``volume`` commands. Each returns its last line, or raises an error.

A command that changes something goes through ``_Operator.carry_out``:

1. It plans from a reading of Kubernetes, and ends there if this is a dry run.
2. It has Kubernetes try out each step, so that a missing permission shows before any change.
3. It shows the plan, and asks.
4. It takes the turn from any other command (``apply.py``), and plans again, because pods may have
   come or gone meanwhile.
5. It applies the steps. Volumes are destroyed last, after any refill.
"""

import select
import shlex
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import typer
from msgspec.structs import replace

from couchdiscover.commands.volume import nodes
from couchdiscover.commands.volume.apply import PlanApplier
from couchdiscover.commands.volume.inventory import Inventory
from couchdiscover.commands.volume.plan import Plan, others_relied_on
from couchdiscover.commands.volume.plan.attach import plan_attach
from couchdiscover.commands.volume.plan.prune import (
    plan_prune,
    report_volumes,
    spare_pvcs,
    warn_of_deleted_pvcs,
)
from couchdiscover.commands.volume.plan.replace import plan_replace
from couchdiscover.commands.volume.plan.restore import plan_restore
from couchdiscover.commands.volume.steps import DeletePvc, DestroyVolume
from couchdiscover.engine.loop import converge
from couchdiscover.engine.session import Session
from couchdiscover.engine.waiting import ask_kubernetes
from couchdiscover.errors import CouchdiscoverError, Incomplete, InvalidConfig, Unsafe
from couchdiscover.kube.client import Forbidden
from couchdiscover.kube.storage import Storage
from couchdiscover.output.listing import counted, join_names
from couchdiscover.output.log import LOGGER, stop_holding
from couchdiscover.settings import ClusterState, Settings

ANSWER_SECONDS = 300.0
"""How long we wait for the user's answer. The checks of the nodes must not be older than that."""

PLANS = 3
"""How often a command shows a plan, if each is outdated by the time that it is approved."""


def list_volumes(session: Session) -> str:
    """Runs ``volume list``."""
    operator = _Operator(session, needs_volumes=False)
    inventory, drained = operator.read(), set[str]()
    session.warn(warn_of_deleted_pvcs(inventory))
    try:
        drained = nodes.find_drained(session, spare_pvcs(inventory))
    except CouchdiscoverError as error:
        session.history.observation = None
        session.warn([f"Cannot tell which pods were drained. {error}"])
    rows = session.history.volumes = report_volumes(inventory, drained)
    if not rows:
        inventory.require_statefulset()
    kept = counted(len(inventory.kept), "kept volume")
    return f"StatefulSet {inventory.name} has {counted(len(inventory.own_pvcs), 'PVC')} and {kept}."


def prune(session: Session) -> str:
    """Runs ``volume prune``."""
    settings = session.settings
    operator = _Operator(session, needs_volumes=bool(settings.names) or not settings.delete)
    inventory = operator.read()
    if not settings.names and inventory.require_statefulset().spec.replicas == 0:
        raise Unsafe(
            f"StatefulSet {inventory.name} is stopped, so all of its PVCs could have data. Start "
            "it, and run the command again."
        )
    if unknown := {*settings.names}.difference(inventory.volumes, inventory.pvcs):
        session.warn([f"These volumes do not exist: {join_names(unknown)}."])
    spare = [] if settings.names else spare_pvcs(inventory)
    drained = nodes.find_drained(session, spare)
    if others := [pvc.metadata.name for pvc in spare if pvc.metadata.uid not in drained]:
        session.warn(
            [
                f"These PVCs stay, because no drain of them was recorded: {join_names(others)}. "
                "See docs/how-to/volumes.md#a-pvc-that-prune-leaves."
            ]
        )
    done = operator.carry_out(inventory, partial(plan_prune, drained=drained))
    if not done.steps:
        return "There is nothing to prune."
    pvcs = counted(sum(isinstance(step, DeletePvc) for step in done.steps), "PVC")
    if not settings.delete:
        return operator.last_line(f"Removed {pvcs}.", done)
    if not inventory.sees_volumes:
        return f"Removed {pvcs}. Their volumes' reclaim policy decides whether the data stays."
    volumes = counted(sum(isinstance(step, DestroyVolume) for step in done.steps), "volume")
    return f"Removed {pvcs}, and told Kubernetes to destroy {volumes}. This cannot be undone."


def replace_volumes(session: Session) -> str:
    """Runs ``volume replace``."""
    settings = session.settings
    operator = _Operator(session, needs_volumes=not settings.delete)
    inventory = operator.read()
    running = [pod for pod in settings.names if pod in inventory.expected_pods]
    # Empty pods must not form a cluster of their own, unless no other pod is left.
    state = ClusterState.EXISTING if len(running) < inventory.replicas else ClusterState.AUTO
    refill = partial(operator.wait_for_cluster, running, state)
    done = operator.carry_out(inventory, plan_replace, before_destroying=refill)
    if settings.dry_run:
        return operator.last_line("There is nothing to replace.", done)
    result = f"These pods will start with empty volumes: {join_names(settings.names)}."
    if running:
        result = f"These pods have new volumes, and the cluster is ready: {join_names(running)}."
    return operator.last_line(result, done)


def attach(session: Session) -> str:
    """Runs ``volume attach``."""
    operator = _Operator(session)
    done = operator.carry_out(operator.read(), plan_attach)
    after = operator.read()
    when = "now" if done.steps else "already"
    result = f"These pods have the volumes {when}: {join_names(done.pods)}."
    operator.wait_for_cluster([pod for pod in done.pods if pod in after.expected_pods])
    if after.replicas == 0:
        result += f" {_how_to_start(after, done.replicas or after.replicas_for_all_pvcs)}"
    return operator.last_line(result, done)


def restore(session: Session) -> str:
    """Runs ``volume restore``."""
    operator = _Operator(session)
    inventory = operator.read()
    snapshots = {
        name: ask_kubernetes(session, partial(operator.storage.snapshots.get, name))
        for name in session.settings.names
    }
    if len(snapshots) < inventory.replicas:
        given = f"{counted(len(snapshots), 'snapshot')} for {inventory.replicas} pods"
        session.warn([f"You have named {given}. Go on only if the backup has no more."])
    done = operator.carry_out(inventory, partial(plan_restore, snapshots=snapshots))
    start = _how_to_start(inventory, len(done.pods))
    return operator.last_line(f"The PVCs are made from the snapshots. {start}", done)


def _how_to_start(inventory: Inventory, replicas: int) -> str:
    verb, pods = "Start" if inventory.statefulset else "Create", counted(replicas, "pod")
    return f"{verb} StatefulSet {inventory.name} with {pods}, and run `couchdiscover adopt`."


class _Operator:
    """The parts that the commands share. Its methods raise the errors in ``errors.py``."""

    def __init__(self, session: Session, *, needs_volumes: bool = True) -> None:
        self._session, self._needs_volumes = session, needs_volumes
        self._target = ask_kubernetes(session, lambda: session.discovery.target)
        self.storage = Storage(session.discovery.kube, self._target.namespace)

    def read(self) -> Inventory:
        """Reads Kubernetes."""
        return ask_kubernetes(self._session, self._read_once)

    def _read_once(self) -> Inventory:
        storage, name = self.storage, self._target.statefulset
        # The pods come before the PVCs, so that a new pod is never taken to use an old PVC.
        statefulset = storage.statefulsets.get(name)
        pods, pvcs = storage.pods.all(), storage.pvcs.all()
        try:
            volumes, sees_volumes = storage.volumes.all(), True
            # Some platforms let everybody read the volumes, but not change them.
            if self._session.settings.delete and not self._session.settings.dry_run:
                ours = (pvc.spec.volume_name for pvc in pvcs.values())
                if any_volume := next(filter(volumes.__contains__, ours), None):
                    storage.volumes.patch(any_volume, {}, dry_run=True)
        except Forbidden as error:
            if self._needs_volumes:
                other = "`couchdiscover volume replace --delete`, or `prune` with that option"
                raise Forbidden(
                    f"{error} Without it, no volume can be kept: use {other}."
                ) from None
            volumes, sees_volumes = {}, False
            self._session.warn([f"Cannot see or keep volumes. {error}"])
        now = datetime.fromtimestamp(int(time.time()), UTC)
        return Inventory(
            storage.namespace, name, statefulset, pods, pvcs, volumes, sees_volumes, now
        )

    def carry_out(
        self,
        inventory: Inventory,
        make_plan: Callable[[Inventory, Settings], Plan],
        before_destroying: Callable[[], None] = lambda: None,
    ) -> Plan:
        """Plans, checks, asks and applies."""
        session, wanted = self._session, make_plan(inventory, self._session.settings)
        for _ in range(PLANS):
            nodes.check_plan(session, inventory, wanted)
            applier = PlanApplier(session, self.storage, inventory, self._read_once)
            if not wanted.steps:
                session.warn(wanted.warnings)
                break
            self._get_approval(applier, inventory, wanted)
            applier.take_turn()
            approved, relied_on = wanted, _reliable(inventory, wanted)
            inventory = replace(self.read(), now=inventory.now)
            wanted = make_plan(inventory, session.settings)
            # Fewer steps are normal in a repeated run, as Kubernetes catches up with the first.
            if {*wanted.steps} <= {*approved.steps} and _reliable(inventory, approved) >= relied_on:
                break
            LOGGER.info("Pods or volumes have changed meanwhile, so there is a new plan.")
        else:
            raise Incomplete("Pods or volumes keep changing. Run the command again later.")
        applier.apply(step for step in wanted.steps if not isinstance(step, DestroyVolume))
        before_destroying()
        applier.verify_turn()  # otherwise our result could be outdated
        applier.apply(step for step in wanted.steps if isinstance(step, DestroyVolume))
        return wanted

    def _get_approval(self, applier: PlanApplier, inventory: Inventory, wanted: Plan) -> None:
        """Raises an error unless Kubernetes and the user agree, and always in a dry run."""
        session, context = self._session, self.storage.kube.context
        place = f"namespace {self._target.namespace}"
        place += f" of context {context}" if context else ""
        if session.settings.dry_run or session.settings.yes:
            session.warn(wanted.warnings)
        if session.settings.dry_run:
            session.history.planned = wanted.steps
            raise Incomplete(f"Changes needed in {place}. Run the command without --dry-run.")
        applier.rehearse(wanted.steps)
        absence = "" if inventory.statefulset else ", which does not exist,"
        lines = [f"The plan for StatefulSet {inventory.name}{absence} in {place}:"]
        lines += [f"  {step.describe().planned}" for step in wanted.steps]
        lines += () if session.settings.yes else wanted.warnings
        session.watchdog.display.close()  # a progress bar would overwrite the question
        stop_holding()
        _confirm(lines, is_given=session.settings.yes)

    def wait_for_cluster(
        self, pods: Sequence[str], state: ClusterState = ClusterState.EXISTING
    ) -> None:
        """Does the work of ``run``, until the restarted pods have joined and caught up."""
        if pods and not self._session.settings.dry_run:
            part = self._session.next_part(replace(self._session.settings, cluster_state=state))
            planner = nodes.Refill(part, self.storage, pods)
            converge(part, planner, planner.apply)

    def last_line(self, result: str, done: Plan) -> str:
        """Adds to a result how to undo it."""
        if not done.kept:
            return result
        self._session.history.needs_whole_message = True
        settings, target = self._session.settings, self._target
        words = [*done.kept, "-n", target.namespace, "-s", target.statefulset]
        if settings.kubeconfig and settings.kubeconfig != settings.environment.get("KUBECONFIG"):
            words += ["--kubeconfig", settings.kubeconfig]
        words += ["--context", settings.context] if settings.context else []
        return f"{result} To undo, run `couchdiscover volume attach {shlex.join(words)}`."


def _reliable(inventory: Inventory, wanted: Plan) -> set[str]:
    """Returns the UIDs of the PVCs that the check of a plan can rely on."""
    others = others_relied_on(inventory, wanted.needs_others)
    return {pvc.metadata.uid for pvc in others if not pvc.is_being_deleted}


def _confirm(lines: Sequence[str], *, is_given: bool) -> None:
    """Shows a plan. Raises InvalidConfig or Incomplete unless the user agrees to it."""
    for line in lines:
        # The question must come with its plan, whatever the log level is.
        (LOGGER.info if is_given else partial(typer.echo, err=True))(line)
    if is_given:
        return
    typer.echo("Carry out this plan? [y/N] ", nl=False, err=True)
    answer = ""
    with suppress(OSError, ValueError, TypeError):  # there is no standard input
        if select.select([sys.stdin], [], [], ANSWER_SECONDS)[0]:
            answer = sys.stdin.readline()
    if not (answer and sys.stdin.isatty()):
        typer.echo(err=True)  # no terminal has ended the question's line
    if not answer:
        raise InvalidConfig("Nothing was changed, because nobody has answered. Add --yes.")
    if answer.strip().lower() not in ("y", "yes"):
        raise Incomplete("Nothing was changed, because you have declined the plan.")
