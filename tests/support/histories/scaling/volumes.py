"""The ``volume`` commands as actions of a release with ``storage=1``.

Each command is safe on a cluster where nothing else happens. The faults are in the combinations, so
histories run the commands in any order, kill them, start several at once, let weeks pass, run old
undo commands, and delete PVCs. This one tries to replace a volume in the middle of a scale-up:

    SCALING.play("storage=1: at 40 replace 1; upgrade 4; undo 0; settle 4")
"""

import math
import re
import shlex
from collections.abc import Iterator, Sequence
from unittest.mock import patch

from couchdiscover.commands.volume.command import _confirm
from couchdiscover_sandbox.couchdb.volume import Volume
from tests.support.checks.advice import Documents
from tests.support.checks.promises import Excuse, Promise, Promises
from tests.support.data.ledger import SECURITY, is_replicated
from tests.support.histories.limits import said
from tests.support.histories.player import pod_of
from tests.support.histories.scaling.actions import Actions
from tests.support.histories.scaling.faults import Fault, expect
from tests.support.histories.scaling.ledger import Memory
from tests.support.histories.scaling.release import Release
from tests.support.running.processes import Result
from tests.support.running.scheduler import Load, Scheduler
from tests.support.setups.storage import PV

EXPECTED = re.compile("were restored at|Joining and verifying|Looking for drains")
"""The logs of commands that may end as incomplete: a second restore of the same snapshots, and a
command that goes on to ask the nodes, which an earlier accident can have broken."""

WEEKS = 6 * 7 * 24 * 3600

CLIENTS = {"add", "create", "drop"}
"""The actions of ``Actions`` that stop no pod, and so destroy no volume whose PVC was deleted."""


class VolumeActions(Actions):
    """Adds the actions on volumes, and checks that none of them destroys or hides anything."""

    def __init__(self, cluster: Release, memory: Memory | None = None) -> None:
        assert cluster.storage
        self.storage = cluster.storage
        self._undos = list[list[str]]()
        """The words of each undo command that has been printed."""
        self._last_words: Sequence[str] = ()
        self._snapshots = list[str]()
        self._backed_up: Memory = {}
        self._given_up = set[str]()
        """The volumes that may be destroyed."""
        self._last_used = dict[str, float]()
        """For each volume, the last time at which it had a pod."""
        self._has_announced_loss = False
        self._replicas = cluster.replicas
        super().__init__(cluster, memory)

    def play(self, action: str) -> None:
        """Skips the actions of ``Actions`` while the cluster is stopped, or in danger."""
        verb = action.partition(" ")[0]
        is_unsafe = self._awaits_adoption or (self.storage.doomed and verb not in CLIENTS)
        if is_unsafe and verb != "at" and verb not in vars(VolumeActions):
            self.commands.accident = None
            return
        used = (self.storage.claimed.get(pod, "") for pod in self.ledger.pods)
        self._last_used |= dict.fromkeys(used, self.cluster.network.now())
        super().play(action)
        self._judge_volumes()

    def _judge_volumes(self) -> None:
        storage = self.storage
        expect({*storage.destroyed} <= self._given_up, Fault.DESTROYED, storage.destroyed)
        # A stopped command can leave a volume without a PVC, but reserved for the next one.
        volumes = self.cluster.api.find(PV)
        reserved = [
            pv["metadata"]["name"] for pv in volumes if not pv["spec"]["claimRef"].get("uid")
        ]
        missing = {
            (database, name)
            for database, written in self.ledger.databases.items()
            for name in filter(is_replicated, written.names)
            if written.contents[name].exists
        }
        for name in storage.disks.keys() & {*storage.claimed.values(), *reserved}:
            missing -= _documents_on(storage.disks[name])
        expect(not missing, Fault.DISAPPEARED, sorted(missing)[:5])

    # --- clients, kubectl and the other commands ---

    def only(self, number: str) -> None:
        """Creates a database whose only copy is on this pod. CouchDB chooses the pod at random."""
        pod, clients = pod_of(number), self.ledger
        is_possible = self._is_serving() and pod in {*clients.pods} - self.cluster.cordoned_pods
        for _ in range(60 if is_possible else 0):
            clients.create(name := f"only-{clients.new_name()}", "q=1&n=1")
            shards = self.cluster.node(pod).map_of(name)
            if not shards or [self.cluster.name_of(pod)] in map(list, shards.by_range.values()):
                return
            clients.drop(name)

    def backup(self) -> None:
        """Takes a snapshot of each pod."""
        if self._is_serving():
            name, pods = f"backup-{self.ledger.new_name()}", self.cluster.pods
            self._snapshots = [self.storage.snapshot(f"{name}-{pod}", pod) for pod in pods]
            self._backed_up = self.ledger.remember()

    def _is_serving(self) -> bool:
        """Lets a minute pass. Returns whether all pods serve clients."""
        self.cluster.network.skip(60)
        return not self._awaits_adoption and self.ledger.pods == self.cluster.pods

    def unclaim(self, number: str) -> None:
        """Deletes the PVC of a running pod by mistake, or those of ``all``."""
        for pod in self.cluster.pods if number == "all" else [pod_of(number)]:
            if self.storage.is_serving(pod):
                self.storage.delete_pvc(f"data-{pod}")

    def tidy(self) -> None:
        """Deletes the PVCs of removed pods, unless the cluster is stopped."""
        for pod in () if self._awaits_adoption else self.cluster.departed_pods:
            self._given_up.add(self.storage.volume_of(pod))
            self.storage.delete_pvc(f"data-{pod}")
        self.storage.settle()

    def enlarge(self) -> None:
        """Lets new PVCs ask for more than any volume has."""
        self.storage.ask_for(int(self.cluster.network.now()) + 100)

    def weeks(self) -> None:
        """Lets weeks pass, in which the pods finish their refills."""
        if self.cluster.replicas:
            self._job("run")
        self.cluster.network.skip(WEEKS)

    def start(self) -> None:
        """Starts a stopped cluster, and lets the clients resume if it is healthy then."""
        if not self._awaits_adoption:
            return
        if not self.cluster.replicas:
            self._set_values(str(self._replicas))
        self.cluster.schedule_all()
        self.cluster.control(patiently=True)
        self._job("adopt")
        self.cluster.control(patiently=True)
        self._job("run")
        self.cluster.network.skip(60)
        if self._job("check", "--all-copies"):
            if self._has_announced_loss:
                self.ledger.take_stock()
            self._awaits_adoption = self.commands.is_quiet = self._has_announced_loss = False

    # --- `volume` ---

    def replace(self, number: str, *options: str) -> None:
        """Replaces a pod's volume. The options are written without their dashes."""
        self._command("replace", pod_of(number), *(f"--{option}" for option in options))

    def together(self, *numbers: str) -> None:
        """Replaces the volumes of these pods with one command each, all at the same time."""
        self._race([("replace", pod_of(number)) for number in numbers])

    def race(self, number: str, undo: str) -> None:
        """Runs ``replace`` and a printed undo command at the same time."""
        if self._undos:
            self._race([("replace", pod_of(number)), self._undos[int(undo) % len(self._undos)]])

    def rewind(self) -> None:
        """Restores the last ``backup`` with ``volume restore``."""
        if self._snapshots:
            self._command("restore", *self._snapshots)

    def undo(self, number: str, *options: str) -> None:
        """Runs one of the undo commands that have been printed, counted from the first."""
        if self._undos:
            words = self._undos[int(number) % len(self._undos)]
            self._command(*words, *(f"--{option}" for option in options))

    def attach(self, number: str) -> None:
        """Attaches any one volume."""
        self._command("attach", self._any_volume(number))

    def rescue(self) -> None:
        """Attaches the volumes whose PVCs are being deleted."""
        if self.storage.doomed:
            self._command("attach", *self.storage.doomed)

    def prune(self, *options: str) -> None:
        """Removes the PVCs of drained pods."""
        self._command("prune", *(f"--{option}" for option in options))

    def _prune(self) -> None:
        self.prune("delete")
        if "#a-pvc-that-prune-leaves" in said(self.last):
            self.tidy()

    def destroy(self, number: str) -> None:
        """Names any one volume to ``prune --delete``."""
        self._command("prune", "--delete", self._any_volume(number))

    def again(self) -> None:
        """Repeats the last ``volume`` command."""
        if self._last_words:
            self._command(*self._last_words)

    def _any_volume(self, number: str) -> str:
        names = sorted(self.storage.names(PV)) or ["none"]
        return names[int(number) % len(names)]

    def _command(self, *words: str) -> None:
        """Runs one command, and checks that it has done what it says."""
        storage, pod = self.storage, words[1] if words[0] == "replace" else ""
        used = storage.volume_of(pod) if storage.is_serving(pod) else None
        promises, claimed = Promises(self.cluster, ["volume", *words], None), storage.claimed
        outdated = self._begin([words])
        self.commands.is_quiet |= "--accept-data-loss" in words
        self.last = result = self.commands.job("volume", *words, "--yes", "--log-level=info")
        promises.check(result, [Excuse(Promise.SETTINGS & ~Promise.SECURITY, outdated)])
        self._end([words], [result], claimed)
        log, is_killed = result.err[-1500:], result.code > 128
        is_decided = result.code in (0, 2, 6) or is_killed or EXPECTED.search(result.err)
        expect(is_decided, Fault.UNDECIDED, log)
        if result.code == 0 and used:
            expect(storage.volume_of(pod) != used, Fault.NOT_REPLACED, log)
        if result.code == 0 and words[0] == "attach":
            expect(_volumes_in(words) <= {*storage.claimed.values()}, Fault.NOT_ATTACHED, log)
        if result.code == 0 and words[0] == "restore":
            self.ledger.go_back(self._backed_up)
            self._has_announced_loss = False
            self._restored_pods = {pod_of(str(number)) for number in range(len(self._snapshots))}

    def _race(self, commands: Sequence[Sequence[str]]) -> None:
        """Runs commands at the same time, while the clients and the kubelet do nothing."""
        network, accident = self.cluster.network, self.commands.accident
        scheduler, approval = Scheduler(self.cluster, Load.BUSY), network.now() + 10
        writes = accident[0] // 2 if accident else math.inf

        def confirm_together(lines: Sequence[str], *, is_given: bool) -> None:
            """Otherwise the commands would rarely reach their first changes at the same time."""
            _confirm(lines, is_given=is_given)
            scheduler.sleep(approval - network.now())

        self._begin(commands)
        claimed, self.commands.is_quiet = self.storage.claimed, True
        confirming = patch("couchdiscover.commands.volume.command._confirm", confirm_together)
        with scheduler, confirming, patch("time.time", network.wall):
            processes = [
                scheduler.start("volume", *words, "--yes", "--timeout=1m", writes=writes)
                for words in commands
            ]
            results = [*map(scheduler.wait, processes)]
        for words, result in zip(commands, results, strict=True):
            print(f"  {' '.join(words)}: {result.code} {result.err.splitlines()[-1:]}")  # noqa: T201
        self._end(commands, results, claimed)

    def _begin(self, commands: Sequence[Sequence[str]]) -> set[str]:
        """Notes what the commands could change. Returns the databases of ``_excuse_absence``."""
        self._last_words, self._replicas = commands[0], self.cluster.replicas or self._replicas
        attached = _volumes_in([words for words in commands if words[0] == "attach"])
        kept = attached.difference(self.storage.claimed.values()) & self.storage.disks.keys()
        return {database for volume in kept for database in self._excuse_absence(volume)}

    def _excuse_absence(self, volume: str) -> Iterator[str]:
        """Gives up what CouchDB does not repair on a returning volume, and yields its databases.

        To the other nodes, its pod was down for long: ``Limit.SETTINGS_NOT_REPAIRED``,
        ``Limit.WORN_WHILE_AWAY`` and ``Limit.PURGE_UNDONE``. It also lacks the copies that have
        moved to the pod meanwhile (``Limit.RECREATED_FILE``).
        """
        disks, left_at = self.storage.disks, self._last_used.get(volume, 0)
        pvc = self.cluster.api.get(PV, "", volume)["spec"]["claimRef"]["name"]
        node = self.cluster.name_of(pvc.removeprefix("data-"))
        lacking = {
            shards.name
            for present in disks.keys() & self.storage.claimed.values()
            for shards in disks[present].maps()
            for range_, owners in shards.by_range.items()
            if node in owners and shards.path(range_) not in disks[volume].shards
        }
        for database, written in self.ledger.databases.items():
            for name, one in written.contents.items():
                is_missed = bool(one.writes) and one.writes[-1].sent > left_at
                if is_replicated(name):
                    one.is_abandoned |= is_missed and (one.is_worn or one.was_purged)
                elif name != SECURITY and (is_missed or database in lacking):
                    one.is_abandoned = True
                    yield database

    def _end(
        self, commands: Sequence[Sequence[str]], results: Sequence[Result], claimed: dict[str, str]
    ) -> None:
        """Lets the controllers finish, gives up what the approved plans have named, and checks."""
        self.storage.settle()
        for words, result in zip(commands, results, strict=True):
            if "--delete" in words:
                self._given_up.update(
                    re.findall(r"Kubernetes to destroy volume (pv-\d+)", result.err)
                )
            is_announced = "--accept-data-loss" in words or "will disappear" in result.err
            if is_announced and "The plan for StatefulSet" in result.err:
                self.ledger.go_back({})
                self._has_announced_loss = True
            for undo in re.findall(r"To undo, run `couchdiscover volume (.*?)`", result.out):
                self._undos.append(shlex.split(undo))
            for replicas in re.findall(r"Start StatefulSet couchdb with (\d+)", result.out):
                self._replicas = int(replicas)
        for pod, _ in claimed.items() - self.storage.claimed.items():
            self._has_lost = True
            self.ledger.give_up_late_writes(pod)
        if self._has_announced_loss or not self.cluster.replicas:
            self._without_share.clear()
            self.pause()
        self.commands.is_quiet = self._awaits_adoption
        self._judge_volumes()


def _volumes_in(words: object) -> set[str]:
    return {*re.findall(r"pv-\d+", str(words))}


def _documents_on(volume: Volume) -> Documents:
    """Returns the documents in the files of a volume whose databases exist."""
    return {
        (shard_map.name, name)
        for shard_map in volume.maps()
        for path in map(shard_map.path, shard_map.by_range)
        if path in volume.shards
        for name in volume.shards[path].live
    }
