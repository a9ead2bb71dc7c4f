"""Sends couchdiscover's requests to real and to simulated nodes in unusual states, and compares the
responses.

``test_drift.py`` compares the results of whole commands, mostly on healthy nodes. But the simulator
has hidden faults in other states, for example while a peer was frozen. So this test takes both
kinds of nodes through maintenance modes, missing files, outages and conflicts, and sends about 50
requests in each state.

If it fails, correct the simulator. Add to ``KNOWN_DIFFERENCES`` only if no decision of
couchdiscover depends on the difference.
"""

import json
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import NamedTuple
from urllib.parse import quote, unquote

import pytest
import requests

from couchdiscover.couch.reader import CHECKPOINTS, LAST_REVISION
from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.release import version_of
from tests.support.running.processes import REAL_PASSWORD
from tests.support.running.runs import form_cluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FIRST, SECOND, THIRD = "couchdb-0", "couchdb-1", "couchdb-2"
OWN = "/_node/_local"

PATIENCE = 5
"""Seconds after which a request is recorded with the status ``NO_RESPONSE``."""
NO_RESPONSE = 0

SETUP_PATIENCE = 8
"""The same for the cluster's setup, which itself gives up after 5 s. That would be a race."""

REPLICATION_SECONDS = 12
"""Seconds that are left to internal replication, which starts up to 8 s after a write."""

COMPARED_KEYS = {
    *("doc_count", "doc_del_count", "purge_seq", "state", "status"),
    *("all_nodes", "cluster_nodes", "ok", "jobs"),
}

AWAY_FILE = "shards/00000000-ffffffff/away"
"""The file of the database that is deleted while the third node is away."""

VARYING = re.compile(r"(?<=\d-)[0-9a-f]{32}|\.\d{10}|\.couchdb\.default[a-z.]*")
"""Revision hashes and the creation times in file names, and the domain, which is only noise."""


class Call(NamedTuple):
    """A request."""

    method: str
    path: str
    body: object = None


class Reply(NamedTuple):
    """A response's status, and the parts of its body that couchdiscover could use, as JSON."""

    status: int
    content: str


class Case(NamedTuple):
    """A request in a state of the cluster, both in words."""

    state: str
    request: str


class Difference(NamedTuple):
    """A known difference. All fields are regular expressions that must match the whole value."""

    state: str
    request: str
    real_status: str
    simulated_status: str

    def covers(self, case, real, simulated):
        values = (*case, str(real.status), str(simulated.status))
        return all(map(re.fullmatch, self, values))


KNOWN_DIFFERENCES = [
    # CouchDB responds with 202 unless all members have deleted the shard map. Both mean success.
    Difference("a peer is down", "DELETE /(away|twice)", "202", "200"),
    # A range without a serving copy is an error either way. The last copy to fail decides which.
    Difference(
        "maintenance of all|both peers are down, maintenance here",
        r"(GET|PUT) /(orders|_users)(/_all_docs.*|/_shards|/_purged_infos_limit.*)?",
        "500",
        "412",
    ),
    # CouchDB fails to set this limit unless all copies serve. couchdiscover finds that out from its
    # observation, and does not send the request then (``PurgeLimit.SKIPPED``).
    Difference(
        "maintenance .*|.*peers? (is|are) .*",
        "PUT /orders/_purged_infos_limit.*",
        "0|500",
        "200",
    ),
    # CouchDB waits for a frozen member. couchdiscover concludes nothing from a creation without a
    # response: its next observation shows whether the database exists.
    Difference("a peer is frozen", "PUT /frozen", "0", "20[12]"),
    # Erlang gives up 7 s after it has begun to connect, which can be before our request. The peer
    # is unavailable either way.
    Difference("(.*, )?a peer is silent", "GET /_node/couchdb@couchdb-2/.*", "0|412", "0|412"),
    Difference("a peer is silent", "POST /_cluster_setup .*", "500", "0"),
    # Whether CouchDB has already refilled the empty file is a race.
    Difference("file is (missing|new|empty, a peer is silent)", ".*/missing.*", "200", "200"),
]


def summarize(path, status, body):
    """Returns the parts of a response's body that couchdiscover could use."""
    if status >= 400:
        reason = body.get("reason", body.get("status"))
        return body.get("error"), None if status == 412 else reason  # it could name any node
    if "_config" in path or "_system" in path:
        return None
    if "_all_dbs" in path:
        # A peer that was away can recreate the files of a deleted database, depending on a race.
        return sorted({VARYING.sub("", name) for name in body if "/" in name} - {AWAY_FILE})
    if not isinstance(body, dict) or "_revs_diff" in path or "_security" in path:
        return body
    return summarize_object(path, body)


def summarize_object(path, body):
    if "results" in body:
        rows = body["results"]
        return sorted((row["id"], len(row["changes"]), "deleted" in row) for row in rows)
    if "rows" in body:
        return sorted({summarize_row(row) for row in body["rows"]})
    if "shards" in body:  # the order of the nodes depends on the release, and the reader sorts them
        return {hash_range: sorted(names) for hash_range, names in body["shards"].items()}
    # The sequences of a clustered database are opaque.
    keys = COMPARED_KEYS if path.startswith("/_node") else COMPARED_KEYS - {"purge_seq"}
    return {key: body[key] for key in keys & body.keys()}


def summarize_row(row):
    name = re.sub(r"(shard-sync|purge-mem3)-.*", r"\1", row["key"])  # the rest comes from UUIDs
    conflicts = len((row.get("doc") or {}).get("_conflicts", ()))
    return f"{name} {row.get('error')} {row.get('value', {}).get('deleted')} {conflicts}"


def reads_of_the_node(database, file):
    """Returns the reads that a node responds to from its own files."""
    with_conflicts = "_all_docs?include_docs=true&conflicts=true"
    paths = [
        *("/", "/_up", "/_membership", OWN, f"{OWN}/_config", f"{OWN}/_system"),
        *(f"{OWN}/_all_dbs", f"{OWN}/_dbs", f"{OWN}/_dbs/{database}"),
        f"{OWN}/_dbs/_local_docs?include_docs=true",
        f"{OWN}/_dbs/_local/couchdiscover-moves",
        f"{OWN}/_dbs/{with_conflicts}&limit=500",
        f"{OWN}/_nodes/{with_conflicts}&limit=500",
        *(f"{OWN}/{file}", f"{OWN}/{file}/_security", f"{OWN}/{file}/_revs_limit"),
        f"{OWN}/{file}/_all_docs?limit=25",
        f"{OWN}/{file}/_local_docs?{CHECKPOINTS}",
        f"{OWN}/{file}/_local_docs?include_docs=true&limit=100",
        f"{OWN}/{file}/_changes?since=0&limit=1000&style=all_docs",
        f"{OWN}/{file}/_changes?since=999&limit=9&style=all_docs",
    ]
    revisions = {
        "conflicted": [f"1-{'a' * 32}", f"2-{'c' * 32}"],
        "purged": [LAST_REVISION],
        "deleted": [LAST_REVISION],
    }
    return [
        *(Call("GET", path) for path in paths),
        Call("POST", f"{OWN}/{file}/_revs_diff", revisions),
        Call("POST", f"{OWN}/{file}/_revs_diff", {}),
        Call("POST", f"{OWN}/_dbs/_all_docs", {"keys": [database, "never"]}),
        Call("POST", f"{OWN}/_dbs/{with_conflicts}", {"keys": [database]}),
    ]


def reads_of_the_cluster(database, file, peer):
    """Returns the reads that involve other nodes. They can create missing files."""
    system = ["_replicator", "_users"]
    paths = [
        f"/_cluster_setup?ensure_dbs_exist={quote(json.dumps(system))}",
        f"/_cluster_setup?ensure_dbs_exist={quote(json.dumps([*system, database]))}",
        *("/_active_tasks", "/_reshard/jobs", "/_scheduler/jobs?limit=500&skip=0"),
        "/_users/_all_docs?limit=25",
        *(f"/_node/{peer}/{path}" for path in ("_config/admins", "_config/cluster", "_dbs", file)),
        *(f"/{database}", f"/{database}/_shards", f"/{database}/_purged_infos_limit"),
        f"/{database}/_all_docs?startkey=%22_design/%22&endkey=%22_design0%22&include_docs=true",
    ]
    login = Call("POST", "/_session", {"name": "admin", "password": REAL_PASSWORD})
    return [*(Call("GET", path) for path in paths), login]


def writes(database, file, peer):
    """Returns writes that leave the state as it is."""
    deletion = {"_id": "_local/gone", "_rev": "0-1", "_deleted": True}
    return [
        Call("POST", f"/{database}/_sync_shards", {}),
        Call("PUT", f"/{database}/_purged_infos_limit", 1000),
        Call("PUT", "/_users"),
        Call("POST", "/_cluster_setup", {"action": "finish_cluster"}),
        Call("PUT", f"{OWN}/{file}/_revs_limit", 1000),
        Call("POST", f"{OWN}/{file}/_bulk_docs", {"docs": [deletion]}),
        Call("DELETE", f"{OWN}/_dbs/_local/couchdiscover-behind"),
        Call("PUT", f"{OWN}/_nodes/{peer}", {}),
        Call("DELETE", f"{OWN}/_config/couchdiscover/maintenance"),
    ]


class Tour:
    """Takes a cluster of three nodes through the states, and records the responses."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.replies: dict[Case, Reply] = {}
        self.files: dict[str, str] = {}
        """By database, the quoted path of its only file when it was first created."""

    def play(self):
        for database in ("orders", "missing", "deleted", "again", "away", "twice"):
            self.files[database] = self.create(database)
        time.sleep(REPLICATION_SECONDS)
        self.probe("healthy")
        self.maintenance_modes()
        self.missed_update()
        self.missing_files()
        self.deleted_databases()
        self.silent_peer()
        self.stopped_peers()
        self.returning_peer()
        self.lost_volume()
        return self.replies

    # -- the states

    def maintenance_modes(self):
        states = {
            "maintenance here": [FIRST],
            "maintenance of a peer": [THIRD],
            "maintenance of both peers": [SECOND, THIRD],
            "maintenance of all": [FIRST, SECOND, THIRD],
        }
        for number, (state, pods) in enumerate(states.items()):
            with self.in_maintenance(*pods):
                self.probe(state)
                self.record(state, [Call("PUT", f"/new{number}?q=1")])

    def missed_update(self):
        """The copy stays at revision 1, because it rejects an update of revision 2."""
        time.sleep(REPLICATION_SECONDS)  # so that no replication is pending that would repair it
        with self.in_maintenance(THIRD):
            revision = self.ask("PUT", "/orders/kept", self.ask("GET", "/orders/kept"))["rev"]
        self.ask("PUT", "/orders/kept?w=3", {"_rev": revision})
        stored = self.ask("GET", f"{OWN}/{self.files['orders']}/kept", pod=THIRD)["_rev"]
        case = Case("a copy has missed an update", "its revision after the next update")
        self.replies[case] = Reply(200, VARYING.sub("", stored))

    def missing_files(self):
        file = f"{OWN}/{self.files['missing']}"
        self.ask("DELETE", file)
        self.probe("file is missing", "missing", with_writes=False)
        self.ask("DELETE", file)
        self.ask("PUT", file)
        self.probe("file is new", "missing", with_writes=False)

    def deleted_databases(self):
        self.ask("DELETE", "/deleted")
        self.ask("DELETE", "/again")
        time.sleep(1.5)  # file names contain the second in which their database was created
        self.probe("database is deleted", "deleted")
        self.create("again")
        self.probe("database is created again, old file", "again")

    def silent_peer(self):
        """After the restart, the first node is no longer connected to the frozen one."""
        with self.frozen(THIRD):
            self.probe("a peer is frozen")
            self.sandbox.stop(FIRST, kill=True)
            node, path = self.sandbox.nodes[FIRST], unquote(self.files["missing"])
            if isinstance(node, Node):
                node.volume.put_file(path, File())
            else:
                (node.data / f"{path}.couch").write_bytes(b"")
            self.sandbox.start(FIRST)
            self.probe("file is empty, a peer is silent", "missing", with_writes=False)
            self.probe("a peer is silent")
        self.wait_until_connected()

    def stopped_peers(self):
        self.kill(THIRD)
        self.probe("a peer is down")
        for call in (
            Call("PUT", "/meanwhile?q=1"),
            Call("DELETE", "/away"),
            Call("DELETE", "/twice"),
            Call("PUT", "/twice?q=1"),
            Call("PUT", "/orders/_security", {"members": {"names": ["ann"]}}),
        ):
            self.record("a peer is down", [call])
            time.sleep(1)
        with self.in_maintenance(FIRST):
            self.probe("a peer is down, maintenance here")
            self.kill(SECOND)
            self.probe("both peers are down, maintenance here")
        self.probe("both peers are down")
        self.record("both peers are down", [Call("PUT", "/both?q=1")])

    def returning_peer(self):
        """The third node starts alone, and creates a database that the first has created too."""
        self.kill(FIRST)
        self.sandbox.start(THIRD)
        self.ask("PUT", "/both?q=1", pod=THIRD)
        self.sandbox.start(FIRST)
        self.sandbox.start(SECOND)
        self.wait_until_connected()
        time.sleep(REPLICATION_SECONDS)
        self.files |= {database: self.file_of(database) for database in ("meanwhile", "both")}
        self.probe("deleted while away", "away", pod=THIRD)
        self.probe("created again while away, old file", "twice", pod=THIRD)
        self.probe("created while away", "meanwhile", pod=THIRD)
        self.probe("conflicting shard maps", "both")
        self.probe("_security set while away", pod=THIRD)
        with self.frozen(THIRD):  # this comes late, because only the simulator completes it
            self.record("a peer is frozen", [Call("PUT", "/frozen")])

    def lost_volume(self):
        """The peers are stopped, because the time until they reconnect varies on real nodes."""
        for pod in self.sandbox.pods:
            self.kill(pod)
        self.sandbox.wipe(FIRST)
        self.sandbox.start(FIRST)
        # The first request for a file creates the node's own ``_users``, and requests that do so at
        # the same time fail (``ensure_users_db_exists`` in src/couch/src/couch_auth_cache.erl).
        self.ask("GET", f"{OWN}/_dbs")
        self.probe("volume is lost, no peer has connected", with_writes=False)

    # -- changes of the cluster

    def create(self, database):
        """Creates a database with each kind of document, and returns the path of its file."""
        self.ask("PUT", f"/{database}?q=1")
        names = ("kept", "deleted", "purged", "_local/mine")
        revisions = {name: self.ask("PUT", f"/{database}/{name}?w=3", {})["rev"] for name in names}
        self.ask("DELETE", f"/{database}/deleted?rev={revisions['deleted']}&w=3")
        self.ask("POST", f"/{database}/_purge?w=3", {"purged": [revisions["purged"]]})
        file = self.file_of(database)
        leaves = [{"_id": "conflicted", "_rev": f"1-{digit * 32}"} for digit in "ab"]
        for pod in self.sandbox.pods:
            self.ask("POST", f"{OWN}/{file}/_bulk_docs", {"docs": leaves, "new_edits": False}, pod)
        return file

    def file_of(self, database):
        suffix = bytes(self.ask("GET", f"{OWN}/_dbs/{database}")["shard_suffix"]).decode()
        return quote(f"shards/00000000-ffffffff/{database}{suffix}", safe="")

    @contextmanager
    def in_maintenance(self, *pods):
        path = f"{OWN}/_config/couchdb/maintenance_mode"
        for pod in pods:
            self.ask("PUT", path, "true", pod)
        yield
        for pod in pods:
            self.ask("PUT", path, "false", pod)

    @contextmanager
    def frozen(self, pod):
        node = self.sandbox.nodes[pod]
        node.freeze() if isinstance(node, Node) else node.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            node.thaw() if isinstance(node, Node) else node.send_signal(signal.SIGCONT)

    def kill(self, pod):
        self.sandbox.stop(pod, kill=True)
        time.sleep(1)  # until the peers have noticed

    def wait_until_connected(self):
        def is_connected(pod):
            self.send(Call("GET", "/orders"), pod)  # this makes a node connect to its peers
            return len(self.ask("GET", "/_membership", pod=pod)["all_nodes"]) == 3

        wait_until(lambda: all(map(is_connected, self.sandbox.pods)), pause=0.5)

    # -- requests

    def probe(self, state, database="orders", pod=FIRST, *, with_writes=True):
        """Records the responses of a node to all requests about a database."""
        file, peer = self.files[database], quote(self.sandbox.nodes[THIRD].name)
        self.record(state, reads_of_the_node(database, file), pod)
        self.record(state, reads_of_the_cluster(database, file, peer), pod)
        # This shows whether the reads have created a missing file.
        self.record(state, [Call("GET", f"{OWN}/_all_dbs?afterwards")], pod)
        if with_writes:
            self.record(state, writes(database, file, peer), pod)

    def record(self, state, calls, pod=FIRST):
        """Sends requests at the same time, so that those without a response wait together."""
        with ThreadPoolExecutor(len(calls)) as pool:
            responses = pool.map(lambda call: self.send(call, pod), calls)
        for call, (status, body) in zip(calls, responses, strict=True):
            words = [call.method, unquote(call.path), json.dumps(call.body) if call.body else ""]
            content = json.dumps(body and summarize(call.path, status, body), sort_keys=True)
            case = Case(state, VARYING.sub("", " ".join(words).strip()))
            self.replies[case] = Reply(status, VARYING.sub("", content))

    def ask(self, method, path, body=None, pod=FIRST):
        status, content = self.send(Call(method, path, body), pod, seconds=60)
        assert status != NO_RESPONSE, f"{method} {path}"
        return content

    def send(self, call, pod, seconds=PATIENCE):
        host, port = self.sandbox.address(pod)
        if (call.method, call.path) == ("POST", "/_cluster_setup"):
            seconds = max(seconds, SETUP_PATIENCE)
        try:
            response = requests.request(
                call.method,
                f"http://{host}:{port}{call.path}",
                json=call.body,
                auth=("admin", REAL_PASSWORD),
                timeout=seconds,
                proxies={"no_proxy": host},
            )
        except (requests.Timeout, requests.ConnectionError):
            return NO_RESPONSE, None
        return response.status_code, response.json()


def test_both_kinds_of_nodes_respond_alike(make_sandbox, real_home):
    ini = {"couchdb": {"uuid": "a" * 32}, "chttpd_auth": {"iterations": "10"}}
    options = {"password": REAL_PASSWORD, "version": version_of(real_home), "ini": ini, "pace": 1.0}
    sandboxes = [make_sandbox(3, real=real_home, **options), make_sandbox(3, **options)]
    for sandbox in sandboxes:
        form_cluster(sandbox).network.follow_real_time()
    with ThreadPoolExecutor() as pool:
        real, simulated = pool.map(lambda sandbox: Tour(sandbox).play(), sandboxes)
    assert real.keys() == simulated.keys()
    unknown = [
        f"{case}\n  real:      {reply}\n  simulated: {simulated[case]}"
        for case, reply in real.items()
        if reply != simulated[case]
        if not any(known.covers(case, reply, simulated[case]) for known in KNOWN_DIFFERENCES)
    ]
    assert not unknown, "\n".join([f"{len(unknown)} of {len(real)} responses differ:", *unknown])
