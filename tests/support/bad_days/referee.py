"""Compares the nodes with the ledger: when a pod becomes Ready, after each day, and at the end.

The machine's speed must not decide a verdict. A pod that becomes Ready must have the writes that
were acknowledged before its ``run`` began, however long that took. After a day, CouchDB gets as
much time as it needs, provided that it makes progress.
"""

import time
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar
from urllib.parse import quote

import requests

from tests.support.bad_days.clients import MEMBERS, USER_PREFIX, USERS
from tests.support.bad_days.cluster import ATTEMPTS, Cluster, Start
from tests.support.bad_days.history import PODS
from tests.support.bad_days.journal import Journal
from tests.support.bad_days.limits import excuse_at_start, excuse_of_warning, lasting_excuse
from tests.support.data.check import Finding, compare, value_of
from tests.support.data.excuses import Limit
from tests.support.data.ledger import LOCAL, SECURITY, Ledger, Value
from tests.support.running.processes import MAX_SECONDS
from tests.support.setups.nodes import USER, send_request

T = TypeVar("T")

ROUNDS_WITHOUT_PROGRESS, ROUND_SECONDS = 60, 3
"""The referee gives up after this many comparisons that show no progress, with this pause between
them. It counts comparisons, because they slow down together with the nodes."""

SHOWN, LOGGED = 3, 30
"""How many wrong values a fault names, and how many the journal lists with their writes."""


class Unreadable(AssertionError):
    """A node has responded to the referee with an error."""


@dataclass(frozen=True)
class Copy:
    """A shard copy, as its node's shard map describes it."""

    path: str
    hashes: range
    holders: Sequence[str]
    """The pods that store a copy of the same range."""

    def stores(self, name: str) -> bool:
        """Whether a document belongs to this range. Every range has the ``_security``."""
        return name == SECURITY or zlib.crc32(name.encode()) in self.hashes


class Referee:
    """Records a fault in the journal for each wrong value that no documented limit excuses."""

    def __init__(self, cluster: Cluster, ledger: Ledger, journal: Journal) -> None:
        self._cluster, self._sandbox = cluster, cluster.sandbox
        self._ledger, self._journal = ledger, journal

    def judge_start(self, start: Start) -> None:
        """Checks the files of a pod that has just become Ready.

        It reads the files directly, because a client's request could be served by any other copy.
        """
        absences, settled = self._cluster.absences, self._ledger.settled
        wrong = []
        for finding in self._in_files(start.pod, start.began, (SECURITY, LOCAL)):
            limit = excuse_at_start(finding, start.unavailable, absences, settled)
            if limit := limit or lasting_excuse(finding, absences):
                self._excuse(finding, limit, is_lasting=finding.name.startswith(LOCAL))
            else:
                wrong.append(finding)
        self._report(f"{start.pod} is Ready with wrong values", wrong)
        if send_request(self._sandbox, start.pod, "/_up").status_code != 200:
            self._journal.fault(f"{start.pod} is Ready, but its node does not serve clients")
        self._journal.count("judged starts")

    def settle(self) -> None:
        """Waits until all files, and all responses to clients, have the writes up to now.

        After this wait, the next lost volume cannot hold the last copy of a write.
        """
        moment = time.monotonic()
        for where, read in (
            ("files", self._in_replicated_files),
            ("responses", self._in_responses),
        ):
            wrong = _wait_until_empty(partial(self._compare_all, read, moment))
            self._report(f"{where} keep wrong values", wrong)
        self._ledger.settled = moment
        self._journal.say(f"all copies have the writes up to {self._journal.seconds(moment):.1f}")

    def judge_end(self) -> None:
        """Checks the cluster after the clients have stopped."""
        self.settle()
        if differing := _wait_until_empty(self._differing_copies):
            self._journal.fault(f"copies keep different revisions: {differing}")
        self._judge_check("check")
        self._judge_check("check", "--all-copies", "--wait", "--timeout=90s")
        self._judge_sessions()

    # --- verdicts ---

    def _compare_all(
        self, read: Callable[[str, float], Iterable[Finding]], moment: float
    ) -> list[Finding]:
        """Returns the wrong values without an excuse.

        The other wrong values are only abandoned once CouchDB has replicated everything else,
        because until then they could merely be late.
        """
        findings = [finding for pod in self._sandbox.pods for finding in read(pod, moment)]
        judged = [(one, lasting_excuse(one, self._cluster.absences)) for one in findings]
        wrong = [finding for finding, limit in judged if limit is None]
        for finding, limit in judged:
            if limit and not wrong:
                self._excuse(finding, limit, is_lasting=True)
        return wrong

    def _excuse(self, finding: Finding, limit: Limit, *, is_lasting: bool) -> None:
        finding.register.is_abandoned |= is_lasting
        self._journal.count(f"excused by {limit.name}")
        self._journal.say(f"excused by {limit.name}: {finding}")

    def _report(self, what: str, wrong: Sequence[Finding]) -> None:
        for finding in wrong[:LOGGED]:
            moments = [self._journal.seconds(write.sent) for write in finding.register.writes]
            self._journal.say(f"{finding}, written at {', '.join(f'{at:.1f}' for at in moments)}")
        if wrong:
            self._journal.fault(f"{what} ({len(wrong)}): {', '.join(map(str, wrong[:SHOWN]))}")

    def _judge_check(self, *words: str) -> None:
        """Tries several times, because a node on a busy machine can miss a request's timeout."""
        added = self._sandbox.pods[PODS:]
        missed = {
            (name, absence.pod)
            for name, database in self._ledger.databases.items()
            for write in database.existence.writes
            for absence in self._cluster.absences
            if write.value is None and absence.could_miss(write)
        }
        for _ in range(ATTEMPTS):
            result = self._cluster.run(words)
            excuses = [excuse_of_warning(text, added, missed) for text in result.json["warnings"]]
            if result.code == 0 and all(excuses):
                return
            time.sleep(ROUND_SECONDS)
        self._journal.fault(f"`{' '.join(words)}` ends with {result.code}: {result.problems}")

    def _judge_sessions(self) -> None:
        """Checks that each node accepts a session of the first node."""
        names, users = self._sandbox.deployment, self._ledger.databases[USERS].contents
        existing = [name.removeprefix(USER_PREFIX) for name in users if users[name].exists]
        logins = {names.user: names.password} | dict.fromkeys(existing[:2], USER["password"])
        addresses = map(self._sandbox.address, self._sandbox.pods)
        urls = [f"http://{host}:{port}/_session" for host, port in addresses]
        for user, password in logins.items():
            with requests.Session() as browser:
                browser.trust_env = False
                login = {"name": user, "password": password}
                cookies = browser.post(urls[0], json=login, timeout=MAX_SECONDS).cookies.get_dict()
                sessions = [browser.get(url, cookies=cookies, timeout=MAX_SECONDS) for url in urls]
            if any(one.json().get("userCtx", {}).get("name") != user for one in sessions):
                self._journal.fault(f"a node does not accept the session of {user}")

    # --- comparisons with the ledger ---

    def _in_replicated_files(self, pod: str, moment: float) -> Iterator[Finding]:
        return self._in_files(pod, moment, (SECURITY,))

    def _in_files(self, pod: str, moment: float, extras: Sequence[str]) -> Iterator[Finding]:
        """Compares a pod's shard maps and documents, and the ``extras``: SECURITY and LOCAL."""
        maps = self._shard_maps(pod)
        for name in self._ledger.databases.copy():
            existence = {"": 1 if name in maps else None}
            yield from compare(self._ledger, pod, name, existence, moment, self._sandbox.pods)
            for copy in self._copies(pod, maps[name]) if name in maps else ():
                yield from self._compare(pod, name, copy, moment, extras)

    def _in_responses(self, pod: str, moment: float) -> Iterator[Finding]:
        """Compares what a client reads through a pod."""
        for name in self._ledger.databases.copy():
            whole = Copy(f"/{name}", range(1 << 32), self._sandbox.pods)
            yield from self._compare(pod, name, whole, moment, (SECURITY, LOCAL))

    def _compare(
        self, pod: str, name: str, copy: Copy, moment: float, extras: Sequence[str]
    ) -> Iterator[Finding]:
        """Skips a database that a client has deleted since ``moment``, also during the read."""
        database = self._ledger.databases[name]
        keys = [
            key
            for key in database.contents.copy()
            if copy.stores(key) and (key.startswith(tuple(extras)) or not key.startswith("_"))
        ]
        if not database.existence.exists_since(moment):
            return
        try:
            values = self._values(pod, copy.path, keys)
        except Unreadable:
            if database.existence.exists_since(moment):
                raise
        if not database.existence.exists_since(moment):
            return
        yield from compare(self._ledger, pod, name, values, moment, copy.holders)

    def _differing_copies(self) -> list[str]:
        """Returns the ranges whose copies differ, also in writes that were never acknowledged."""
        versions = defaultdict[str, set[frozenset[tuple[str, str]]]](set)
        for pod in self._sandbox.pods:
            for shard_map in self._shard_maps(pod).values():
                for copy in self._copies(pod, shard_map):
                    rows = self._read(pod, f"{copy.path}/_changes?style=all_docs").get(
                        "results", []
                    )
                    leaves = ((row["id"], leaf["rev"]) for row in rows for leaf in row["changes"])
                    versions[copy.path].add(frozenset(leaves))
        return [path for path, found in versions.items() if len(found) > 1]

    # --- requests ---

    def _shard_maps(self, pod: str) -> dict[str, Any]:
        rows = self._read(pod, "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
        return {row["id"]: row["doc"] for row in rows}

    def _copies(self, pod: str, shard_map: dict[str, Any]) -> Iterator[Copy]:
        pods = {self._cluster.node(name).name: name for name in self._sandbox.pods}
        file = shard_map["_id"] + "".join(map(chr, shard_map["shard_suffix"]))
        for span, nodes in shard_map["by_range"].items():
            if pod in (holders := [pods[node] for node in nodes]):
                first, last = (int(end, 16) for end in span.split("-"))
                path = "/_node/_local/" + quote(f"shards/{span}/{file}", safe="")
                yield Copy(path, range(first, last + 1), holders)

    def _values(self, pod: str, path: str, names: Iterable[str]) -> dict[str, Value]:
        """Reads values from a file or a database. A document's value is the number of its revision,
        because while we read the bodies, a pod that was Ready too early could catch up."""
        rows = self._read(pod, f"{path}/_all_docs").get("rows", [])
        numbers = {row["id"]: int(row["value"]["rev"].split("-")[0]) for row in rows}
        values: dict[str, Value] = {name: numbers.get(name) for name in names}
        for name in values:
            if name.startswith((SECURITY, LOCAL)):
                body = self._read(pod, f"{path}/{name}")
                is_default = name == SECURITY and body != MEMBERS
                values[name] = None if is_default else value_of(name, body)
        return values

    def _read(self, pod: str, path: str) -> Any:
        """Returns a response's body, or {} for status 404. Raises Unreadable for lasting errors."""
        for _ in range(ATTEMPTS):
            try:
                response = send_request(self._sandbox, pod, path)
                if response.status_code in (200, 404):
                    return response.json() if response.ok else {}
                failure = response.text
            except requests.RequestException as error:
                failure = str(error)
            time.sleep(ROUND_SECONDS)
        raise Unreadable(f"cannot read {path} on {pod}: {failure}")


def _wait_until_empty(find: Callable[[], list[T]]) -> list[T]:
    """Calls ``find`` until it returns nothing, or its result stops shrinking. Returns the rest."""
    found = find()
    fewest, idle_rounds = len(found), 0
    while found and idle_rounds < ROUNDS_WITHOUT_PROGRESS:
        time.sleep(ROUND_SECONDS)
        found = find()
        idle_rounds = 0 if len(found) < fewest else idle_rounds + 1
        fewest = min(fewest, len(found))
    return found
