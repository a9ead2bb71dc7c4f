"""Real nodes on which *probes* observe CouchDB. A probe returns whether a ``Behaviour`` is present.

The nodes replicate shard files only when a probe asks them to, and run one push at a time. So a
probe can arrange the state that it needs, and ``finish_pushes`` can prove that nothing is under
way. A probe asserts its preconditions, so that a broken set-up does not count as an absence.
"""

import itertools
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import requests

from couchdiscover.couch.releases import Behaviour
from couchdiscover_sandbox.couchdb.config import Sections
from couchdiscover_sandbox.real import RealNode
from couchdiscover_sandbox.testbed import Sandbox
from tests.support.running.processes import REAL_PASSWORD
from tests.support.waiting import wait_until

WHOLE_RANGE = "00000000-ffffffff"
SUFFIX = ".1700000000"
CONFIG = "/_node/_local/_config"
IN_MEMORY = {"X-Couch-Persist": "false"}

PLACEHOLDER = "fill@nowhere.invalid"
"""A node that does not exist. The sandbox's nodes resolve only the names of their peers."""

NEVER = str(24 * 3600 * 1000)
"""As ``sync_frequency``, this keeps a write from starting a push."""

INI = {
    "chttpd_auth": {"iterations": "10"},
    "mem3": {"sync_frequency": NEVER, "sync_concurrency": "1"},
    "smoosh": {"db_channels": "upgrade_dbs", "view_channels": "upgrade_views"},  # no compactions
    "replicator": {"cluster_start_period": "1", "cluster_quiet_period": "1", "interval": "2000"},
}

PATIENCE = 15.0
"""After how many seconds we conclude that CouchDB does not do something. Its timers take five."""

_numbers = itertools.count()


def happens(holds: Callable[[], object]) -> bool:
    """Whether a condition becomes true within ``PATIENCE``."""
    deadline = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def unanimous(**observed: bool) -> bool:
    """Returns the common result for the parts of a row. If they differ, the row must be divided."""
    assert len({*observed.values()}) == 1, f"only a part of the behaviour is present: {observed}"
    return all(observed.values())


class Database(str):
    """The name of a database, with the paths that belong to it."""

    __slots__ = ()

    @property
    def file(self) -> str:
        """The node-local path of its only shard file."""
        return "/_node/_local/" + quote(f"shards/{WHOLE_RANGE}/{self}{SUFFIX}", safe="")

    @property
    def map(self) -> str:
        """The node-local path of its shard map."""
        return f"/_node/_local/_dbs/{quote(self, safe='')}"


class Node:
    """A client of one real node."""

    def __init__(self, process: RealNode, user: str) -> None:
        self.process, self.name = process, process.name
        self.url = f"http://{process.address}:{process.port}"
        self.login = user, REAL_PASSWORD
        self.changed_settings: set[str] = set()

    def send(self, path: str, method: str = "GET", body: Any = None, **options: Any) -> Any:
        """Returns the response, whatever its status."""
        options = {"auth": self.login, "timeout": 60, "json": body, **options}
        with requests.Session() as session:
            session.trust_env = False
            return session.request(method, self.url + path, **options)

    def ask(self, path: str, method: str = "GET", body: Any = None, **options: Any) -> Any:
        """Returns the content of a response, which must be a success."""
        response = self.send(path, method, body, **options)
        assert response.ok, f"{method} {path}: {response.status_code} {response.text}"
        return response.json()

    def has(self, path: str) -> bool:
        """Whether a file or document exists."""
        status = self.send(path).status_code
        assert status in {200, 404}, f"GET {path}: {status}"
        return status == 200

    def set(self, key: str, value: object) -> None:
        """Changes the setting ``section/key`` in memory, until the probe ends."""
        self.changed_settings.add(key)
        self.ask(f"{CONFIG}/{key}", "PUT", str(value), headers=IN_MEMORY)

    def reset(self, key: str) -> None:
        """Returns to the setting with which the node has started."""
        section, name = key.split("/")
        if value := INI.get(section, {}).get(name):
            self.ask(f"{CONFIG}/{key}", "PUT", value, headers=IN_MEMORY)
        else:
            self.send(f"{CONFIG}/{key}", "DELETE", headers=IN_MEMORY)

    def fill(self, database: Database, count: int) -> dict[str, str]:
        """Writes documents to this node's file only, and returns their revisions by ID."""
        documents = [{"_id": f"doc-{number}"} for number in range(count)]
        rows = self.ask(f"{database.file}/_bulk_docs", "POST", {"docs": documents})
        return {row["id"]: row["rev"] for row in rows}

    def count(self, database: Database) -> int:
        """Returns the number of documents in this node's file, which is 0 without a file."""
        return self.send(database.file).json().get("doc_count", 0)

    def compact(self, database: Database) -> bool:
        """Compacts this node's file, and returns whether that has succeeded."""
        self.ask(f"{database.file}/_bulk_docs", "POST", {"docs": [{}]})  # a new sequence
        self.ask(f"{database.file}/_compact", "POST", {})
        wait_until(lambda: not self.ask(database.file)["compact_running"])
        info = self.ask(database.file)
        return info["compacted_seq"] == info["update_seq"]

    def restart(self) -> None:
        """Kills the node, and starts it again."""
        self.process.stop(kill=True)
        self.process.start()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspends the node, so that whatever its peer sends to it has to wait."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


class Lab:
    """A cluster of the nodes ``a`` and ``b``. In a lab with one node, both are the same."""

    def __init__(self, home: Path, sandbox: Sandbox) -> None:
        self.home = home
        self.nodes = [Node(node, sandbox.deployment.user) for node in sandbox.nodes.values()]
        self.a, self.b = self.nodes[0], self.nodes[-1]
        self.databases: list[Database] = []
        if len(self.nodes) > 1:
            self.a.ask(f"/_node/_local/_nodes/{self.b.name}", "PUT", {})
            wait_until(lambda: len(self.b.ask("/_membership")["cluster_nodes"]) > 1)
            self._marks = self.create(self.a, self.b)
            self.databases.clear()

    def create(self, *owners: Node | str, ending: str = "", **fields: Any) -> Database:
        """Creates a database with one range, whose shard map has these owners and fields."""
        database = Database(unique("db") + ending)
        self.databases.append(database)
        self.write_map(database, *owners, **fields)
        for node in self.nodes:
            if node in owners:
                wait_until(lambda node=node: node.has(database.file))
        return database

    def write_map(self, database: Database, *owners: Node | str, **fields: Any) -> None:
        """Replaces a shard map, and waits until all nodes use it."""
        by_range = self.write_map_on_a(database, *owners, **fields)
        self._wait_for_map(self.b, database, by_range)

    def write_map_on_a(self, database: Database, *owners: Node | str, **fields: Any) -> Any:
        """Replaces a shard map without waiting for ``b``, and returns its ``by_range``."""
        names = [getattr(owner, "name", owner) for owner in owners]
        by_range = fields.setdefault("by_range", {WHOLE_RANGE: names})
        by_node = {
            name: [range_ for range_ in by_range if name in by_range[range_]]
            for name in itertools.chain(*by_range.values())
        }
        document = {"shard_suffix": [*SUFFIX.encode()], "by_node": by_node, **fields}
        if revision := self.a.send(database.map).json().get("_rev"):
            document["_rev"] = revision
        self.a.ask(database.map, "PUT", document)
        self._wait_for_map(self.a, database, by_range)
        return by_range

    @staticmethod
    def _wait_for_map(node: Node, database: Database, by_range: dict[str, list[str]]) -> None:
        def is_used() -> bool:
            shards = node.send(f"/{quote(database, safe='')}/_shards").json().get("shards", {})
            return {key: {*names} for key, names in shards.items()} == {
                key: {*names} for key, names in by_range.items()
            }

        wait_until(is_used)

    def begin_push(self, database: Database) -> None:
        """Makes each copy push to the others. The push from ``a`` then runs, or is queued."""
        self.a.ask(f"/{database}/_sync_shards", "POST", {})
        self.a.ask("/_node/_local/_system")  # which queries the process that starts pushes

    def finish_pushes(self, database: Database) -> None:
        """Waits until no push of a database runs or is queued, also no resubmitted one."""
        before = None
        while True:
            self._pass_the_queues()
            self._pass_the_queues()  # the first pass can have been queued before another push
            count = self.b.count(database)
            if count == before:
                return
            before = count

    def _pass_the_queues(self) -> None:
        """Sends a document through each node's queue of pushes, behind all that is in there."""
        marks = {node: f"{self._marks.file}/{unique('mark')}" for node in self.nodes}
        for node, path in marks.items():
            node.ask(path, "PUT", {})
        self.a.ask(f"/{self._marks}/_sync_shards", "POST", {})
        wait_until(lambda: all(node.has(path) for node in self.nodes for path in marks.values()))

    def push(self, database: Database) -> None:
        """Makes each copy push to the others, and waits until that has ended."""
        self.begin_push(database)
        self.finish_pushes(database)

    def clean(self) -> None:
        """Undoes a probe's settings, and deletes its databases, which also ends their retries."""
        for node in self.nodes:
            while node.changed_settings:
                node.reset(node.changed_settings.pop())
        while self.databases:
            database = self.databases.pop()
            self.a.ask(database.map, "DELETE", params={"rev": self.a.ask(database.map)["_rev"]})
            for node in self.nodes:
                node.send(database.file, "DELETE")

    def apart(self, nodes: int = 1, ini: Sections | None = None, **options: Any) -> Any:
        """Returns ``open_lab`` for new nodes, which a probe may restart or damage."""
        return open_lab(self.home, nodes, ini, **options)


def unique(prefix: str) -> str:
    """Returns a name that no other probe uses."""
    return f"{prefix}{next(_numbers)}"


@contextmanager
def open_lab(home: Path, nodes: int, ini: Sections | None = None, **options: Any) -> Iterator[Lab]:
    """Runs one or two nodes of the release in ``home``. ``options`` are those of ``Sandbox``."""
    settings = {**INI, **(ini or {})}
    with Sandbox(nodes, real=home, password=REAL_PASSWORD, ini=settings, **options) as sandbox:
        yield Lab(home, sandbox)


Probe = Callable[[Lab], bool]

PROBES: dict[Behaviour, Probe] = {}
"""The probes of all modules that have been imported."""


def probe(function: Probe) -> Probe:
    """Registers a function as the probe of the row that has the same name in capitals."""
    row = Behaviour[function.__name__.upper()]
    assert row not in PROBES, f"{row} has two probes"
    PROBES[row] = function
    return function
