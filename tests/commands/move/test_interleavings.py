"""A move must not lose what clients do to a database at the worst moments, on real nodes.

Each database has its only copy on the pod that is drained. Every client action happens in every
phase of the move, all during one ``drain``. Meanwhile the command or a node is killed, or another
run takes over.
"""

import itertools
import re
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import quote

import pytest
import requests

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from tests.support.checks.guard import random_for
from tests.support.data.check import find_wrong, value_of
from tests.support.data.ledger import Ledger
from tests.support.running.processes import Running
from tests.support.running.runs import form_cluster, run
from tests.support.setups.move_trouble import send_slowly
from tests.support.setups.nodes import ask, send_request
from tests.support.setups.real_moves import MOVE_SECONDS, create_on, end_lease, start_move
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import repeating, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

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

OUTLIVED_FILE = re.compile(rf"{OLD} has a file .*: (shards/\S+/replace_database-\d\.\d+)\. ")

SLOWEST = 14
"""Seconds of the longest upload, which is just within the shortened wait for old requests."""


@dataclass
class Database:
    """A database that is moved, with few documents or with many. ``phase`` counts from 0."""

    sandbox: Sandbox
    ledger: Ledger
    name: str
    documents: int
    phase: int = -1
    revision: str = ""
    """The first revision of the document ``d0``."""
    fields: dict[str, tuple[str, object]] = field(default_factory=dict)
    """What the ledger cannot express: for a path, a field of the response and its value."""

    def create(self):
        create_on(self.sandbox, self.name, [OLD])
        self.note_existence(1)
        self.revision = self.put_many("d", self.documents)[0]["rev"]
        if self.documents == STRICT:
            self.put("_design/strict", {"validate_doc_update": REFUSE})
        self.put("_local/old", {"value": 1})

    def put(self, name, body):
        self.send("PUT", f"/{name}", body)
        self.note(name, body)

    def put_many(self, prefix, count):
        documents = [{"_id": f"{prefix}{number}"} for number in range(count)]
        rows = self.send("POST", "/_bulk_docs", {"docs": documents}).json()
        for document in documents:
            self.note(document["_id"], document)
        return rows

    def note(self, name, body):
        self.ledger.note(self.ledger.databases[self.name].contents[name], value_of(name, body))

    def note_existence(self, value):
        self.ledger.note(self.ledger.databases[self.name].existence, value)

    def send(self, method, path, body=None):
        """Repeats a request until it is acknowledged. A repeated one can find its own effect.

        Status 412 is no such effect: it refuses a limit while the copy's node is down.
        """
        allowed, refusals = {200, 201, 202}, list[str]()
        own_effect = {404, 409} if method == "DELETE" else {409}
        for number in range(300):
            try:
                pod = f"couchdb-{number % 3}"
                answer = send_request(self.sandbox, pod, f"/{self.name}{path}", method, body)
            except requests.RequestException:  # the node is down
                allowed |= own_effect
            else:
                if answer.status_code in allowed:
                    return answer
                refusals.append(answer.text)
                if answer.status_code >= 500:
                    allowed |= own_effect
            time.sleep(0.5)
        raise AssertionError(f"{method} /{self.name}{path}: {[*dict.fromkeys(refusals)]}")


# --- actions ---


def edit(database):
    database.put("d0", {"_rev": database.revision, "value": 2})


def delete(database):
    database.send("DELETE", f"/d0?rev={database.revision}")
    database.note("d0", None)


def purge(database):
    database.send("POST", "/_purge", {"d0": [database.revision]})
    database.note("d0", None)


def create_conflict(database):
    winner = {"_id": "d0", "_rev": f"1-{'f' * 32}", "value": 2}
    database.send("POST", "/_bulk_docs", {"docs": [winner], "new_edits": False})
    database.note("d0", winner)
    database.fields["/d0?conflicts=true"] = "_conflicts", [database.revision]


def write_many(database):
    database.put_many("new", 500)


def upload_slowly(database):
    seconds = random_for(database.name).uniform(1, SLOWEST)
    path = f"/{database.name}/slow/file"
    with suppress(OSError, IndexError):  # a killed node does not answer
        if send_slowly(database.sandbox, "couchdb-1", path, seconds) in (201, 202):
            database.note("slow", {"_id": "slow"})


def write_local(database):
    database.put("_local/new", {"value": 1})


def edit_local(database):
    database.put("_local/old", {"value": 2})  # this keeps its revision


def delete_local(database):
    database.send("DELETE", "/_local/old?rev=0-1")
    database.note("_local/old", None)


def change_security(database):
    database.put("_security", {"members": {"names": ["ann"], "roles": []}})


def change_limit(database):
    database.put("_revs_limit", 7)


def change_purge_limit(database):
    """CouchDB saves the limit only with the next write, so our kill of a node between the two
    undoes the action (limits.md#purge-limit-lost). The drain's own restart keeps the process."""

    def processes():
        return [node.pid for node in database.sandbox.nodes.values()]

    for name in (f"new-{number}" for number in itertools.count()):
        database.put("_purged_infos_limit", 5000)
        before = processes()
        database.put(name, {"value": 1})
        if processes() == before:
            return


def add_view(database):
    database.put("_design/by", {"views": {"id": {"map": "function (doc) { emit(doc._id) }"}}})
    database.fields["/_design/by/_view/id?limit=0"] = "total_rows", database.documents


def compact(database):
    with suppress(requests.RequestException):  # the node is being killed
        send_request(database.sandbox, "couchdb-0", f"/{database.name}/_compact", "POST", {})


def delete_database(database):
    database.send("DELETE", "")
    database.note_existence(None)
    database.fields[""] = "db_name", None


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
    for name in [*database.ledger.databases[database.name].contents]:
        database.note(name, None)
    database.put("new", {"value": 1})


ACTIONS = (
    edit, delete, purge, create_conflict, write_many, upload_slowly, write_local, delete_local,
    change_security, change_limit, add_view, compact, delete_database, replace_database,
    edit_local, change_purge_limit,
)  # fmt: skip


# --- the move ---


def create_databases(sandbox, ledger):
    """Creates a database for each action and phase, with its only copy on the pod ``OLD``."""
    names = [f"{action.__name__}-{phase}" for action in ACTIONS for phase in PHASES]
    databases = {
        name: Database(sandbox, ledger, name, SIZES[number % len(SIZES)])
        for number, name in enumerate(names)
    }
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(Database.create, databases.values()))
    return databases


def update_phases(sandbox, databases):
    with suppress(requests.RequestException, AssertionError):  # a node is down
        connected = ask(sandbox, "couchdb-2", "/_membership")["all_nodes"]
        is_down, staying = sandbox.nodes[OLD].name not in connected, {*sandbox.pods} - {OLD}
        files = str([ask(sandbox, pod, "/_node/_local/_all_dbs") for pod in staying])
        rows = ask(sandbox, "couchdb-2", "/_node/_local/_dbs/_all_docs?include_docs=true")["rows"]
        for name, document in ((row["id"], row["doc"]) for row in rows if row["id"] in databases):
            pods = {host.split("@")[1].split(".")[0] for host in document["by_node"]}
            phase = FILLED if f"/{name}." in files else -1
            if pods & staying:
                phase = (RESTARTING if is_down else NAMED) if OLD in pods else MOVED
            databases[name].phase = max(databases[name].phase, phase)


@dataclass
class Drains:
    """The runs of ``drain`` in one test. ``reach`` waits until some database is in a phase."""

    sandbox: Sandbox
    reach: Callable[[int], None]
    started: list[Running] = field(default_factory=list)

    def start(self):
        self.started.append(start_move(self.sandbox, "drain", f"--pod={OLD}"))
        return self.started[-1]

    def finish(self, process):
        """Expects success, after following the advice for a file that has missed its deletion.

        That file stays (``Limit.FILES_STAY``). Once a new database has its name, nothing shows that
        its documents were deleted on purpose, so the drain refuses (``Limit.PARTIAL_COPY``).
        """
        ended = process.wait(MOVE_SECONDS)
        while match := OUTLIVED_FILE.search(ended.last_line):
            ask(self.sandbox, OLD, f"/_node/_local/{quote(match[1], safe='')}", "DELETE")
            ended = self.start().wait(MOVE_SECONDS)
        ended.expect(0)

    def find_warned(self):
        """Returns the databases that any run has named in a warning about purges."""
        text = "".join(process.read("err") for process in self.started)
        return set(re.findall(r"purge-\d", " ".join(re.findall("Documents were purged.*", text))))


def freeze_and_kill_command(drains):
    """Until it continues, a frozen run is like a killed one. Other runs complete its work."""
    frozen = []
    for phase in (FILLED, NAMED):
        frozen.append(drains.start())
        drains.reach(phase)
        frozen[-1].send_signal(signal.SIGSTOP)
    for phase in (RESTARTING, MOVED):
        process = drains.start()
        drains.reach(phase)
        process.kill()
        process.over.wait()
        end_lease(drains.sandbox)
    drains.finish(drains.start())
    for process in frozen:
        process.send_signal(signal.SIGCONT)
    for process in frozen:
        process.wait(MOVE_SECONDS)


def kill_nodes(drains):
    process = drains.start()
    for phase, pod in ((FILLED, "couchdb-0"), (NAMED, OLD), (MOVED, "couchdb-1")):
        drains.reach(phase)
        drains.sandbox.stop(pod, kill=True)
        drains.sandbox.start(pod)
    drains.finish(process)


def assert_nothing_is_lost(sandbox, ledger, databases):
    def get(pod, path):
        answer = send_request(sandbox, pod, path)
        assert answer.status_code in (200, 404), f"{pod} {path}: {answer.text}"
        return answer.json() if answer.ok else {}

    for pod in ("couchdb-0", "couchdb-1", "couchdb-2"):
        assert [*map(str, find_wrong(ledger, pod, partial(get, pod)))] == []
        for name, database in databases.items():
            for path, (key, value) in database.fields.items():
                assert get(pod, f"/{name}{path}").get(key) == value, (pod, name)


@pytest.mark.parametrize("disrupt", [freeze_and_kill_command, kill_nodes])
def test_every_action_in_every_phase(real_sandbox, disrupt):
    sandbox, ledger = form_cluster(real_sandbox(4)), Ledger()
    databases = create_databases(sandbox, ledger)

    def reach(phase):
        """A database that is created again on another pod only seems to have moved."""
        moving = [each for name, each in databases.items() if "replace" not in name]
        wait_until(lambda: any(each.phase >= phase for each in moving), MOVE_SECONDS)

    def act(action, phase):
        database = databases[f"{action.__name__}-{phase}"]
        wait_until(lambda: database.phase >= phase, MOVE_SECONDS, pause=0.2)
        action(database)

    drains, watch = Drains(sandbox, reach), partial(update_phases, sandbox, databases)
    with repeating({watch: 0.1}), ThreadPoolExecutor(len(databases)) as threads:
        clients = [threads.submit(act, action, phase) for action in ACTIONS for phase in PHASES]
        disrupt(drains)
        for client in clients:
            client.result()
    if f"purge-{NAMED}" in drains.find_warned():  # the new copy's first push can undo this purge
        ledger.databases[f"purge-{NAMED}"].contents["d0"].is_abandoned = True
    else:
        assert disrupt is kill_nodes  # only then can the old copy miss it
    time.sleep(10)  # CouchDB replicates between copies after 5 s
    assert_nothing_is_lost(sandbox, ledger, databases)
    sandbox.scale(3)
    ended = run(form_cluster(sandbox), "check", "--allow-one-copy").expect(0)
    # A killed run leaves the copies that it has filled, also if their database is deleted later,
    # and perhaps created again.
    problems = [p for p in ended.json["problems"] if p["severity"] == "warning"]
    assert all("_database-" in name for p in problems for name in p["subjects"]), problems
    assert_nothing_is_lost(sandbox, ledger, databases)
