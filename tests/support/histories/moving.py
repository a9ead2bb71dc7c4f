"""Clients and a referee for histories in which copies move between real nodes.

A seed writes checkpoints, and a repeated purge removes documents behind them, but CouchDB and
``check`` both trust checkpoints. So the referee reads every revision of every copy, and compares
each copy's view with one that it has just built.
"""

import itertools
import random
import re
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import requests

from couchdiscover.couch.shards import has_hash
from couchdiscover.net.workers import batches
from couchdiscover_sandbox.real import RealNode
from tests.support.data.client import Client, over_http, path_of
from tests.support.data.excuses import Limit
from tests.support.data.ledger import Ledger, Write
from tests.support.data.undone_purges import Sample, has_undone_purge
from tests.support.running.processes import Running
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.pod_exec import STDIN
from tests.support.setups.real_moves import MOVE_SECONDS, create_on, start_move, wait_for_kill
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import repeating, wait_until

FIRST = "couchdb-0"
MAP = "function (doc) { emit(doc._id, doc._rev) }"

KEPT = 100
"""How many documents no client ever changes, so that each read of the view must return them."""

PURGED_EARLY = 1240
"""How many purges each range has at the start. CouchDB remembers 1,000, and sends 500 at once."""

CONFLICT = f"1-{'0' * 32}"
"""The losing revision of each document ``merged-…``, until a client purges it."""

PURGED_LATER = 400
"""How many documents the clients can purge. All copies have them from the start, because CouchDB
itself often brings back a document that is purged right after a write."""

BEFORE_SHARD_FILE = b"-shard-"
"""A part of the line that a target gets when the state of the shard file to copy is settled."""

SETTLING_SECONDS = 120
"""How long CouchDB may take to make the copies equal, on a busy machine."""

WITHOUT_VIEW_COMPACTION = {"smoosh.ratio_views": {"min_size": str(2**40)}}
"""Settings for the nodes. After 5 minutes, CouchDB would compact the view, which can skip a purge
even without a move (``Behaviour.VIEW_COMPACTION_SKIPS_PURGES``)."""


class Clients:
    """Write, update, delete, purge, read the view and follow the feed of one database."""

    def __init__(self, sandbox: Sandbox, database: str) -> None:
        self.pods = [FIRST]
        """The pods through which they send their requests."""
        self.followed: dict[str, set[str]] = {}
        """The revisions that the feed has shown."""
        self.conflicts = set[str]()
        """The documents that also have the revision ``CONFLICT``."""
        self.purges: dict[str, tuple[str, float]] = {}
        """For each document, the last revision that was purged, and when the request was sent."""
        self.faults: list[str] = []
        self.purges_often = True
        """Whether the everyday changes include purges, which keep a move from ending."""
        send = over_http(sandbox, lambda: random.choice(self.pods), 60)
        self._client, self._database = Client(Ledger(), send, self.faults.append), database
        self.documents = self._client.ledger.databases[database].contents
        self._resolved = list[str]()
        self._since, self._numbers, self._writing = "0", itertools.count(), threading.RLock()

    def add(self, kind: str, count: int) -> None:
        """Creates documents whose names begin with ``kind``."""
        self.write([f"{kind}-{next(self._numbers)}" for _ in range(count)])

    def live(self, kind: str) -> list[str]:
        """Returns the documents of a kind that certainly exist, and that were never purged."""
        with self._writing:
            own = (each for each in self.documents.items() if each[0].startswith(kind))
            return sorted(name for name, one in own if one.exists and not one.was_purged)

    def write(self, names: list[str], **fields: object) -> None:
        """Writes these documents in one request, except those with an uncertain revision."""
        with self._writing:
            self._client.write_batch(self._database, self._certain(names), **fields)

    def purge(self, names: list[str]) -> list[str]:
        """Purges documents, and returns those whose purge was acknowledged."""
        with self._writing:
            if names := self._certain(names):
                now = time.monotonic()
                self.purges |= {name: (self.documents[name].revision, now) for name in names}
                self._client.purge(self._database, names)
                print(f"{time.strftime('%X')} purged from {names[0]} to {names[-1]}")  # noqa: T201
            return self._certain(names)

    def create_again(self, names: list[str]) -> None:
        """Creates a third of these purged documents as they were, and a third with other content.

        The former get the purged revisions again, so that a repeated purge removes them.
        """
        for remainder, value in enumerate([1, "again"]):
            chosen = [name for name in names if int(name.partition("-")[2]) % 3 == remainder]
            self.write(chosen, value=value)

    def change_ten(self) -> list[str]:
        """Updates and deletes the last documents that can be purged, and returns their names."""
        with self._writing:
            names = self.live("purged")[-10:]
            self.write(names[:5])
            self.write(names[5:], _deleted=True)
            return names

    def add_conflicts(self, names: list[str]) -> None:
        documents = [{"_id": name, "_rev": CONFLICT} for name in names]
        assert self._send("/_bulk_docs", {"docs": documents, "new_edits": False}) == []
        self.conflicts.update(names)

    def purge_conflicts(self, count: int) -> None:
        """Purges the losing revisions of some documents, and updates those of the previous call.

        An immediate update can overtake the purge on a copy, which then brings the revision back.
        """
        with self._writing:
            self.write(self._resolved)
            names = self._resolved = self._certain(sorted(self.conflicts))[:count]
            self.purges |= dict.fromkeys(names, (CONFLICT, time.monotonic()))
            if names and self._send("/_purge", {name: [CONFLICT] for name in names}):
                self.conflicts.difference_update(names)
            for name in self.conflicts.intersection(names):
                self.documents[name].is_abandoned = True

    def wear_out(self) -> None:
        """Updates four old documents so often that CouchDB forgets their present revisions, and
        deletes three of them."""
        with self._writing:
            unchanged = [name for name in self.live("old") if len(self.documents[name].writes) == 1]
            for number, name in enumerate(unchanged[:4]):
                register, deletes = self.documents[name], number > 0
                ids = [f"{random.getrandbits(128):032x}" for _ in range(1100)]
                ids.append(register.revision.removeprefix("1-"))
                revisions = {"start": len(ids), "ids": ids}
                body = {"_id": name, "_deleted": deletes, "_revisions": revisions, "value": 2}
                write = register.add(Write(None if deletes else 2, time.monotonic()))
                if self._send("/_bulk_docs", {"docs": [body], "new_edits": False}) is not None:
                    register.revision, write.acknowledged = f"{len(ids)}-{ids[0]}", time.monotonic()

    def burst(self) -> None:
        """Changes every range in every way, and lets the source count more updates than a copy."""
        with self._writing:
            self.add("new", 20)
            for _ in range(10):
                self.write(self.live("hot"))
            self.write(self.live("new")[:5], _deleted=True)
            self.create_again(self.purge(self.live("purged")[:10]))

    def change(self) -> None:
        """Makes one round of the everyday changes."""
        with self._writing:
            self.write([f"new-{next(self._numbers)}", *self.live("hot")[:1]])
            if random.random() < 0.2:
                self.write(self.live("new")[:1], _deleted=True)
            if self.purges_often and random.random() < 0.1:
                self.create_again(self.purge(self.live("purged")[:1]))
            if self.purges_often and random.random() < 0.03:
                self.purge_conflicts(1)

    def read_view(self) -> None:
        view = self._send('/_design/by/_view/all?startkey="kept"&endkey="kept~"')
        if view and "error" not in view and len(view["rows"]) != KEPT:
            self.faults.append(f"the view had {len(view['rows'])} rows instead of {KEPT}")

    def follow(self) -> None:
        feed = self._send(f"/_changes?style=all_docs&since={self._since}")
        if feed and "last_seq" in feed:
            self._since = feed["last_seq"]
            for row in feed["results"]:
                self.followed.setdefault(row["id"], set()).update(c["rev"] for c in row["changes"])

    def _certain(self, names: list[str]) -> list[str]:
        return [name for name in names if self.documents[name].is_certain]

    def _send(self, path: str, body: object = None) -> Any:
        """Returns the body of a response, or None without one that a quorum has confirmed."""
        method = "GET" if body is None else "POST"
        status, answer = self._client.send(method, path_of(self._database) + path, body)
        return answer if status in (200, 201) else None


class Database:
    """One scenario of a history: a database, its clients, and the referee of its copies."""

    def __init__(self, name: str, *pods_by_range: Sequence[str], purges: bool) -> None:
        """Without ``purges``, no client ever purges, so that the copies can be seeded."""
        self.name, self.has_purges = f"shop/{name}$", purges
        self._pods_by_range, self._is_compacting = pods_by_range, False
        self._compacted = dict[str, tuple[set[str], int]]()
        """For each file's UUID, all UUIDs and its number of purges at its last compaction."""
        self._samples = defaultdict[str, list[Sample]](list)
        """The states of each file, by its UUID."""

    def create(self, sandbox: Sandbox) -> None:
        """Writes the documents, and makes the first purges."""
        self._sandbox, self.clients = sandbox, Clients(sandbox, self.name)
        clients, q = self.clients, len(self._pods_by_range)
        create_on(sandbox, self.name, *self._pods_by_range)
        self._put_designs("by", MAP)
        purged = {"merged": 100, "purged": q * PURGED_EARLY + PURGED_LATER}
        others = purged if self.has_purges else {"plain": q * 500}
        for kind, count in {"kept": KEPT, "hot": 4 * q, "old": 100, **others}.items():
            clients.add(kind, count)
        clients.add_conflicts(clients.live("merged"))
        self.wait_for_checkpoints()
        self.files()  # takes the samples from before the first purges
        if self.has_purges:
            clients.purge_conflicts(20)
            early = batches(clients.live("purged")[: q * PURGED_EARLY], 40)
            names = [name for batch in early for name in clients.purge([*batch])]
            self.wait_for_checkpoints()
            clients.create_again(names)
            clients.purge_conflicts(0)
            self.wait_for_checkpoints()
        self._read_views("by")
        for pod, path in self._copies()[1:] if self.has_purges else ():
            ask(sandbox, pod, f"{path}/_compact", "POST", {})  # it now remembers fewer purges

    # --- events ---

    def compact_one(self) -> None:
        """Compacts a random file, unless nothing was purged and no file was created since its last
        turn. Begins with the first new file, which then has purges that are about to be forgotten.
        """
        with suppress(AssertionError, KeyError, requests.RequestException):  # a node can be down
            files = self.files()
            self._is_compacting |= len(files) > len(self._copies())
            for (pod, path), uuid in random.sample([*files.items()], len(files)):
                state = {*files.values()}, self._samples[uuid][-1].purge_seq
                if self._is_compacting and self._compacted.get(uuid) != state:
                    ask(self._sandbox, pod, f"{path}/_compact", "POST", {})
                    self._compacted[uuid] = state
                    return

    def delete_old_files(self) -> None:
        """Deletes the files that the shard map lacks, whose purged documents block a return."""
        for pod, path in {*self.files()} - {*self._copies()}:
            send_request(self._sandbox, pod, path, "DELETE")

    def disturb(self) -> None:
        """Changes much, and lets all copies index it, replicate it, and compact."""
        self.clients.burst()
        self.clients.wear_out()
        with suppress(AssertionError):  # a node can be restarting
            self._read_views("by")
            self._synchronize()
            for pod, path in self._copies():
                ask(self._sandbox, pod, f"{path}/_compact", "POST", {})
        time.sleep(1)

    def wait_for_checkpoints(self) -> None:
        """Waits until the copies are right, and have replicated to each other."""
        faults = self._lasting_wrong_revisions(SETTLING_SECONDS)
        assert not faults, faults
        self.wait_for_replication()

    def wait_for_replication(self) -> None:
        """Waits until CouchDB has no replications queued, which could bring a purged document back.

        CouchDB does not count the first batch of a replication, so one can still be running.
        """
        self._synchronize()

        def backlog(pod: str) -> int:
            return int(
                ask(self._sandbox, pod, "/_node/_local/_system")["internal_replication_jobs"]
            )

        time.sleep(1)
        wait_until(lambda: not any(map(backlog, self._sandbox.pods)), pause=0.5)

    # --- the referee ---

    def find_faults(self, seconds: float = SETTLING_SECONDS) -> list[str]:
        """Returns what is wrong, once CouchDB has had time to replicate. Stop the clients first."""
        clients = self.clients
        self._synchronize()
        faults = [*self._lasting_wrong_revisions(seconds), *clients.faults]
        self._put_designs("again", f"{MAP} // another signature")
        old, new = self._read_views("by"), self._read_views("again")
        for copy in old:
            extra, missing = [*old[copy] - new[copy]][:5], [*new[copy] - old[copy]][:5]
            if extra or missing:
                faults.append(f"wrong view in {copy}: {extra=}, {missing=}")
        clients.follow()
        certain = {name: one.revision for name, one in clients.documents.items() if one.is_certain}
        for name, revision in certain.items():
            if revision and revision not in clients.followed.get(name, ()):
                faults.append(f"the feed has skipped {name}")
        # How many new documents get only status 202 depends on how long the moves take.
        others = {name for name in clients.documents if not name.startswith("new-")}
        if len(others - certain.keys()) > len(others) / 10 or certain.keys() <= others:
            faults.append("too little was acknowledged")
        return faults

    def leftovers(self) -> list[str]:
        """Returns the staged files, and the local documents of moves in the mapped copies."""
        nodes = [node for node in self._sandbox.nodes.values() if isinstance(node, RealNode)]
        found = [str(path) for node in nodes for path in node.data.glob(".delete/couchdiscover*")]
        for pod, path in self._copies():
            rows = ask(self._sandbox, pod, f"{path}/_local_docs?include_docs=true")["rows"]
            ours = (row for row in rows if "couchdiscover" in str([row["id"], *row["doc"]]))
            found += (f"{row['id']} on {pod}" for row in ours)
        return found

    def _lasting_wrong_revisions(self, seconds: float) -> list[str]:
        deadline = time.monotonic() + seconds
        while (faults := self._wrong_revisions()) and time.monotonic() < deadline:
            time.sleep(2)
        return faults

    def _wrong_revisions(self) -> list[str]:
        """Compares revisions instead of values, which would show no conflict and no tombstone."""
        faults, by_path = list[str](), dict[str, dict[str, list[str]]]()
        changes = {
            (pod, path): ask(self._sandbox, pod, f"{path}/_changes?style=all_docs")["results"]
            for pod, path in self._copies()
        }
        for (pod, path), rows in changes.items():
            leaves = {row["id"]: sorted(leaf["rev"] for leaf in row["changes"]) for row in rows}
            if by_path.setdefault(path, leaves) != leaves:
                faults.append(f"unequal revisions in {path} on {pod}")
            for name, register in self.clients.documents.copy().items():
                wanted = [CONFLICT] if name in self.clients.conflicts else []
                wanted += filter(None, [register.revision])
                found = leaves.get(name, [])
                if found == wanted or not (_stores(path, name) and register.is_certain):
                    continue
                purged, sent = self.clients.purges.get(name, ("", 0))
                if found == sorted([purged, *wanted]) and self._is_undone(name, sent, changes):
                    print(f"{Limit.PURGE_UNDONE}: {name} on {pod}")  # noqa: T201
                else:
                    faults.append(f"wrong revisions of {name} on {pod}: {found}, not {wanted}")
        return faults

    def _is_undone(self, name: str, sent: float, changes: Mapping[tuple[str, str], Any]) -> bool:
        copies = [
            (self._samples[ask(self._sandbox, *copy)["uuid"]], row["seq"])
            for copy, rows in changes.items()
            for row in rows
            if row["id"] == name
        ]
        return has_undone_purge(sent, copies)

    # --- the copies ---

    def owners(self) -> set[str]:
        """Returns the pods with a mapped copy."""
        return {pod for pod, _ in self._copies()}

    def files(self) -> dict[tuple[str, str], str]:
        """Returns the UUID of each file, mapped or not, by its pod and the path of its URL."""
        uuids, paths = {}, {path for _, path in self._copies()}
        for place in itertools.product([*self._sandbox.existing], paths):
            if (answer := send_request(self._sandbox, *place)).ok:
                info = answer.json()
                uuids[place] = info["uuid"]
                sample = Sample(time.monotonic(), info["update_seq"], info["purge_seq"])
                self._samples[info["uuid"]].append(sample)
        return uuids

    def _copies(self) -> list[tuple[str, str]]:
        """Returns the pod and the URL's path of each mapped copy, without the placeholders."""
        name = path_of(self.name)[1:]
        shard_map = ask(self._sandbox, FIRST, f"/_node/_local/_dbs/{name}")
        name += bytes(shard_map["shard_suffix"]).decode()
        return [
            (pod, f"/_node/_local/shards%2F{range_}%2F{name}")
            for range_, owners in shard_map["by_range"].items()
            for pod, node in self._sandbox.nodes.items()
            if node.name in owners
        ]

    def _synchronize(self) -> None:
        ask(self._sandbox, FIRST, f"{path_of(self.name)}/_sync_shards", "POST")

    def _put_designs(self, name: str, function: str) -> None:
        """Defines a view in each range, because only then can a single copy be asked for it.

        Design documents with equal views share one index.
        """
        copies, design = self._copies(), {"views": {"all": {"map": function}}}
        for id_ in {f"_design/{name}", *(_design_in(path, name) for _, path in copies)}:
            put(self._sandbox, FIRST, f"{path_of(self.name)}/{id_}", design)
        designs = [(pod, f"{path}/{_design_in(path, name)}") for pod, path in copies]
        wait_until(lambda: all(send_request(self._sandbox, *each).ok for each in designs))

    def _read_views(self, name: str) -> dict[tuple[str, str], set[str]]:
        views = {}
        for pod, path in self._copies():
            view = ask(self._sandbox, pod, f"{path}/{_design_in(path, name)}/_view/all")
            views[pod, path] = {f"{row['key']} {row['value']}" for row in view["rows"]}
        return views


class History:
    """A cluster whose databases move in the same runs, and what can happen to it."""

    def __init__(self, sandbox: Sandbox, *databases: Database, patches: str = "") -> None:
        self.sandbox, self.databases = form_cluster(sandbox), databases
        self._patches = f"seed_small_files {patches}"
        for pod in sandbox.pods:  # an index is otherwise saved only 5 s after an update
            put(sandbox, pod, "/_node/_local/_config/query_server_config/commit_freq", "0")
        with ThreadPoolExecutor() as threads:
            list(threads.map(partial(Database.create, sandbox=sandbox), databases))

    def start(self, *words: str, patches: str = "", purges_often: bool = False) -> Running:
        """Starts a command. During each seed, much changes, and all copies are compacted."""

        def disturb(_: bytes) -> None:
            for database in self.databases:
                if not database.has_purges:
                    database.disturb()

        for database in self.databases:
            database.clients.purges_often = purges_often
        self.sandbox.api.exec.clear()
        self.sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, disturb, times=100)
        return start_move(self.sandbox, *words, patches=f"{self._patches} {patches}")

    def kill(self, *words: str, patches: str) -> None:
        """Runs a command until one of these patches kills it."""
        wait_for_kill(self.sandbox, self.start(*words, patches=patches))

    def move(self, *words: str) -> str:
        """Runs a command with ``--copy-files``, again if it asks for a pause of the purges, and
        returns the log. It must seed exactly the databases that no client purges."""
        before = [database.owners() for database in self.databases]
        ended = self.start(*words, "--copy-files", purges_often=True).wait(MOVE_SECONDS)
        log = ended.err
        if "Pause the purges" in log:
            ended = self.start(*words, "--copy-files").wait(MOVE_SECONDS)
            log += ended.err
        # After a failure, this shows which purges came during a move.
        print(re.sub(".* DEBUG .*\n", "", log))  # noqa: T201
        ended.expect(0)
        refusals = re.findall("Cannot copy .*", log)
        assert all("has had purges" in line for line in refusals)
        seeds = re.findall("Copied the files of .*", log)
        for database, owners in zip(self.databases, before, strict=True):
            if database.owners() != owners:
                assert (database.name in str(refusals)) is database.has_purges, refusals
                assert (database.name in str(seeds)) is not database.has_purges, seeds
        return log

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Lets the clients work, and compacts any copy at any moment."""
        pauses = {}
        for database in self.databases:
            clients = database.clients
            pauses |= {clients.change: 0.3, clients.read_view: 2, clients.follow: 1}
            pauses[database.compact_one] = 2
        with repeating(pauses):
            yield

    def take_each_node_down(self) -> None:
        """Lets each node miss some writes, which only internal replication can bring.

        A compaction that the stop interrupts is discarded, because CouchDB would resume it and undo
        the missed purges (``Behaviour.RESUMED_COMPACTION_UNDOES_PURGES``).
        """
        pods, all_clients = self.sandbox.pods, [database.clients for database in self.databases]
        for pod in reversed(pods):
            for database in self.databases:
                database.wait_for_replication()  # a new copy first offers all its documents
            for clients in all_clients:
                clients.pods = [other for other in pods if other != pod]
            self.sandbox.stop(pod)
            for file in self.sandbox.nodes[pod].data.glob("shards/**/*.compact.*"):
                file.unlink()
            for clients in all_clients:
                clients.add("new", 10)
                clients.purge(clients.live("purged")[:4])
            self.sandbox.start(pod)
            wait_until(self._is_connected)
        for clients in all_clients:
            clients.pods = [FIRST]

    def _is_connected(self) -> bool:
        answers = (ask(self.sandbox, pod, "/_membership") for pod in self.sandbox.pods)
        return all(answer["all_nodes"] == answer["cluster_nodes"] for answer in answers)


def _stores(path: str, name: str) -> bool:
    """Whether a document belongs to the range of the file with this path."""
    return has_hash(path.split("%2F")[1], name, partitioned=False)


def _design_in(path: str, prefix: str) -> str:
    names = (f"_design/{prefix}{number}" for number in itertools.count())
    return next(name for name in names if _stores(path, name))
