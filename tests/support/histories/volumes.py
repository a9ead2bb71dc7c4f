"""Random histories of the ``volume`` commands, on simulated nodes and simulated storage.

Each command is safe on a cluster where nothing else happens. The faults are in the combinations, so
these histories run the commands in any order, kill them, start several at once, let weeks pass,
run old undo commands, and delete PVCs. The format is that of ``player.py``:

    VOLUMES.play("pace=2: backup; replace 1; restore; start; undo 0")

A failing history is shrunk by leaving actions out, which can make a later action impossible. Such
an action does nothing instead of failing.
"""

import math
import random
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from unittest.mock import patch

from couchdiscover.commands.volume.command import _confirm
from couchdiscover_sandbox.couchdb.volume import Volume
from tests.support.histories.player import Player, choose_one, pod_of
from tests.support.running.processes import PASSWORD, Result
from tests.support.running.runs import run
from tests.support.running.scheduler import KILLED, Load, Scheduler
from tests.support.setups.nodes import ask, create_database_on, put
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.storage import PV, PVC, Storage
from tests.support.setups.volumes import ids_in, with_storage

PACES = [(1,), (100,), (0, 0, 1, 3, 100)]
"""By the setting ``pace``: how many actions the controllers can take before a request."""

EXPECTED = re.compile("were restored at|Joining and verifying|Looking for drains")
"""The logs of commands that may end as incomplete: a second restore of the same snapshots, and a
command that goes on to ask the nodes, which an earlier accident can have broken."""

COMMAND = "couchdiscover.commands.volume.command"

WEEKS = 6 * 7 * 24 * 3600

Documents = set[tuple[str, str]]
"""Pairs of a database and an ID."""


class Fault(StrEnum):
    """A failed check. tests/slow/test_volume_histories.py provokes each of them on purpose."""

    DESTROYED = "a volume is destroyed without --delete"
    DISAPPEARED = "a document disappears although no plan said so"
    NOT_REPLACED = "a pod is said to have a new volume, but has its old one"
    NOT_ATTACHED = "a pod is said to have a volume, but has another one"
    STUCK = "a command that nothing disturbs neither succeeds nor refuses"


def expect(holds: object, fault: Fault, details: object) -> None:
    assert holds, f"{fault}\n{details}"


class Referee:
    """Knows which documents must exist, and which volumes may be destroyed."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self.documents = self.stored()
        """The documents that the volumes of the pods must have."""
        self._given_up = set[str]()

    def stored(self) -> Documents:
        """Returns the documents on the volumes that have PVCs."""
        pvcs = self._storage.sandbox.api.find(PVC)
        volumes = (self._storage.content(pvc["spec"].get("volumeName", "")) for pvc in pvcs)
        return {document for volume in volumes if volume for document in documents_on(volume)}

    def note(self, words: Sequence[str], result: Result) -> None:
        """Gives up what a command was told to give up, and what its approved plan has named."""
        if "--delete" in words:
            self._given_up.update(
                re.findall(r"Tell Kubernetes to destroy volume (pv-\d+)", result.err)
            )
        is_announced = "--accept-data-loss" in words or "will disappear" in result.err
        if is_announced and "The plan for StatefulSet" in result.err:
            self.documents = set()

    def judge(self) -> None:
        """Raises AssertionError if a volume or a document is gone."""
        storage = self._storage
        expect({*storage.destroyed} <= self._given_up, Fault.DESTROYED, storage.destroyed)
        # A stopped command can leave a volume without a PVC, but reserved for the next one.
        claims = {
            pv["metadata"]["name"]: pv["spec"]["claimRef"] for pv in storage.sandbox.api.find(PV)
        }
        reserved = (storage.content(name) for name, claim in claims.items() if not claim.get("uid"))
        waiting = {document for volume in reserved if volume for document in documents_on(volume)}
        missing = self.documents - self.stored() - waiting
        expect(not missing, Fault.DISAPPEARED, sorted(missing)[:5])

    def judge_as_client(self) -> None:
        """Reads a healthy cluster, all of whose documents must then stay."""
        databases = ask(self._storage.sandbox, pod_of("0"), "/_all_dbs")
        read = {(name, id_) for name in databases for id_ in ids_in(self._storage, name)}
        expect(self.documents <= read, Fault.DISAPPEARED, sorted(self.documents - read)[:5])
        self.documents = read


def documents_on(volume: Volume) -> Documents:
    """Returns the documents in the files of a volume whose databases exist."""
    return {
        (shard_map.name, name)
        for shard_map in volume.maps()
        for path in map(shard_map.path, shard_map.by_range)
        if path in volume.shards
        for name in volume.shards[path].live
    }


class Actions:
    """What operators and clients do. A pod is given by its ordinal."""

    def __init__(self, storage: Storage) -> None:
        self.storage, self.sandbox, self.referee = storage, storage.sandbox, Referee(storage)
        self.undos = list[list[str]]()
        """The words of each undo command that has been printed."""
        self.last_words: Sequence[str] = ()
        self._snapshots, self._backed_up = list[str](), Documents()
        self._replicas, self._writes_left = self.sandbox.replicas, math.inf
        self._numbers = iter(range(10**6))

    def play(self, action: str) -> None:
        print(action)  # noqa: T201 - pytest shows it after a failure
        name, *arguments = action.split()
        getattr(self, name)(*arguments)
        self.storage.settle()
        self.sandbox.network.skip(60)
        self.referee.judge()

    # --- clients ---

    def write(self) -> None:
        """Writes a document to ``orders``, which it creates if necessary."""
        if self._is_healthy():
            if "orders" not in ask(self.sandbox, pod_of("0"), "/_all_dbs"):
                self._put("/orders")
            self._write("orders")

    def only(self, number: str) -> None:
        """Creates a database whose only copy is on this pod."""
        names = self._is_healthy() and ask(self.sandbox, pod_of("0"), "/_all_dbs")
        if names and pod_of(number) in self.sandbox.pods and "orders-" not in str(names):
            self._write(create_database_on(self.sandbox, {self.sandbox.node(pod_of(number)).name}))

    def drop(self) -> None:
        """Deletes ``orders``."""
        if self._is_healthy() and "orders" in ask(self.sandbox, pod_of("0"), "/_all_dbs"):
            ask(self.sandbox, pod_of("0"), "/orders", "DELETE")
            self.referee.documents -= {
                each for each in self.referee.documents if each[0] == "orders"
            }

    def _write(self, database: str) -> None:
        name = f"new-{next(self._numbers)}"
        self._put(f"/{database}/{name}")
        self.referee.documents.add((database, name))

    def _put(self, path: str) -> None:
        put(self.sandbox, pod_of("0"), path, {})

    def _is_healthy(self) -> bool:
        return bool(self.sandbox.replicas) and run(self.sandbox, "check", "--all-copies").code == 0

    # --- the operator uses kubectl, and the other commands ---

    def backup(self) -> None:
        """Takes a snapshot of each pod."""
        if self._is_healthy():
            name = f"backup-{next(self._numbers)}"
            self._snapshots = [self.storage.snapshot(f"{name}-{p}", p) for p in self.sandbox.pods]
            self._backed_up = {*self.referee.documents}

    def unclaim(self, number: str) -> None:
        """Deletes the PVC of a running pod by mistake, or those of ``all``."""
        for pod in self.sandbox.pods if number == "all" else [pod_of(number)]:
            if self.storage.is_serving(pod):
                self.storage.delete_pvc(f"data-{pod}")

    def enlarge(self) -> None:
        """Lets new PVCs ask for more than any volume has."""
        self.storage.ask_for(100 + next(self._numbers))

    def weeks(self) -> None:
        """Lets weeks pass, in which the pods finish their refills."""
        if self.sandbox.replicas:
            run(self.sandbox, "run")
        self.sandbox.network.skip(WEEKS)

    def shrink(self) -> None:
        """Drains and removes the last of more than three pods."""
        has_doomed_pvc = "deletionTimestamp" in str(self.sandbox.api.find(PVC))
        if self.sandbox.replicas > 3 and not has_doomed_pvc and self._is_healthy():
            run(self.sandbox, "scale", "--replicas", "3")
            self._replicas = self.sandbox.replicas

    def start(self) -> None:
        """Starts a stopped cluster, lets it heal, and reads it if it is healthy then."""
        if self.sandbox.replicas == 0:
            self.storage.settle(self._replicas)
            run(self.sandbox, "adopt")
        run(self.sandbox, "run")
        self.sandbox.network.skip(60)
        if self._is_healthy():
            self.referee.judge_as_client()

    # --- the operator uses `volume` ---

    def kill(self, writes: str) -> None:
        """Lets the next command be killed after this number of writes, including its rehearsal."""
        self._writes_left = int(writes)

    def replace(self, number: str, *options: str) -> None:
        self._command("replace", pod_of(number), *(f"--{option}" for option in options))

    def together(self, *numbers: str) -> None:
        """Replaces the volumes of these pods with one command each, all at the same time."""
        self._commands([("replace", pod_of(number)) for number in numbers])

    def race(self, number: str, undo: str) -> None:
        """Runs ``replace`` and a printed undo command at the same time."""
        if self.undos:
            self._commands([("replace", pod_of(number)), self.undos[int(undo) % len(self.undos)]])

    def restore(self) -> None:
        if self._snapshots:
            self._command("restore", *self._snapshots)

    def undo(self, number: str, *options: str) -> None:
        """Runs one of the undo commands that have been printed, counted from the first."""
        if self.undos:
            words = self.undos[int(number) % len(self.undos)]
            self._command(*words, *(f"--{option}" for option in options))

    def attach(self, number: str) -> None:
        """Attaches any one volume."""
        self._command("attach", self._any_volume(number))

    def rescue(self) -> None:
        """Attaches the volumes whose PVCs are being deleted."""
        pvcs = [p for p in self.sandbox.api.find(PVC) if "deletionTimestamp" in p["metadata"]]
        if pvcs:
            self._command("attach", *(pvc["spec"]["volumeName"] for pvc in pvcs))

    def prune(self, *options: str) -> None:
        self._command("prune", *(f"--{option}" for option in options))

    def destroy(self, number: str) -> None:
        """Names any one volume to ``prune --delete``."""
        self._command("prune", "--delete", self._any_volume(number))

    def again(self) -> None:
        """Repeats the last command."""
        if self.last_words:
            self._command(*self.last_words)

    def _any_volume(self, number: str) -> str:
        names = sorted(self.storage.names(PV)) or ["none"]
        return names[int(number) % len(names)]

    def _command(self, *words: str) -> None:
        """Runs one command, and checks that it has done what it says."""
        storage, pod = self.storage, words[1] if words[0] == "replace" else ""
        used = storage.volume_of(pod) if storage.is_serving(pod) else None
        (result,) = self._commands([words])
        log = result.err[-1500:]
        self.referee.judge()
        expect(result.code in (0, 2, 6, KILLED) or EXPECTED.search(result.err), Fault.STUCK, log)
        if result.code == 0 and used:
            expect(storage.volume_of(pod) != used, Fault.NOT_REPLACED, log)
        if result.code == 0 and words[0] == "attach":
            attached = {pvc["spec"].get("volumeName") for pvc in self.sandbox.api.find(PVC)}
            expect({*re.findall(r"pv-\d+", str(words))} <= attached, Fault.NOT_ATTACHED, log)
        if result.code == 0 and words[0] == "restore":
            self.referee.documents = {*self._backed_up}

    def _commands(self, commands: Sequence[Sequence[str]]) -> list[Result]:
        """Runs ``volume`` commands at the same time, and lets the controllers finish."""
        scheduler, approval = Scheduler(self.sandbox, Load.BUSY), self.sandbox.network.now() + 10

        def confirm_together(lines: Sequence[str], *, is_given: bool) -> None:
            """Otherwise the commands would rarely reach their first changes at the same time."""
            _confirm(lines, is_given=is_given)
            scheduler.sleep(approval - self.sandbox.network.now())

        with scheduler, patch(f"{COMMAND}._confirm", confirm_together):
            processes = [
                scheduler.start("volume", *words, "--yes", "--timeout=2m", writes=self._writes_left)
                for words in commands
            ]
            results = [*map(scheduler.wait, processes)]
        self.storage.settle()
        self._writes_left, self.last_words = math.inf, commands[0]
        for words, result in zip(commands, results, strict=True):
            print(f"  {' '.join(words)}: {result.code} {result.err.splitlines()[-1:]}")  # noqa: T201
            self.referee.note(words, result)
            self.undos += map(
                shlex.split, re.findall(r"To undo, run `couchdiscover volume (.*?)`", result.out)
            )
            for replicas in re.findall(r"Start StatefulSet couchdb with (\d+)", result.out):
                self._replicas = int(replicas)
        return results


WEIGHTS = {
    "write": 6,
    "only {pod}": 3,
    "drop": 3,
    "backup": 3,
    "unclaim {pod}": 2,
    "unclaim all": 2,
    "enlarge": 1,
    "weeks": 3,
    "shrink": 2,
    "start": 2,
}
COMMANDS = {
    "replace {pod}": 10,
    "replace {pod} delete": 2,
    "replace {pod} accept-data-loss": 1,
    "together {pod} {other}": 1,
    "together 0 1 2": 2,
    "race {pod} {any}": 2,
    "restore": 5,
    "undo {any}": 8,
    "undo {any} accept-data-loss": 1,
    "attach {any}": 2,
    "rescue": 1,
    "prune": 1,
    "prune delete": 1,
    "destroy {any}": 2,
    "again": 2,
}
"""The relative frequencies of the other actions, and of the commands, which can be killed."""


def choose_settings(chance: random.Random) -> str:
    replicas = chance.choice((1, 3, 3, 3, 3, 3, 3, 4, 4))
    return f"replicas={replicas} pace={chance.randrange(len(PACES))} luck={chance.randrange(100)}"


def choose_actions(actions: Actions, chance: random.Random) -> Iterator[str]:
    """Yields random actions. An operator often, but not always, finishes what is pending."""
    pods = len(actions.sandbox.pods)
    yield "backup"
    if chance.random() < 0.4:
        yield "drop"
    for _ in range(chance.randint(5, 10)):
        pod, other = chance.randrange(pods), chance.randrange(pods)
        action = choose_one(chance, WEIGHTS | COMMANDS)
        is_killed = action in COMMANDS and chance.random() < 0.3
        if is_killed:
            yield f"kill {chance.randint(4, 24)}"
        yield action.format(pod=pod, other=other, any=chance.randrange(12))
        if is_killed and chance.random() < 0.6:
            yield from ("weeks", "again") if chance.random() < 0.5 else ("again",)
        if action.startswith("replace") and chance.random() < 0.3:
            yield chance.choice((f"only {pod}", "restore"))
        if action.startswith("unclaim") and chance.random() < 0.5:
            yield "rescue"
        if actions.sandbox.replicas == 0 and chance.random() < 0.8:
            yield "start"
    yield "start"


@contextmanager
def install(settings: dict[str, int]) -> Iterator[Actions]:
    """Creates a cluster. The setting ``luck`` seeds the delays and the controllers."""
    luck, paces = settings.get("luck", 0), PACES[settings.get("pace", 0)]
    sandbox, chance = (
        Sandbox(settings.get("replicas", 3), pace=0.1, password=PASSWORD),
        random.Random(luck),
    )
    sandbox.network.random.seed(luck)
    sandbox.network.simulate_from_start()
    with sandbox, patch(f"{COMMAND}.time") as time:
        time.time = sandbox.network.wall
        storage = with_storage(lambda *_: sandbox)
        storage.pace = lambda request: (
            0 if request.method == "PATCH" and chance.random() < 0.7 else chance.choice(paces)
        )
        yield Actions(storage)


VOLUMES = Player(install, choose_settings, choose_actions)
