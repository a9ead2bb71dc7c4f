"""Clients and a referee for histories in which copies move between real nodes.

A seed writes checkpoints, and a repeated purge removes documents behind them, but CouchDB and
``check`` both trust checkpoints. So the referee reads every revision of every copy, and compares
each copy's view with one that it has just built.
"""

import itertools
import random
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

import requests

from couchdiscover.couch.shards import has_hash
from couchdiscover_sandbox.real import RealNode
from tests.support.running.processes import Result, Running
from tests.support.running.runs import form_cluster, start
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.pod_exec import STDIN
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import repeating, wait_until

FIRST = "couchdb-0"
DATABASE = "/shop%2Forders$"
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
even without a move (findings/couchdb-view-compaction-skips-purges.sh)."""

Leaves = dict[str, list[str]]


class Clients:
    """Write, update, delete, purge, read the view and follow the feed, and remember the results."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self.pods = [FIRST]
        """The pods through which they send their requests."""
        self.revisions: dict[str, str | None] = {}
        """The last acknowledged revision of each document, or None after a purge."""
        self.doubtful = set[str]()
        """The documents with a write that was not acknowledged. They are not changed again."""
        self.followed: dict[str, set[str]] = {}
        """The revisions that the feed has shown."""
        self.conflicts = set[str]()
        """The documents that also have the revision ``CONFLICT``."""
        self.faults: list[str] = []
        self.purges_often = True
        """Whether the everyday changes include purges, which keep a move from ending."""
        self._since = "0"
        self._numbers = itertools.count()
        self._live, self._purged = set[str](), set[str]()
        self._writing = threading.RLock()

    def new_names(self, kind: str, count: int) -> list[str]:
        return [f"{kind}-{next(self._numbers)}" for _ in range(count)]

    def live(self, kind: str) -> list[str]:
        with self._writing:
            return sorted(name for name in self._live - self.doubtful if name.startswith(kind))

    def write(self, names: list[str], **fields: object) -> None:
        """Creates or updates these documents in one request."""
        with self._writing:
            names = [name for name in names if name not in self.doubtful]
            known = {name: {"_rev": self.revisions[name]} for name in self._live & {*names}}
            documents = [{"_id": name, **known.get(name, {}), **fields} for name in names]
            self.doubtful.update(names)
            for row in self._send("/_bulk_docs", {"docs": documents}) or ():
                if row.get("ok"):
                    self.revisions[row["id"]] = row["rev"]
                    self.doubtful.remove(row["id"])
                    (self._live.discard if "_deleted" in fields else self._live.add)(row["id"])
                elif row["error"] == "conflict" and row["id"] not in self._purged:
                    self.faults.append(f"a false conflict for {row['id']}")

    def purge(self, count: int) -> list[str]:
        """Purges documents that were never purged before, and returns their names."""
        with self._writing:
            names = [name for name in self.live("purged") if name not in self._purged][:count]
            self._purged.update(names)
            if not self._purge({name: [self.revisions[name]] for name in names}):
                return []
            self.revisions |= dict.fromkeys(names)
            self._live.difference_update(names)
            return names

    def create_again(self, names: list[str]) -> None:
        """Creates a third of these purged documents as they were, and a third with other content.

        The former get the purged revisions again, so that a repeated purge removes them.
        """
        for remainder, fields in enumerate([{}, {"again": True}]):
            chosen = (name for name in names if int(name.partition("-")[2]) % 3 == remainder)
            self.write([*chosen], **fields)

    def purge_newer_revisions(self) -> None:
        """Changes documents, purges the result, and creates them again as they were at first."""
        with self._writing:
            for fields in ({"changed": True}, {"_deleted": True}):
                names = [name for name in self.live("purged") if name not in self._purged][:5]
                self._purged.update(names)
                self.write(names, **fields)
                if self._purge({name: [self.revisions[name]] for name in names}):
                    self.revisions |= dict.fromkeys(names)
                    self._live.difference_update(names)
                    self.write(names)

    def add_conflicts(self, names: list[str]) -> None:
        documents = [{"_id": name, "_rev": CONFLICT} for name in names]
        assert self._send("/_bulk_docs", {"docs": documents, "new_edits": False}) == []
        self.conflicts.update(names)

    def purge_conflicts(self, count: int) -> list[str]:
        """Purges the losing revisions of some documents, updates these, and returns their names."""
        with self._writing:
            names = sorted(self.conflicts - self.doubtful)[:count]
            if self._purge({name: [CONFLICT] for name in names}):
                self.conflicts.difference_update(names)
                self.write(names, merged=True)
            return names

    def _purge(self, revisions: Mapping[str, list[str | None]]) -> bool:
        self.doubtful.update(revisions)
        if is_acknowledged := bool(revisions and self._send("/_purge", revisions)):
            self.doubtful.difference_update(revisions)
        return is_acknowledged

    def change_beyond_history(self, name: str, *, deletes: bool) -> None:
        """Updates a document so often that CouchDB forgets its present revision."""
        with self._writing:
            position, _, present = str(self.revisions[name]).partition("-")
            history = [*(f"{random.getrandbits(128):032x}" for _ in range(1100)), present]
            revisions = {"start": int(position) + len(history) - 1, "ids": history}
            document = {"_id": name, "_deleted": deletes, "_revisions": revisions}
            self.doubtful.add(name)
            self._live.remove(name)  # also if it still exists, so that it is not chosen again
            if self._send("/_bulk_docs", {"docs": [document], "new_edits": False}) is not None:
                self.revisions[name] = f"{revisions['start']}-{history[0]}"
                self.doubtful.remove(name)

    def burst(self) -> None:
        """Changes every range in every way, and lets the source count more updates than a copy."""
        with self._writing:
            self.write(self.new_names("new", 20))
            for _ in range(10):
                self.write(self.live("hot"))
            self.write(self.live("new")[:5], _deleted=True)
            self.create_again(self.purge(10))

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

    def change(self) -> None:
        """Makes one round of the everyday changes."""
        with self._writing:
            self.write([*self.new_names("new", 1), *self.live("hot")[:1]])
            if random.random() < 0.2:
                self.write(self.live("new")[:1], _deleted=True)
            if self.purges_often and random.random() < 0.1:
                self.create_again(self.purge(1))
            if self.purges_often and random.random() < 0.03:
                self.purge_conflicts(1)

    def _send(self, path: str, body: object = None) -> Any:
        """Returns the body of a response, or None without one that a quorum has confirmed."""
        method, pod = "GET" if body is None else "POST", random.choice(self.pods)
        with suppress(requests.RequestException):
            response = send_request(self._sandbox, pod, DATABASE + path, method, body, 60)
            return response.json() if response.status_code in (200, 201) else None
        return None


class History:
    """A cluster with one database, its clients, and what can happen to them."""

    def __init__(
        self, sandbox: Sandbox, *, q: int, purges: bool, n: int = 3, patches: str = ""
    ) -> None:
        """Without ``purges``, no client ever purges, so that the copies can be seeded."""
        self.sandbox, self.clients = form_cluster(sandbox), Clients(sandbox)
        self._patches = f"seed_small_files expect_short_requests {patches}"
        clients = self.clients
        put(sandbox, FIRST, f"{DATABASE}?q={q}&n={min(n, len(sandbox.pods))}")
        self._put_designs("by", MAP)
        early = q * PURGED_EARLY if purges else 0
        others = {"merged": 100, "purged": early + PURGED_LATER} if purges else {"plain": q * 500}
        counts = {"kept": KEPT, "hot": 4 * q, **others}
        for kind, count in counts.items():
            clients.write(clients.new_names(kind, count))
        clients.add_conflicts(clients.live("merged"))
        self.wait_for_checkpoints()
        clients.purge_conflicts(20)
        purged = [name for _ in range(early // 40) for name in clients.purge(40)]
        self.wait_for_checkpoints()
        clients.create_again(purged)
        self.wait_for_checkpoints()
        self._has_purges, self._is_compacting = purges, False
        for pod in sandbox.pods:  # an index is otherwise saved only 5 s after an update
            put(sandbox, pod, "/_node/_local/_config/query_server_config/commit_freq", "0")
        self._read_views("by")
        for pod, path in [*self._copies()][1:] if purges else ():  # they now remember fewer purges
            ask(sandbox, pod, f"{path}/_compact", "POST", {})

    # --- events ---

    def start(self, *words: str, patches: str = "") -> Running:
        """Starts a command. During each seed, much changes, and all copies are compacted."""
        self.clients.purges_often &= "die_" not in patches  # the run must get that far
        self.sandbox.api.exec.clear()
        self.sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, lambda _: self.disturb(), times=100)
        return start(self.sandbox, *words, TEST_PATCHES=f"{self._patches} {patches}")

    def move(self, *words: str) -> Result:
        """Runs a command. With ``--copy-files``, it must seed exactly if no client purges."""
        self.clients.purges_often = True
        ended = self.start(*words).wait(900)
        if self._has_purges and "Pause the purges" in ended.err:
            self.clients.purges_often = False
            ended = self.start(*words).wait(900)
        ended.expect(0)
        if "--copy-files" in words:
            refusals = [line for line in ended.err.splitlines() if "Cannot copy" in line]
            assert all("has had purges" in line for line in refusals)
            assert bool(refusals) is self._has_purges, ended.err
            assert ("Copied the files of " in ended.err) is not self._has_purges, ended.err
        assert "Restarted CouchDB" in ended.err or words[0] != "drain", ended.err
        return ended

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Lets the clients work, and compacts any copy at any moment."""
        clients = self.clients
        every_second = clients.read_view, clients.follow, self._compact_some
        with repeating({clients.change: 0.3, **dict.fromkeys(every_second, 1)}):
            yield

    def _compact_some(self) -> None:
        """Begins when the first new file exists, which then has purges that are about to be
        forgotten."""
        with suppress(AssertionError, KeyError, requests.RequestException):  # a node can be down
            mapped = self._copies()
            files = [*itertools.product(self.sandbox.existing, {path for _, path in mapped})]
            files = [file for file in files if send_request(self.sandbox, *file).ok]
            self._is_compacting |= len(files) > len(mapped)
            for pod, path in files:
                if self._is_compacting and random.random() < 0.2:
                    send_request(self.sandbox, pod, f"{path}/_compact", "POST", {})

    def take_each_node_down(self) -> None:
        """Lets each node miss some writes, which only internal replication can bring."""
        clients, pods = self.clients, self.sandbox.pods
        for pod in reversed(pods):
            clients.pods = [other for other in pods if other != pod]
            self.sandbox.stop(pod)
            clients.write(clients.new_names("new", 10))
            clients.purge(4)
            self.sandbox.start(pod)
            wait_until(self._is_connected)
        clients.pods = [FIRST]

    def add_old_documents(self) -> None:
        """Adds documents that ``disturb`` changes more often than ``_revs_limit``."""
        self.clients.write(self.clients.new_names("old", 100))
        self.wait_for_checkpoints()

    def delete_old_files(self) -> None:
        """Deletes the files that have left the shard map, whose purged documents block a return."""
        copies = self._copies()
        for pod, path in itertools.product(self.sandbox.pods, {path for _, path in copies}):
            if (pod, path) not in copies:
                send_request(self.sandbox, pod, path, "DELETE")

    def disturb(self) -> None:
        """Changes much, and lets all copies index it, replicate it, and compact."""
        self.clients.burst()
        for number, name in enumerate(self.clients.live("old")[:4]):
            self.clients.change_beyond_history(name, deletes=number > 0)
        with suppress(AssertionError):  # a node can be restarting
            self._read_views("by")
            ask(self.sandbox, FIRST, f"{DATABASE}/_sync_shards", "POST")
            for pod, path in self._copies():
                ask(self.sandbox, pod, f"{path}/_compact", "POST", {})
        time.sleep(1)

    # --- the referee ---

    def find_faults(self, seconds: float = SETTLING_SECONDS) -> list[str]:
        """Returns what is wrong, once CouchDB has had time to replicate. Stop the clients first."""
        clients = self.clients
        ask(self.sandbox, FIRST, f"{DATABASE}/_sync_shards", "POST")
        with suppress(AssertionError):
            wait_until(lambda: not self._wrong_revisions(), seconds, pause=2)
        faults = [*self._wrong_revisions(), *clients.faults]
        self._put_designs("again", f"{MAP} // another signature")
        old, new = self._read_views("by"), self._read_views("again")
        for copy in old:
            extra = [*old[copy] - new[copy]][:5]
            missing = [*new[copy] - old[copy]][:5]
            if extra or missing:
                faults.append(f"wrong view in {copy}: {extra=}, {missing=}")
        clients.follow()
        for name, revision in clients.revisions.items():
            is_certain = revision and name not in clients.doubtful
            if is_certain and revision not in clients.followed.get(name, ()):
                faults.append(f"the feed has skipped {name}")
        assert len(clients.doubtful) < len(clients.revisions) / 10, "too little was acknowledged"
        return faults

    def leftovers(self) -> list[str]:
        """Returns the staged files, and the local documents of moves in the mapped copies."""
        nodes = [node for node in self.sandbox.nodes.values() if isinstance(node, RealNode)]
        found = [str(path) for node in nodes for path in node.data.glob(".delete/couchdiscover*")]
        for pod, path in self._copies():
            rows = ask(self.sandbox, pod, f"{path}/_local_docs?include_docs=true")["rows"]
            ours = (row for row in rows if "couchdiscover" in str([row["id"], *row["doc"]]))
            found += (f"{row['id']} on {pod}" for row in ours)
        return found

    def _wrong_revisions(self) -> list[str]:
        faults, by_path = list[str](), dict[str, Leaves]()
        for (pod, path), range_ in self._copies().items():
            rows = ask(self.sandbox, pod, f"{path}/_changes?style=all_docs")["results"]
            leaves = {row["id"]: sorted(leaf["rev"] for leaf in row["changes"]) for row in rows}
            if by_path.setdefault(path, leaves) != leaves:
                faults.append(f"unequal revisions in {range_} on {pod}")
            for name, revision in self.clients.revisions.items():
                is_due = has_hash(range_, name, partitioned=False)
                found, wanted = leaves.get(name, []), [revision] if revision else []
                wanted = [CONFLICT] * (name in self.clients.conflicts) + wanted
                if is_due and found != wanted and name not in self.clients.doubtful:
                    faults.append(f"wrong revisions of {name} on {pod}: {found}, not {wanted}")
        return faults

    # --- the copies ---

    def owners(self) -> set[str]:
        """Returns the pods with a mapped copy."""
        return {pod for pod, _ in self._copies()}

    def uuids_on(self, pod: str) -> set[str]:
        """Returns the UUIDs of a pod's files of the database."""
        paths = {path for _, path in self._copies()}
        answers = (send_request(self.sandbox, pod, path) for path in paths)
        return {answer.json()["uuid"] for answer in answers if answer.ok}

    def _copies(self) -> dict[tuple[str, str], str]:
        """Returns the range of each mapped copy, by its pod and the path of its URL."""
        shard_map = ask(self.sandbox, FIRST, f"/_node/_local/_dbs{DATABASE}")
        name = DATABASE[1:] + bytes(shard_map["shard_suffix"]).decode()
        return {
            (pod, f"/_node/_local/shards%2F{range_}%2F{name}"): range_
            for range_, owners in shard_map["by_range"].items()
            for pod, node in self.sandbox.nodes.items()
            if node.name in owners
        }

    def _put_designs(self, name: str, function: str) -> None:
        """Defines a view in each range, because only then can a single copy be asked for it.

        Design documents with equal views share one index.
        """
        names = {name, *(_design_in(range_, name) for range_ in self._copies().values())}
        for design_name in names:
            design = {"views": {"all": {"map": function}}}
            put(self.sandbox, FIRST, f"{DATABASE}/_design/{design_name}", design)
        self._wait_for_designs(name)

    def _wait_for_designs(self, name: str) -> None:
        for (pod, path), range_ in self._copies().items():
            url = f"{path}/_design/{_design_in(range_, name)}"
            wait_until(lambda: send_request(self.sandbox, pod, url).ok)  # noqa: B023

    def _read_views(self, name: str) -> dict[tuple[str, str], set[str]]:
        views = {}
        for (pod, path), range_ in self._copies().items():
            view = ask(self.sandbox, pod, f"{path}/_design/{_design_in(range_, name)}/_view/all")
            views[pod, range_] = {f"{row['key']} {row['value']}" for row in view["rows"]}
        return views

    def wait_for_checkpoints(self) -> None:
        """Waits until no replication is under way that could bring a purged document back."""
        wait_until(lambda: not self._wrong_revisions(), pause=1)
        ask(self.sandbox, FIRST, f"{DATABASE}/_sync_shards", "POST")

        def backlog(pod: str) -> int:
            return int(ask(self.sandbox, pod, "/_node/_local/_system")["internal_replication_jobs"])

        time.sleep(1)
        wait_until(lambda: not any(map(backlog, self.sandbox.pods)), pause=0.5)

    def _is_connected(self) -> bool:
        answers = (ask(self.sandbox, pod, "/_membership") for pod in self.sandbox.pods)
        return all(answer["all_nodes"] == answer["cluster_nodes"] for answer in answers)


def _design_in(range_: str, prefix: str) -> str:
    names = (f"{prefix}{number}" for number in itertools.count())
    return next(name for name in names if has_hash(range_, f"_design/{name}", partitioned=False))
