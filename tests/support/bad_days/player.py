"""Plays one history on real nodes, from the installation to the last check."""

import shlex
import threading
import traceback
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.bad_days.clients import Writer
from tests.support.bad_days.cluster import Cluster
from tests.support.bad_days.counts import Counts
from tests.support.bad_days.history import PODS, History
from tests.support.bad_days.journal import Journal
from tests.support.bad_days.referee import Referee
from tests.support.data.ledger import Ledger
from tests.support.running.processes import REAL_PASSWORD
from tests.support.setups.sandbox import Sandbox

INI = {"couchdb": {"uuid": "a" * 32}, "chttpd_auth": {"iterations": "10"}}
"""A configured UUID, as in our chart, and password hashes that cost no time."""

SLOW_REPLICATION = {
    "mem3": {"sync_concurrency": "1", "sync_batch_size": "4", "sync_batch_count": "1"}
}

CLIENTS = ("ann", "bob")


@dataclass(frozen=True)
class Outcome:
    """A history that has been played."""

    history: History
    home: Path
    journal: Journal

    @property
    def report(self) -> str:
        """The faults, where the logs are, and the command that repeats the history."""
        command = f"python -m tests.support.bad_days {shlex.quote(str(self.history))}"
        return "\n".join(
            [
                f"Repeat it with: COUCHDB_HOME={shlex.quote(str(self.home))} {command}",
                f"The logs are in {self.journal.folder}",
                *self.journal.faults,
            ]
        )


def play(history: History, home: Path, folder: Path) -> Outcome:
    """Plays a history with the CouchDB release in ``home``, and writes the logs to ``folder``.

    It stops after the first day with a fault, because later days would only repeat that fault.
    """
    journal, ledger = Journal(folder), Ledger()
    journal.say(str(history))
    ini = INI | SLOW_REPLICATION if history.settings.slow else INI
    with (
        Sandbox(PODS, real=home, password=REAL_PASSWORD, ini=ini, running=False) as sandbox,
        closing(Cluster(sandbox, history.settings, ledger, journal)) as cluster,
    ):
        try:
            _play_days(history, cluster, ledger, journal)
        except Exception as error:  # noqa: BLE001 - a crash needs the logs and the command, too
            journal.say(traceback.format_exc())
            journal.fault(f"{type(error).__name__}: {error}")
        for pod in sandbox.pods if journal.faults else ():
            (folder / f"{pod}.log").write_text(cluster.node(pod).read_log())
    return Outcome(history, home, journal)


def _play_days(history: History, cluster: Cluster, ledger: Ledger, journal: Journal) -> None:
    referee = Referee(cluster, ledger, journal)
    clients = [Writer(name, history.settings.seed, cluster, ledger, journal) for name in CLIENTS]
    cluster.install()
    if journal.faults:
        return
    clients[0].install()
    counts = Counts(cluster, ledger, journal)
    counts.install()
    for client in clients:
        client.fill(history.settings.documents // len(clients))
    with _working([*clients, counts]):
        for day in history.days:
            referee.settle()
            if not journal.faults:
                cluster.play(day, referee.judge_start)
                counts.judge()
                journal.count("days")
            if journal.faults:
                return
        referee.settle()  # the counts go on while the last day's copies catch up
    counts.judge()
    referee.judge_end()


@contextmanager
def _working(clients: Sequence[Writer | Counts]) -> Iterator[None]:
    """Lets the clients work during the block. Raises the error of a client that has crashed."""
    stop = threading.Event()
    with ThreadPoolExecutor(len(clients)) as threads:
        workers = [threads.submit(client.work, stop) for client in clients]
        try:
            yield
        finally:
            stop.set()
    for worker in workers:
        worker.result()
