"""Checks that CouchDB's clients really get correct answers after a command has exited with 0.

A command can report success although clients would get wrong answers, for example if it lets a pod
become Ready whose copy of ``orders`` still lacks documents. A test that only asserts the exit code
would miss that, so ``runs.py`` applies this check to each command on simulated nodes.

Exit code 0 makes these *promises* about each node that the command has allowed to become Ready or
has reported as verified:

* each database from before the command can be opened, but no deleted database;
* the node's copies contain each document from before the command, and on a new volume also the
  local documents and the settings of the other copies;
* a starting node has the ``_security`` of most copies;
* a session from another verified node is accepted.

``move_promises.py`` adds the promises of a move. With any exit code, the command must not have
removed a member whose name is still in a purge checkpoint (``purges.py``).

The check inspects the simulator's volumes, and trusts nothing that the program has read. A broken
promise is a *breach*. It fails the test unless the command's result contains an *excuse*: a
warning, or a statement that something was not checked. An excuse covers only the pods, databases or
files that it lists. A sample excuses nothing on a starting node.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Flag, auto
from weakref import WeakKeyDictionary

from couchdiscover.diagnose.problems import PROBLEMS
from couchdiscover_sandbox.couchdb import Node, Volume
from couchdiscover_sandbox.couchdb.documents import Document, merge
from couchdiscover_sandbox.couchdb.listings import SETTINGS
from couchdiscover_sandbox.couchdb.member import NO_NAME
from couchdiscover_sandbox.couchdb.volume import AUTH_DESIGN, File, ShardMap, has_hash
from tests.support.checks.move_promises import BeforeMove
from tests.support.checks.purges import BeforeRemoval
from tests.support.running.processes import Result
from tests.support.setups.sandbox import Sandbox


class Promise(Flag):
    """The guarantees that exit code 0 implies for a node. Each can be excused separately."""

    MAPS = auto()
    """The node has the shard map of each database, and of no deleted one."""
    OPEN = auto()
    """The node can open each database, because it reaches a copy of each range."""
    DOCUMENTS = auto()
    """The node's copies contain all revisions from before the command, except purged ones."""
    SECURITY = auto()
    PURGE_LIMIT = auto()
    OTHER_SETTINGS = auto()
    SETTINGS = SECURITY | PURGE_LIMIT | OTHER_SETTINGS
    """A new volume has the settings and local documents of the other copies, and any starting node
    has the ``_security`` of most copies."""
    IN_SERVICE = auto()
    """The node's ``maintenance_mode`` is neither ``true`` nor ``nolb``."""
    SESSIONS = auto()
    """The node accepts the administrator's session cookie from other verified members."""


ALL = ~Promise(0)

EXCUSED_BY_WARNING = {
    "copies_incomplete": Promise.DOCUMENTS | Promise.SETTINGS,
    "copies_unreadable": Promise.DOCUMENTS | Promise.SETTINGS,
    "security_differs": Promise.SECURITY,
    "node_closed": Promise.OPEN | Promise.IN_SERVICE,
    "maintenance_mode": Promise.OPEN | Promise.IN_SERVICE,
    "members_stale": Promise.OPEN,
    "shards_lost": Promise.OPEN,
    "files_unmapped": Promise.OPEN,
    "replications_held": Promise.OPEN,
    "nodes_disconnected": Promise.OPEN,
    "settings_differ": Promise.SESSIONS,
    "session_secret_missing": Promise.SESSIONS,
    "session_secrets_differ": Promise.SESSIONS,
    "administrators_differ": Promise.SESSIONS,
    "versions_differ": Promise.SESSIONS,
    "two_clusters": Promise.SESSIONS,
}
"""For each problem key, the promises that a warning about this problem withdraws."""

EXCUSED_BY_PHRASE = {
    "whether it can serve clients": ALL,
    "whether it has all settings and connections": Promise.OPEN | Promise.SESSIONS,
    "to have all shard maps": Promise.MAPS,
}
"""The promises that a phrase withdraws if it appears in ``not_checked`` or in the warning about a
timeout. These excuses apply only to the pod in which the command ran."""

SKIPPED_PURGE_LIMIT = "because a node was down or in maintenance mode: {}. When"

PROMISE_OF_SETTING = {"_security": Promise.SECURITY, "_purged_infos_limit": Promise.PURGE_LIMIT}

UNCHECKED_COPIES = re.compile(r"([\d,]+) shard cop\w+ (?:outside the sample|without another copy)")
"""Matches the number of shard copies that a command admits it has not compared."""


MOVING_COMMANDS = {"scale", "drain", "rebalance"}

MARKER, CHECKPOINTS = "couchdiscover", ("shard-sync-", "purge-")

Settings = Mapping[str, object]
"""The settings of a file, and the local documents of clients, by name."""


@dataclass(frozen=True)
class Breach:
    """A promise that a node does not keep."""

    promise: Promise
    text: str
    """What is wrong, worded to follow the pod's name, such as "cannot open orders"."""
    causes: Collection[str] = ()
    """The pods, node names, databases and files that could be the cause. An excuse that lists any
    of them can cover the breach."""


@dataclass(frozen=True)
class Excuse:
    """A statement in a command's output that withdraws some promises for some subjects."""

    promises: Promise
    subjects: Collection[str] | None
    """The pods, node names, databases or files that the statement lists. None means all."""

    @classmethod
    def find(cls, message: str, promises: Promise, text: str) -> Iterator["Excuse"]:
        """Yields an excuse for each occurrence of the template ``message`` in ``text``.

        The template's first ``{}`` marks the list of subjects. If the output abbreviates that list
        ("and 3 more"), the excuse covers all subjects, because the omitted ones are unknown.
        """
        before, _, after = message.partition("{}")
        pattern = f"{re.escape(before)}(.*?){re.escape(after.partition('{')[0][:12])}"
        for listed in re.findall(pattern, text):
            names = re.findall(r"file (\S+)\.couch", listed) or re.findall(r"[^\s,;()]+", listed)
            yield cls(promises, None if re.search(r"\d more", listed) else names)

    def covers(self, breach: Breach, pod: str) -> bool:
        """Whether this excuse withdraws the broken promise for the pod or for one of the causes."""
        is_named = self.subjects is None or not {pod, *breach.causes}.isdisjoint(self.subjects)
        return breach.promise in self.promises and is_named


@dataclass(frozen=True)
class Claims:
    """What a command's output promises, and the exceptions that it makes."""

    pods: Sequence[str]
    """The pods that clients may use, according to the command."""
    are_verified: bool
    """False if a pod was only allowed to become Ready."""
    unavailable: Sequence[str]
    """The pods whose nodes the command could not query."""
    excuses: Sequence[Excuse]
    unchecked_copies: int
    """How many copies the command has not compared. The output does not list them, so up to this
    many copies may lack documents, on the nodes that were not starting."""

    def is_excused(self, breach: Breach, pod: str) -> bool:
        """Whether the user was told of a breach on a pod."""
        return any(excuse.covers(breach, pod) for excuse in self.excuses)

    @classmethod
    def of(cls, result: Result, all_pods: Sequence[str], own_pod: str | None) -> "Claims":
        """Extracts the claims from a command's JSON result or, failing that, from its text."""
        text = " ".join((result.out + result.err).split())
        verified = text.rpartition("Verified: ")[2] if "Verified: " in text else ""
        is_run = own_pod is not None and "Checking " in text
        unavailable = [pod for pod in all_pods if re.search(rf"{pod}[^;.]*\(unavailable", text)]
        with suppress(ValueError, KeyError):
            report = json.loads(result.out)
            text = " ".join([*report["warnings"], *report["not_checked"]])
            verified, is_run = " ".join(report["verified"]), report["command"] == "run"
            all_pods = report["expected_pods"]
            answered = {node["pod"] for node in report["nodes"] if node["state"]}
            unavailable = [pod for pod in all_pods if pod not in answered]
        are_verified = bool(re.match(r"\d+ nodes?\b", verified))
        pods = all_pods if are_verified else []
        if own_pod is not None and is_run and not re.match(r"\d+ nodes", verified):
            pods = [own_pod]
        excuses = [Excuse(Promise.OPEN, unavailable)]
        excuses += Excuse.find(SKIPPED_PURGE_LIMIT, Promise.PURGE_LIMIT, text)
        for problem in (problem for problem in PROBLEMS if problem.key in EXCUSED_BY_WARNING):
            excuses += Excuse.find(problem.text, EXCUSED_BY_WARNING[problem.key], text)
        for phrase, promises in EXCUSED_BY_PHRASE.items():
            excuses += [Excuse(promises, [own_pod])] if own_pod and phrase in text else []
        copies = sum(int(number.replace(",", "")) for number in UNCHECKED_COPIES.findall(text))
        return cls(pods, are_verified, unavailable, excuses, copies)


@dataclass(frozen=True)
class _Content:
    """A snapshot of a volume. Documents are immutable, so it only needs to refer to them."""

    volume: Volume
    """The live volume, which keeps changing after the snapshot."""
    maps: Mapping[str, Document]
    files: Mapping[str, Sequence[Document]]
    settings: Mapping[str, Settings]
    is_marked: bool
    """Whether the volume had couchdiscover's volume marker. Otherwise it is treated as new."""

    @classmethod
    def of(cls, volume: Volume) -> "_Content":
        files = {path: [*file.docs.values()] for path, file in volume.shards.items() if file.docs}
        settings = {path: _settings_of(file) for path, file in volume.shards.items()}
        return cls(volume, {**volume.dbs.docs}, files, settings, MARKER in volume.dbs.local)


def _settings_of(file: File) -> Settings:
    local = {name: body for name, body in file.local.items() if not name.startswith(CHECKPOINTS)}
    return {**SETTINGS, **file.settings, **local}


_verified = WeakKeyDictionary[Node, object]()
"""The nodes that any command has verified, each with its ``_identity`` at that time."""


def _identity(node: Node) -> object:
    return node.config.secret, {**node.config.admins}


class Promises:
    """Takes a snapshot of the volumes before a command, and checks the result against it."""

    def __init__(self, sandbox: Sandbox, words: Sequence[str], own_pod: str | None) -> None:
        self._sandbox, self._own_pod = sandbox, own_pod
        with sandbox.network.lock:
            sandbox.network.settle()
            nodes = sandbox.network.nodes.items()
            self._before = {name: _Content.of(node.volume) for name, node in nodes}
            self._starting = {pod for pod in self._nodes if self._is_starting(pod)}
            self._before_removal = BeforeRemoval(self._nodes.values())
            can_move = not MOVING_COMMANDS.isdisjoint(words) and sandbox.pods
            self._before_move = BeforeMove(sandbox.node(sandbox.pods[0])) if can_move else None

    @property
    def _nodes(self) -> dict[str, Node]:
        return {pod: self._sandbox.node(pod) for pod in self._sandbox.nodes}

    def _is_starting(self, pod: str) -> bool:
        """Whether clients are kept from a pod until this command has checked it."""
        is_held_back = pod == self._own_pod and self._sandbox.existing[pod].initializing
        owner = self._sandbox.node(pod).config.get("couchdiscover", "maintenance")
        return is_held_back or owner in ("start", "join")

    def check(self, result: Result, excuses: Sequence[Excuse] = ()) -> Result:
        """Returns the result. Raises AssertionError if it promises what a client would not get."""
        with self._sandbox.network.lock:
            left_behind = [*self._before_removal.find_left_behind()]
        assert not left_behind, "\n".join(["A member was removed too early:", *left_behind[:10]])
        if result.code == 0:
            claims = Claims.of(result, self._sandbox.pods, self._own_pod)
            claims = replace(claims, excuses=[*claims.excuses, *excuses])
            with self._sandbox.network.lock:
                broken = [*self._find_broken(claims)]
                if self._before_move is not None:
                    broken += self._before_move.find_broken(result.out + result.err)
            assert not broken, "\n".join(["Exit code 0 is not true:", *broken[:10], result.out])
        return result

    def _find_broken(self, claims: Claims) -> Iterator[str]:
        nodes = {pod: node for pod, node in self._nodes.items() if pod in claims.pods}
        for pod, node in nodes.items() if claims.are_verified else ():
            if not claims.is_excused(Breach(Promise.SESSIONS, ""), pod):
                _verified[node] = _identity(node)
        incomplete = list[str]()
        for pod, node in nodes.items():
            is_starting = pod in self._starting
            for breach in self._find_breaches(node, claims, is_starting=is_starting):
                if claims.is_excused(breach, pod):
                    continue
                if breach.promise is Promise.DOCUMENTS and not is_starting:
                    incomplete.append(f"{pod} {breach.text}")
                else:
                    yield f"{pod} {breach.text}"
        if len(incomplete) > claims.unchecked_copies:
            yield from incomplete

    def _find_breaches(self, node: Node, claims: Claims, *, is_starting: bool) -> Iterator[Breach]:
        sources = self._sources(node, claims)
        maps = _merged_maps(sources)
        yield from _find_wrong_maps(node, maps)
        if node.maintenance in ("true", "nolb"):
            yield Breach(Promise.IN_SERVICE, "is in maintenance mode")
        yield from _find_out_of_service(node, maps)
        yield from _find_incomplete(node, maps, sources)
        yield from _find_unequal(node, sources)
        yield from _find_outvoted(node, sources) if is_starting else ()
        yield from self._find_refused_sessions(node, claims)

    def _sources(self, node: Node, claims: Claims) -> dict[str, _Content]:
        """Returns the snapshots whose data this node must have, by node name.

        These are the snapshots of the node and of its members, except for nodes that the command
        could not query and volumes that the test has replaced since. Nodes of another cluster are
        included only if this node has no databases.
        """
        unavailable = {self._nodes[pod].name for pod in claims.unavailable if pod in self._nodes}
        own_set = {other.name for other in self._nodes.values()}
        # A member in another StatefulSet can only be read through a connection.
        peers = node.members & (own_set | node.connected)
        if not node.dbs.live:
            peers |= {other.name for other in self._nodes.values() if not _is_new(other)}
        present = node.network.nodes
        return {
            name: self._before[name]
            for name in ({node.name} | peers) - unavailable
            if name in self._before and name in present
            if self._before[name].volume is present[name].volume
        }

    def _find_refused_sessions(self, node: Node, claims: Claims) -> Iterator[Breach]:
        user = self._sandbox.deployment.user
        for pod, other in self._nodes.items():
            is_peer = other is not node and other.name in node.members
            is_verified = _verified.get(other) == _identity(other)
            is_asked = is_peer and is_verified and pod not in claims.unavailable
            if is_asked and not node.accounts.accepts_sessions_of(other.accounts, user):
                causes = [pod, user, other.version]
                yield Breach(Promise.SESSIONS, f"refuses a session from {pod}", causes)


def _is_new(node: Node) -> bool:
    """Whether a node is alone, and has no more than the system databases that it has created."""
    documents = (name for file in node.volume.shards.values() for name in file.docs)
    has_data = any(not name.startswith("_") for name in (*node.volume.dbs.docs, *documents))
    return node.members <= {node.name, NO_NAME} and not has_data


def _merged_maps(sources: Mapping[str, _Content]) -> dict[str, Document]:
    """Returns the shard maps that all nodes would have after replicating to each other."""
    maps = dict[str, Document]()
    for content in sources.values():
        for name, document in content.maps.items():
            maps[name] = merge(maps.get(name), document)
    return maps


def _find_wrong_maps(node: Node, maps: Mapping[str, Document]) -> Iterator[Breach]:
    """Yields a breach for each shard map, or deletion of one, that the node has not received.

    A later revision is accepted, because clients and moves keep changing shard maps.
    """
    for name, document in maps.items():
        if not node.dbs.lacks(Document(name, (document.winner,))):
            continue
        if not document.winner.deleted:
            yield Breach(Promise.MAPS, f"lacks the shard map of {name}")
        elif node.map_of(name) is not None:
            yield Breach(Promise.MAPS, f"still has the deleted database {name}")


def _find_out_of_service(node: Node, maps: Mapping[str, Document]) -> Iterator[Breach]:
    for name in maps:
        if (shard_map := node.map_of(name)) is not None and not node.databases.openable(name):
            owners = {owner for owners in shard_map.by_range.values() for owner in owners}
            pods = (re.split("[@.]", owner)[1] for owner in owners)
            yield Breach(Promise.OPEN, f"cannot open {name}", [name, *owners, *pods])


def _find_incomplete(
    node: Node, maps: Mapping[str, Document], sources: Mapping[str, _Content]
) -> Iterator[Breach]:
    """Yields each of a node's copies that lacks a revision which was not purged."""
    for name, document in maps.items():
        before, now = ShardMap.of(document), node.map_of(name)
        if now is None or now.suffix != before.suffix:
            continue
        for range_ in (range_ for range_, names in now.by_range.items() if node.name in names):
            own = node.volume.shards.get(now.path(range_))
            purged = _purged(node, now, range_)
            for holder, path in before.near(range_):
                wanted = sources[holder].files.get(path, ()) if holder in sources else ()
                lacking = [
                    doc.id
                    for doc in wanted
                    if has_hash(range_, doc.id) and doc.id not in purged
                    if own is None or own.lacks(doc)
                    # A joining node discards its own empty `_users`, so its design document need
                    # not survive. If that database was created in the same second as the
                    # cluster's, the paths are equal, and only the shard map distinguishes them.
                    if doc.id != AUTH_DESIGN.id or holder in now.by_range[range_]
                ]
                if lacking:
                    text = f"lacks {len(lacking)} documents in {path}, such as {lacking[0]}"
                    yield Breach(Promise.DOCUMENTS, text, [path])
                    break


def _find_unequal(node: Node, sources: Mapping[str, _Content]) -> Iterator[Breach]:
    """Yields a breach for each setting or local document that a new volume lacks.

    A value is only required if all copies on marked volumes agree on it, both before and after the
    command.
    """
    kept = {name: content for name, content in sources.items() if content.is_marked}
    if node.name in kept:
        return
    for shard_map in node.volume.maps():
        for range_, names in shard_map.by_range.items():
            path, holders = shard_map.path(range_), kept.keys() & names
            files = [kept[name].volume.shards.get(path) for name in holders]
            others = [kept[name].settings.get(path, {}) for name in holders]
            others += [_settings_of(file) if file else {} for file in files]
            own = node.volume.shards.get(path) if node.name in names else None
            for name, value in others[0].items() if own and others else ():
                is_agreed = all(other.get(name) == value for other in others)
                if own and is_agreed and _settings_of(own).get(name) != value:
                    promise = PROMISE_OF_SETTING.get(name, Promise.OTHER_SETTINGS)
                    yield Breach(promise, f"lacks {name} in {path}", [shard_map.name, path])


def _find_outvoted(node: Node, sources: Mapping[str, _Content]) -> Iterator[Breach]:
    """Yields a breach for each copy that lacks the ``_security`` which most copies of its database
    have had both before and after the command."""
    for shard_map in node.volume.maps():
        copies = [
            (name, shard_map.path(range_))
            for range_, names in shard_map.by_range.items()
            for name in names
        ]
        votes = [
            before["_security"]
            for name, path in copies
            if name in sources and (before := sources[name].settings.get(path))
            if (file := sources[name].volume.shards.get(path))
            if _settings_of(file)["_security"] == before["_security"]
        ]
        agreed = next((vote for vote in votes if 2 * votes.count(vote) > len(copies)), None)
        for name, path in copies if agreed is not None else ():
            own = node.volume.shards.get(path) if name == node.name else None
            if own and _settings_of(own)["_security"] != agreed:
                text = f"lacks the _security of most copies in {path}"
                yield Breach(Promise.SECURITY, text, [shard_map.name, path])


def _purged(node: Node, shard_map: ShardMap, range_: str) -> set[str]:
    nodes = node.network.nodes
    files = (
        nodes[holder].volume.shards.get(path)
        for holder, path in shard_map.near(range_)
        if holder in nodes
    )
    return {purge.doc_id for file in files if file for purge in file.purges}
