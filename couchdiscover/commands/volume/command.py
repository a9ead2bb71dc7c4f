"""The entry points of the ``volume`` commands. Each returns its last line, or raises an error.

A command that changes something goes through ``_Operator.carry_out``:

1. It plans from a reading of Kubernetes, and ends there if this is a dry run.
2. It has Kubernetes try out each step, so that a missing permission shows before any change.
3. It shows the plan, asks, and plans again, because pods may have come or gone meanwhile.
4. It applies the steps.
"""

import select
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import typer
from msgspec.structs import replace

from couchdiscover.commands.volume import nodes, plan
from couchdiscover.commands.volume.apply import apply_plan, rehearse
from couchdiscover.commands.volume.inventory import Inventory, stamp
from couchdiscover.commands.volume.plan import Plan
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
    try:
        drained = nodes.find_drained(session, plan.spare_pvcs(inventory))
    except CouchdiscoverError as error:
        session.history.observation = None
        session.warn([f"Cannot tell which pods were drained. {error}"])
    rows = session.history.volumes = plan.report_volumes(inventory, drained)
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
    spare = [] if settings.names else plan.spare_pvcs(inventory)
    drained = nodes.find_drained(session, spare)
    if others := [pvc.metadata.name for pvc in spare if pvc.metadata.uid not in drained]:
        session.warn(
            [
                f"These PVCs stay, because no drain of them was recorded: {join_names(others)}. "
                "See docs/how-to/volumes.md#a-pvc-that-prune-leaves."
            ]
        )
    done = operator.carry_out(inventory, partial(plan.plan_prune, drained=drained))
    if not done.steps:
        return "There is nothing to prune."
    pvcs = counted(sum(isinstance(step, DeletePvc) for step in done.steps), "PVC")
    if not settings.delete:
        return operator.last_line(f"Removed {pvcs}.", done)
    if not inventory.volumes:
        return f"Removed {pvcs}. Their volumes' reclaim policy decides whether the data stays."
    volumes = counted(sum(isinstance(step, DestroyVolume) for step in done.steps), "volume")
    return f"Removed {pvcs}, and told Kubernetes to destroy {volumes}. This cannot be undone."


def replace_volumes(session: Session) -> str:
    """Runs ``volume replace``."""
    operator, settings = _Operator(session), session.settings
    inventory = operator.read()
    done = operator.carry_out(inventory, plan.plan_replace, partial(_check_loss, session))
    for pod, (annotation, task) in zip(settings.names, done.tasks.items(), strict=True):
        if task.began < inventory.now or task.ended:
            since, advice = stamp(task.began), plan.forget(inventory, annotation)
            text = f"This only finishes the replacement of {pod} that began at {since}."
            session.warn([f"{text} To replace its new volume, too, first {advice}."])
    running = [pod for pod in settings.names if pod in inventory.expected_pods]
    result = f"These pods will start with empty volumes: {join_names(settings.names)}."
    if running and not settings.dry_run:
        # Empty pods must not form a cluster of their own, unless no other pod is left.
        state = ClusterState.EXISTING if len(running) < inventory.replicas else ClusterState.AUTO
        operator.wait_for_cluster(running, state)
        result = f"These pods have new volumes, and the cluster is ready: {join_names(running)}."
    operator.end_tasks(done)
    return operator.last_line("There is nothing to replace." if settings.dry_run else result, done)


def _check_loss(session: Session, wanted: Plan) -> None:
    """Raises Unsafe unless the other nodes have all ranges of the pods, or the user insists."""
    if wanted.pods and (doubt := nodes.doubt_about_loss(session, wanted.pods)):
        if not session.settings.accept_data_loss:
            session.history.needs_whole_message = True
            raise Unsafe(f"{doubt} Nothing was changed. To go on anyway, add --accept-data-loss.")
        session.warn([doubt])


def attach(session: Session) -> str:
    """Runs ``volume attach``."""
    operator = _Operator(session)
    done = operator.carry_out(operator.read(), plan.plan_attach)
    after = operator.read()
    when = "now" if done.steps else "already"
    result = f"These pods have the volumes {when}: {join_names(done.pods)}."
    running = [pod for pod in done.pods if pod in after.expected_pods]
    if running and not session.settings.dry_run:
        operator.wait_for_cluster(running, ClusterState.EXISTING)
    elif after.replicas == 0:
        result += f" {_how_to_start(after, 'its pods')}"
    operator.end_tasks(done)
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
    done = operator.carry_out(inventory, partial(plan.plan_restore, snapshots=snapshots))
    operator.end_tasks(done)
    start = _how_to_start(inventory, counted(len(done.pods), "pod"))
    return operator.last_line(f"The PVCs are made from the snapshots. {start}", done)


def _how_to_start(inventory: Inventory, pods: str) -> str:
    verb = "Start" if inventory.statefulset else "Create"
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
        statefulset, pods, pvcs = (
            storage.statefulsets.get(name),
            storage.pods.all(),
            storage.pvcs.all(),
        )
        try:
            volumes = storage.volumes.all()
        except Forbidden as error:
            if self._needs_volumes:
                raise Forbidden(f"{error} Without it, the volumes cannot be kept.") from None
            volumes = {}
            self._session.warn([f"Cannot see kept volumes. {error}"])
        now = datetime.now(UTC).replace(microsecond=0)
        return Inventory(storage.namespace, name, statefulset, pods, pvcs, volumes, now)

    def carry_out(
        self,
        inventory: Inventory,
        make_plan: Callable[[Inventory, Settings], Plan],
        check: Callable[[Plan], None] = lambda _: None,
    ) -> Plan:
        """Plans, asks and applies. ``check`` can refuse a plan before it is shown."""
        settings, wanted = self._session.settings, make_plan(inventory, self._session.settings)
        for _ in range(PLANS):
            check(wanted)
            if not wanted.steps:
                return wanted
            self._get_approval(inventory, wanted)
            latest = make_plan(replace(self.read(), now=inventory.now), settings)
            # Fewer steps are normal in a repeated run, as Kubernetes catches up with the first.
            if {*latest.steps} <= {*wanted.steps} and latest.relies_on >= wanted.relies_on:
                apply_plan(self._session, self.storage, latest.steps)
                return latest
            LOGGER.info("Pods or volumes have changed meanwhile, so there is a new plan.")
            wanted = latest
        raise Incomplete("Pods or volumes keep changing. Run the command again later.")

    def _get_approval(self, inventory: Inventory, wanted: Plan) -> None:
        """Raises an error unless Kubernetes and the user agree, and always in a dry run."""
        session, context = self._session, self.storage.kube.context
        place = f"namespace {self._target.namespace}"
        place += f" of context {context}" if context else ""
        if session.settings.dry_run:
            session.history.planned = wanted.steps
            raise Incomplete(f"Changes needed in {place}. Run the command without --dry-run.")
        rehearse(session, self.storage, wanted.steps)
        absence = "" if inventory.statefulset else ", which does not exist,"
        lines = [f"The plan for StatefulSet {inventory.name}{absence} in {place}:"]
        lines += [f"  {step.describe().planned}" for step in wanted.steps]
        session.watchdog.display.close()  # a progress bar would overwrite the question
        stop_holding()
        _confirm(lines, is_given=session.settings.yes)

    def wait_for_cluster(self, pods: Sequence[str], state: ClusterState) -> None:
        """Does the work of ``run``, until the restarted pods have joined and caught up."""
        part = self._session.next_part(replace(self._session.settings, cluster_state=state))
        planner = nodes.Refill(part, self.storage, pods)
        converge(part, planner, planner.apply)

    def end_tasks(self, done: Plan) -> None:
        """Notes the end of a plan's tasks, so that a much later command counts as a new one."""
        unfinished = {key: task for key, task in done.tasks.items() if task.ended is None}
        if unfinished and not self._session.settings.dry_run:
            after = self.read()
            ended = {key: replace(task, ended=after.now) for key, task in unfinished.items()}
            apply_plan(self._session, self.storage, plan.write_tasks(after, ended))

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
