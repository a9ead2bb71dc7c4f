"""A move must not lose what clients do to a database at the worst moments, on real nodes.

Each database has its only copy on the pod that is drained. Every client action happens in every
phase of the move, all during one ``drain``. Meanwhile the command or a node is killed, or another
run takes over.
"""

import re
import signal
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import pytest
import requests

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from tests.support.checks.guard import random_for
from tests.support.running.processes import Running
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.move_trouble import send_slowly
from tests.support.setups.nodes import Make, ask, create_database_on, send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OLD = "couchdb-3"
"""The pod that is emptied."""

FILLED, NAMED, RESTARTING, MOVED = PHASES = range(4)
"""The new copy is being filled. The shard map names both copies. The node of the old copy is down.
The old copy has left the shard map."""

STRICT = 6
"""The number of documents in databases that would refuse one of them now."""

SIZES = (5, TINY_FILE_DOCUMENTS + 10, STRICT, TINY_FILE_DOCUMENTS + 10, 30)
"""The numbers of documents in the databases. CouchDB fills the copies of those with many."""

REFUSE = "function (doc) { if (doc._id == 'd1') throw({forbidden: 'no longer valid'}) }"

Expected = Mapping[str, Any]
"""What a path below a database must return: an error's status, or a part of the JSON."""


@dataclass
class Database:
    """A database that is moved, with few documents or with many. ``phase`` counts from 0."""

    sandbox: Sandbox
    name: str
    documents: int
    phase: int = -1
    revisions: dict[str, str] = field(default_factory=dict)

    def create(self):
        docs = [{"_id": f"d{number}"} for number in range(self.documents)]
        rows = self.send("POST", "/_bulk_docs", {"docs": docs}).json()
        self.revisions = {row["id"]: row["rev"] for row in rows}
        if self.documents == STRICT:
            self.send("PUT", "/_design/strict", {"validate_doc_update": REFUSE})
        self.send("PUT", "/_local/old", {})

    def send(self, method, path, body=None):
        """Repeats a request until it is acknowledged. A repeated one can find its own effect."""
        allowed, refusals = {200, 201, 202}, list[str]()
        for number in range(300):
            try:
                pod = f"couchdb-{number % 3}"
                answer = send_request(self.sandbox, pod, f"/{self.name}{path}", method, body)
            except requests.RequestException:  # the node is down
                allowed |= {404, 409, 412}
            else:
                if answer.status_code in allowed:
                    return answer
                refusals.append(answer.text)
                if answer.status_code >= 500:
                    allowed |= {404, 409, 412}
            time.sleep(0.5)
        raise AssertionError(f"{method} /{self.name}{path}: {[*dict.fromkeys(refusals)]}")


# --- actions: each returns what must be true in the end ---


def edit(database):
    database.send("PUT", "/d0", {"_rev": database.revisions["d0"], "new": True})
    return {"/d0": {"new": True}}


def delete(database):
    database.send("DELETE", f"/d0?rev={database.revisions['d0']}")
    return {"/d0": 404}


def purge(database):
    database.send("POST", "/_purge", {"d0": [database.revisions["d0"]]})
    return {"/d0": 404}


def create_conflict(database):
    other = {"_id": "d0", "_rev": f"1-{'f' * 32}"}
    database.send("POST", "/_bulk_docs", {"docs": [other], "new_edits": False})
    return {"/d0?conflicts=true": {**other, "_conflicts": [database.revisions["d0"]]}}


def write_many(database):
    docs = [{"_id": f"new{number}"} for number in range(500)]
    database.send("POST", "/_bulk_docs", {"docs": docs})
    return {f"/{document['_id']}": document for document in docs[::50]}


def upload_slowly(database):
    seconds = random_for(database.name).uniform(1, 55)
    path = f"/{database.name}/slow/file"
    with suppress(OSError, IndexError):  # a killed node does not answer
        if send_slowly(database.sandbox, "couchdb-1", path, seconds) in (201, 202):
            return {"/slow": {"_id": "slow"}}
    return {}


def write_local(database):
    database.send("PUT", "/_local/new", {"new": True})
    return {"/_local/new": {"new": True}}


def edit_local(database):
    database.send("PUT", "/_local/old", {"new": True})  # this keeps its revision
    return {"/_local/old": {"new": True}}


def delete_local(database):
    database.send("DELETE", "/_local/old?rev=0-1")
    return {"/_local/old": 404}


def change_security(database):
    security = {"members": {"names": ["ann"], "roles": []}}
    database.send("PUT", "/_security", security)
    return {"/_security": security}


def change_limit(database):
    database.send("PUT", "/_revs_limit", 7)
    return {"/_revs_limit": 7}


def change_purge_limit(database):
    database.send("PUT", "/_purged_infos_limit", 5000)
    database.send("PUT", "/new", {})  # CouchDB saves the limit only with the next write
    return {"/_purged_infos_limit": 5000}


def add_view(database):
    view = {"map": "function (doc) { emit(doc._id) }"}
    database.send("PUT", "/_design/by", {"views": {"id": view}})
    return {"/_design/by/_view/id?limit=0": {"total_rows": database.documents}}


def compact(database):
    with suppress(requests.RequestException):  # the node is being killed
        send_request(database.sandbox, "couchdb-0", f"/{database.name}/_compact", "POST", {})
    return {"/d0": {"_id": "d0"}}


def delete_database(database):
    database.send("DELETE", "")
    return {"": 404}


def replace_database(database):
    database.send("DELETE", "")
    time.sleep(1.1)  # the time in seconds is a part of the file names

    def create():
        """If one node reports a conflict, CouchDB answers 412 although the other nodes have created
        the database (src/fabric/src/fabric_db_create.erl). So this asks whether it is empty."""
        sandbox, path = database.sandbox, f"/{database.name}"
        with suppress(requests.RequestException):  # the node is down
            send_request(sandbox, "couchdb-0", f"{path}?q=1&n=1", "PUT")
            if send_request(sandbox, "couchdb-0", path).json().get("doc_count") == 0:
                return True
        time.sleep(0.5)
        return False

    wait_until(create, 150)
    database.send("PUT", "/new", {})
    return {"/new": {"_id": "new"}, "/d0": 404, "/d1": 404}


ACTIONS: tuple[Callable[[Database], Expected], ...] = (
    edit, delete, purge, create_conflict, write_many, upload_slowly, write_local, delete_local,
    change_security, change_limit, add_view, compact, delete_database, replace_database,
    edit_local, change_purge_limit,
)  # fmt: skip


# --- the move ---


def create_databases(sandbox):
    """Creates a database for each action and phase, with its only copy on the pod ``OLD``."""
    first = create_database_on(sandbox, {sandbox.nodes[OLD].name})
    path = "/_node/_local/_dbs"
    document = ask(sandbox, "couchdb-0", f"{path}/{first}")
    content = {key: value for key, value in document.items() if key not in ("_id", "_rev")}
    names = [
        f"{action.__name__}-{phase}".replace("_", "-")
        for action in ACTIONS
        for phase in range(len(PHASES))
    ]
    docs = [{**content, "_id": name} for name in names]
    ask(sandbox, "couchdb-0", f"{path}/_bulk_docs", "POST", {"docs": docs})
    wait_until(lambda: len(ask(sandbox, OLD, "/_node/_local/_all_dbs")) > len(names))
    databases = [
        Database(sandbox, name, SIZES[number % len(SIZES)]) for number, name in enumerate(names)
    ]
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(Database.create, databases))
    return {database.name: database for database in databases}


@contextmanager
def watch(sandbox, databases):
    """Keeps the phase of each database up to date."""
    over = threading.Event()

    def look():
        is_down = (
            sandbox.nodes[OLD].name not in ask(sandbox, "couchdb-2", "/_membership")["all_nodes"]
        )
        files = "".join(
            path
            for pod in sandbox.pods
            if pod != OLD
            for path in ask(sandbox, pod, "/_node/_local/_all_dbs")
        )
        rows = ask(sandbox, "couchdb-2", "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
        for name, document in ((row["id"], row["doc"]) for row in rows if row["id"] in databases):
            pods = {host.split("@")[1].split(".")[0] for host in document["by_node"]}
            phase = FILLED if f"/{name}." in files else -1
            if pods & {*sandbox.pods} - {OLD}:
                phase = (RESTARTING if is_down else NAMED) if OLD in pods else MOVED
            databases[name].phase = max(databases[name].phase, phase)

    def work():
        while not over.wait(0.1):
            with suppress(requests.RequestException, AssertionError):  # a node is down
                look()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


@dataclass
class Drains:
    """The runs of ``drain`` in one test. ``reach`` waits until some database is in a phase."""

    sandbox: Sandbox
    reach: Callable[[int], None]
    started: list[Running] = field(default_factory=list)

    def start(self):
        self.started.append(start(self.sandbox, "drain", f"--pod={OLD}"))
        return self.started[-1]

    def find_warned(self):
        """Returns the databases that any run has named in a warning about purges."""
        text = "".join(process.read("err") for process in self.started)
        return set(re.findall(r"purge-\d", " ".join(re.findall("Documents were purged.*", text))))


def complete(process):
    ended = process.wait(900)
    ended.expect(0)


def without_disruption(drains):
    complete(drains.start())


def kill_command(drains):
    for phase in range(len(PHASES)):
        process = drains.start()
        drains.reach(phase)
        process.kill()
        process.over.wait()
    complete(drains.start())


def freeze_command(drains):
    """Another run completes the work meanwhile."""
    frozen = []
    for phase in range(2):
        frozen.append(drains.start())
        drains.reach(phase)
        frozen[-1].send_signal(signal.SIGSTOP)
    complete(drains.start())
    for process in frozen:
        process.send_signal(signal.SIGCONT)
    for process in frozen:
        process.wait(900)


def kill_nodes(drains):
    process = drains.start()
    for phase, pod in ((FILLED, "couchdb-0"), (NAMED, OLD), (MOVED, "couchdb-1")):
        drains.reach(phase)
        drains.sandbox.stop(pod, kill=True)
        drains.sandbox.start(pod)
    complete(process)


def find_wrong(database, expected):
    """Returns what is wrong on any node."""
    if not any(path in expected for path in ("", "/d1")):
        expected = {"/d1": {"_id": "d1"}, "/d4": {"_id": "d4"}, **expected}
    wrong = []
    for pod in ("couchdb-0", "couchdb-1", "couchdb-2"):
        for path, value in expected.items():
            answer = send_request(database.sandbox, pod, f"/{database.name}{path}")
            found = answer.json() if answer.ok else answer.status_code
            if isinstance(value, dict) and isinstance(found, dict):
                found = {key: found.get(key) for key in value}
            if found != value:
                wrong.append(f"{pod} /{database.name}{path}: {found}, not {value}")
    return wrong


@pytest.mark.moves
@pytest.mark.parametrize("disrupt", [without_disruption, kill_command, freeze_command, kill_nodes])
def test_every_action_in_every_phase(real_sandbox: Make, disrupt: Callable[[Drains], None]) -> None:
    sandbox = form_cluster(real_sandbox(4))
    databases = create_databases(sandbox)

    def reach(phase):
        wait_until(lambda: any(each.phase >= phase for each in databases.values()), 900)

    def act(case):
        number, name = case
        wait_until(lambda: databases[name].phase >= number % len(PHASES), 900)
        return ACTIONS[number // len(PHASES)](databases[name])

    drains = Drains(sandbox, reach)
    with watch(sandbox, databases), ThreadPoolExecutor(len(databases)) as threads:
        results = threads.map(act, enumerate(databases))
        disrupt(drains)
        expected = dict(zip(databases, results, strict=True))
    if f"purge-{NAMED}" in drains.find_warned():  # the new copy's first push can undo this purge
        expected[f"purge-{NAMED}"] = {}
    else:
        assert disrupt is kill_nodes  # only then can the old copy miss it
    time.sleep(10)  # CouchDB replicates between copies after 5 s
    assert [e for name, each in expected.items() for e in find_wrong(databases[name], each)] == []
    sandbox.scale(3)
    form_cluster(sandbox)
    ended = run(sandbox, "check", "--allow-one-copy")
    assert ended.code == 0
    # A killed run leaves the copies that it has filled, also if their database is deleted later,
    # and perhaps created again.
    problems = [p for p in ended.json["problems"] if p["severity"] == "warning"]
    deleted = {name for name, each in expected.items() if 404 in (each.get(""), each.get("/d1"))}
    assert deleted.issuperset(name for p in problems for name in p["subjects"]), problems
    assert [e for name, each in expected.items() for e in find_wrong(databases[name], each)] == []
