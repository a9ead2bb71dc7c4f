"""Asks the CouchDB nodes what Kubernetes cannot know: whether the data of a volume is elsewhere."""

import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple, Never

from msgspec.structs import replace

from couchdiscover.cluster.copy_states import CopyState
from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.check.command import HealthPlanner
from couchdiscover.commands.run.command import RunPlanner
from couchdiscover.commands.run.steps import RunStep
from couchdiscover.commands.volume.inventory import TURN, Inventory
from couchdiscover.commands.volume.plan import Plan, others_relied_on
from couchdiscover.couch.reader import NodeReader
from couchdiscover.diagnose.problems import RECORDS_NEWER
from couchdiscover.diagnose.redundancy import (
    NEVER_YES,
    is_settled,
    judge_loss_of,
    pods_worth_waiting_for,
)
from couchdiscover.engine.loop import inspect
from couchdiscover.engine.planner import Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.verdicts import Done, Verdict, Wait
from couchdiscover.errors import CouchdiscoverError, InvalidConfig, NotReadyYet, Unsafe
from couchdiscover.kube.client import Forbidden
from couchdiscover.kube.objects import Pvc
from couchdiscover.kube.storage import Storage
from couchdiscover.output.listing import join_names
from couchdiscover.output.log import LOGGER
from couchdiscover.output.progress import Progress, Work

REPLACE_PAGE = "how-to/volumes.md#the-check-never-says-yes"

REFILL_PAUSE = 2.0
"""Seconds between two looks at a pod that is being refilled, which can take hours."""

_LOG_PREFIX = re.compile(r"^\S+ +[A-Z]+ +")
"""The time and the level with which a line of our own log begins."""


def check_plan(session: Session, inventory: Inventory, plan: Plan) -> None:
    """Raises Unsafe if a plan could take documents away, unless the user accepts that.

    Raises InvalidConfig for a newer record on the StatefulSet, or on a node that the plan needs.
    """
    for annotation in inventory.notes.keys() - {TURN}:
        inventory.task(annotation)
    if plan.needs_refilled:
        observation, _ = _observe(session, all_copies=False)
        unfinished = [pod for pod in plan.needs_refilled if not _is_refilled(observation, pod)]
        if unfinished:
            raise Unsafe(
                f"{unfinished[0]} is not known to be refilled, so it could still need its previous "
                "volume. Run the command again when `couchdiscover check` passes."
            )
    if plan.needs_others and (doubt := _doubt_about_loss(session, inventory, plan.needs_others)):
        if not session.settings.accept_data_loss:
            session.history.needs_whole_message = True
            raise Unsafe(f"{doubt.cause} Nothing was changed. {doubt.advice}", page=REPLACE_PAGE)
        session.warn([doubt.cause])


def _observe(session: Session, *, all_copies: bool) -> tuple[Observation | None, str]:
    """Runs ``check``, and returns its last observation, and why it has failed, if it has."""
    part, failure = session.next_part(replace(session.settings, all_copies=all_copies)), ""
    history = session.history
    try:
        inspect(part, HealthPlanner(part))
    except CouchdiscoverError as error:  # as expected if a pod is dead
        failure = str(error)
    observation, history.observation, history.success = history.observation, None, None
    history.problems = ()
    if observation is not None:
        _refuse_newer_records(observation)
    return observation, failure


def _refuse_newer_records(observation: Observation) -> None:
    if subjects := RECORDS_NEWER.find(observation):
        raise InvalidConfig(RECORDS_NEWER.describe(observation, subjects), RECORDS_NEWER.key)


def _is_refilled(observation: Observation | None, pod: str) -> bool:
    if observation is None or (node := observation.node(pod)) is None:
        return False
    lacking = observation.copies.files_on(node.name, CopyState.INCOMPLETE, CopyState.LOST)
    return is_settled(node) and not lacking


class _Doubt(NamedTuple):
    """Why the other nodes could lack data of some pods, and what to do about it."""

    cause: str
    advice: str = "To go on anyway, add --accept-data-loss."


def _doubt_about_loss(session: Session, inventory: Inventory, pods: Sequence[str]) -> _Doubt | None:
    """Returns None if the other nodes have all ranges of these pods.

    We advise accepting a loss only if neither waiting nor a rescue could avoid it.
    """
    for pvc in others_relied_on(inventory, pods):
        if pvc.is_being_deleted:
            cause = f"PVC {pvc.metadata.name} is being deleted, so its data could be gone soon."
            return _Doubt(cause, "Follow docs/how-to/volumes.md#rescue-deleted-pvcs first.")
    observation, failure = _observe(session, all_copies=True)
    if observation is None:
        cause = f"Cannot tell whether the other nodes have all ranges. {failure}"
        return _Doubt(cause, "Correct that, and run the command again.")
    if absent := [pod for pod in pods if pod not in observation.topology.pod_names]:
        cause = (
            f"Cannot tell whether the other nodes have all data of {absent[0]}: it is not running."
        )
        return _Doubt(cause)
    reports = judge_loss_of(observation, pods)
    if doubts := [report for report in reports if report.ranges_elsewhere != "yes"]:
        cause = min(doubts, key=lambda report: report.ranges_elsewhere != "no").message
        if awaited := pods_worth_waiting_for(observation, pods):
            advice = f"Run the command again once these pods have caught up: {join_names(awaited)}."
            return _Doubt(cause.removesuffix(f" {NEVER_YES}"), advice)
        if observation.topology.rollout:
            return _Doubt(cause, "Run the command again after the rollout.")
        return _Doubt(cause)
    for report in reports:
        LOGGER.info(report.message)
    return None


def find_drained(session: Session, pvcs: Sequence[Pvc]) -> set[str]:
    """Returns the UIDs of those PVCs whose drain the nodes have recorded.

    Raises Incomplete if a node does not respond, and the other errors of ``inspect``.
    """
    if not pvcs:
        return set()
    part = session.next_part(session.settings)
    search = _DrainSearch(part, pvcs)
    inspect(part, search)
    session.history.observation = session.history.success = None  # we have verified no node
    return search.drained


class _DrainSearch(Planner[Never]):
    """Reads the evidence that ``move/apply/evidence.py`` has written."""

    def __init__(self, session: Session, pvcs: Sequence[Pvc]) -> None:
        super().__init__(session)
        self._uids = {pvc.metadata.name: pvc.metadata.uid for pvc in pvcs}
        self.drained = set[str]()

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Looking for drains in {statefulset}."

    def plan(self, observation: Observation) -> Verdict[Never]:
        _refuse_newer_records(observation)
        if observation.unavailable:
            return Wait({pod: node.message for pod, node in observation.unavailable.items()})
        readers = [self.session.readers(observation).of_pod(n.pod) for n in observation.nodes]
        self.drained = {
            evidence.uid
            for reader in readers
            for name, evidence in reader.drain_record().pvcs.items()
            if self._uids.get(name) == evidence.uid
            and evidence.node not in observation.mapped
            and all(
                _is_unchanged(each, evidence.node, evidence.member_revision) for each in readers
            )
        }
        return Done(message="")


def _is_unchanged(reader: NodeReader, member: str, recorded: str) -> bool:
    """Whether a member's document has at most been deleted since it had the recorded revision."""
    present = reader.member_revision(member)
    if present in (recorded, ""):  # a node that has joined later may never have heard of it
        return True
    is_next = present.partition("-")[0] == str(int(recorded.partition("-")[0] or 0) + 1)
    return is_next and reader.is_deleted("_nodes", member)


class Refill(RunPlanner):
    """Plans like ``run``, and shows what ``couchdiscover run`` in the restarted pods is doing.

    We may be unable to reach a pod whose initContainers are running, and so to measure the refill
    ourselves. But the run in the pod does, and gives up if it gets no further. Therefore we
    wait for as long as that run lasts. If Kubernetes has to start it again, our timeout applies.
    """

    def __init__(self, session: Session, storage: Storage, pods: Collection[str]) -> None:
        super().__init__(session)
        self._storage, self._pods = storage, pods
        self._first_attempts = dict[str, int]()
        """For each pod, how often its initContainer had been restarted when we first saw it."""

    def announce(self, nodes: str, statefulset: str) -> str:
        return f"Joining and verifying {nodes} of {statefulset}."

    def plan(self, observation: Observation) -> Verdict[RunStep]:
        verdict = super().plan(observation)
        if not isinstance(verdict, Wait):
            return verdict
        waits = (self._wait_for_init(pod) for pod in self._pods if pod in observation.unavailable)
        return next(filter(None, waits), verdict)

    def _wait_for_init(self, name: str) -> Wait | None:
        pod = self._storage.pods.get(name)
        if pod is None or (init := pod.running_init) is None:
            return None
        line = "It is starting."
        with suppress(Forbidden, InvalidConfig, NotReadyYet):  # the log only informs the user
            line = _LOG_PREFIX.sub("", self._storage.last_line(name, init.name)) or line
        is_first = self._first_attempts.setdefault(name, init.restart_count) == init.restart_count
        progress = Progress.reached(Work.STARTING, self.session.elapsed) if is_first else None
        self.session.failures.take()  # it is no news that the pod does not respond
        return Wait(reason=f"{name} says: {line}", progress=progress, pause=REFILL_PAUSE)
