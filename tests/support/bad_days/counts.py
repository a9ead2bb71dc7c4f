"""Keeps counting the documents through each Ready pod, also while other pods start.

CouchDB answers a listing from whichever copy of a range responds first. So a node that is behind
falsifies the counts of healthy pods, for a time that a check after the day would miss.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from queue import SimpleQueue

import requests

from tests.support.bad_days.clients import APPLICATION, PATIENCE_SECONDS
from tests.support.bad_days.cluster import Cluster
from tests.support.bad_days.journal import Journal
from tests.support.bad_days.limits import WrongCount, excuse_of_count
from tests.support.data.check import Finding
from tests.support.data.ledger import Ledger
from tests.support.setups.nodes import send_request

GRACE_SECONDS = 10.0
"""A count may lack the writes that were acknowledged this recently."""

PAUSE_SECONDS = 0.3
"""The pause between the requests, which leaves the processor to the nodes."""

INDEX = {"ddoc": "values", "name": "all", "index": {"fields": ["value"]}}
"""A Mango index of all documents. It can be read like a view, and needs no JavaScript process."""

LISTINGS = (
    *((database, "_all_docs") for database in APPLICATION),
    (APPLICATION[0], "_design/values/_view/all?reduce=false"),
)


class Counts:
    """Collects the wrong counts in ``work``, until ``judge`` looks for their excuses."""

    def __init__(self, cluster: Cluster, ledger: Ledger, journal: Journal) -> None:
        self._cluster, self._ledger, self._journal = cluster, ledger, journal
        self._wrong = SimpleQueue[WrongCount]()

    def install(self) -> None:
        """Creates the index."""
        path = f"/{APPLICATION[0]}/_index"
        send_request(self._cluster.sandbox, "couchdb-0", path, "POST", INDEX).raise_for_status()

    def work(self, stop: threading.Event) -> None:
        """Reads each listing through each Ready pod in turn, until ``stop`` is set."""
        while not stop.is_set():
            for database, listing in LISTINGS:
                for pod in self._cluster.sandbox.pods:
                    if not stop.wait(PAUSE_SECONDS) and pod in self._cluster.serving:
                        # Only a wrong answer misleads a client, while an error does not.
                        with suppress(requests.RequestException):
                            self._count(pod, database, listing)

    def judge(self) -> None:
        """Records a fault for the counts without an excuse. Call it when all pods are Ready."""
        faults = list[str]()
        while not self._wrong.empty():
            count = self._wrong.get()
            limits = [excuse_of_count(count, one, self._cluster.absences) for one in count.findings]
            if None in limits:
                finding = count.findings[limits.index(None)]
                at, since = map(self._journal.seconds, (count.received, finding.written))
                faults.append(f"{count.listing} at {at:.1f}: {finding}, written at {since:.1f}")
                self._journal.say(f"{faults[-1]}, and {limits.count(None) - 1} more")
            for limit in filter(None, {*limits}):
                self._journal.count(f"counts excused by {limit.name}")
        if faults:
            self._journal.fault(f"counts lack older writes ({len(faults)}): {faults[0]}")

    def _count(self, pod: str, database: str, listing: str) -> None:
        settled, sent = self._ledger.settled, time.monotonic()
        path = f"/{database}/{listing}"
        answer = send_request(self._cluster.sandbox, pod, path, seconds=PATIENCE_SECONDS).json()
        if "error" in answer:
            return
        self._journal.count("counts")
        listed = {row["id"] for row in answer["rows"]}
        if findings := [*self._compare(pod, database, listed, sent - GRACE_SECONDS)]:
            self._wrong.put(WrongCount(listing, settled, time.monotonic(), findings))

    def _compare(
        self, pod: str, database: str, listed: set[str], moment: float
    ) -> Iterator[Finding]:
        """Yields the documents that are missing, or that are listed after their deletion."""
        pods = self._cluster.sandbox.pods
        for name, register in self._ledger.databases[database].contents.copy().items():
            if name.startswith("_") or register.was_purged:  # a purge has limits of its own
                continue
            if (name in listed) not in {value is not None for value in register.allowed(moment)}:
                found = 1 if name in listed else None
                yield Finding(pod, database, name, found, register, moment, pods)
