"""Checks each write that couchdiscover sends to the simulated nodes, before it takes effect.

A test that only inspects the final state can miss a dangerous write, because a later write or
CouchDB's replication may repair the damage. For example, listing an empty copy in a shard map hides
documents only until the copy is filled. So ``Guard`` intercepts the writes, and judges each one
against the real contents of all volumes. A kind of write that it does not know counts as harmful.

The ``_check…`` methods return the reason why a write is wrong, or "" if it is acceptable. This
module also provides the seeded random numbers of the slow tests.
"""

import os
import random
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from couchdiscover.observe.copies.file_settings import ADMINS_ONLY
from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.couchdb.documents import Document, Revision
from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import API, Proceed
from tests.support.checks.purges import find_checkpoints_of
from tests.support.running.runs import run
from tests.support.setups.sandbox import Sandbox

SEED = os.environ.get("COUCHDISCOVER_SEED", "5")

PERSIST = "x-couch-persist"
UNNECESSARY = "it changes nothing"
"""The reason that a check returns for a write that is harmless but has no effect."""

Answer = Response | Wire
Hook = Callable[[str, Request, Proceed], Answer]


def random_for(*case: object) -> random.Random:
    """Returns a random number generator for a test case. It is the same for the same seed."""
    return random.Random(f"{SEED} {case}")


class Guard:
    """Intercepts a sandbox's requests, and records couchdiscover's wrong writes without blocking
    them.

    It checks writes to the nodes and changes of the replica count, but not the test's own requests.
    """

    def __init__(self, sandbox: Sandbox, hook: Hook | None = None) -> None:
        self.sandbox = sandbox
        self.hook = hook
        """If set, receives each request of couchdiscover first, and can respond in the server's
        place."""
        self.harmful: list[str] = []
        """The writes that could hide or delete documents, or that couchdiscover must never send."""
        self.unnecessary: list[str] = []
        """The writes that change nothing."""
        self.ended = False
        """Whether the command finished before ``run_and_kill`` could kill it."""
        sandbox.intercept = self

    def __call__(self, pod: str, request: Request, proceed: Proceed) -> Answer:
        def check_and_proceed(replacement: Request = request, /) -> Answer:
            if request.is_write and pod != API:
                with self.sandbox.network.lock:
                    self.sandbox.network.settle()
                    if error := self._check(self.sandbox.node(pod), request):
                        errors = self.unnecessary if error == UNNECESSARY else self.harmful
                        errors.append(f"{request.method} {request.path} at {pod}: {error}")
            if request.method == "PATCH" and "dryRun" not in request.query:
                self.check_replicas(request.json()["spec"]["replicas"])
            return proceed(replacement)

        if not request.headers.get("user-agent", "").startswith("couchdiscover"):
            return proceed()
        return self.hook(pod, request, check_and_proceed) if self.hook else check_and_proceed()

    @property
    def _nodes(self) -> dict[str, Node]:
        return {self.sandbox.nodes[pod].name: self.sandbox.node(pod) for pod in self.sandbox.nodes}

    def check_replicas(self, replicas: int) -> None:
        """Records in ``harmful`` why changing to this replica count now would be unsafe, if it is.

        Call this directly for a change that couchdiscover does not send, such as Helm's after a
        hook.
        """
        sandbox = self.sandbox
        with sandbox.network.lock:
            sandbox.network.settle()
            staying = [sandbox.node(pod) for pod in sandbox.pods[:replicas]]
            errors = {
                pod: self._check_removal(sandbox.node(pod), staying)
                for pod in sandbox.pods[replicas:]
            }
            members = {name.partition("@")[2].partition(".")[0] for name in staying[0].members}
            for ordinal in range(sandbox.replicas, replicas):
                pod = f"{sandbox.deployment.statefulset}-{ordinal}"
                if sandbox.has_old_volume(pod) and pod not in members:
                    errors[pod] = "it returns with an old volume"
        self.harmful += [f"{replicas} replicas: {pod}: {why}" for pod, why in errors.items() if why]

    def _check_removal(self, node: Node, staying: list[Node]) -> str:
        """Checks that a node can be removed: it receives no new data, and the remaining copies
        contain all of its documents."""
        for other in staying:
            if node.name in other.members and not _is_cordoned(node, by=other):
                return "it is not cordoned"
            for shards in other.volume.maps():
                if any(node.name in names for names in shards.by_range.values()):
                    return "a shard map names it"
        for path in filter(node_has(node), node.volume.shards):
            copies = [other.volume.file(path) for other in staying if path in self._mapped(other)]
            documents = node.volume.shards[path].docs.keys()
            if not copies or any(copy is None or documents - copy.docs.keys() for copy in copies):
                return f"copies that stay lack documents of {path}"
        return ""

    def _check(self, node: Node, request: Request) -> str:
        """Returns what is wrong with a write to a node, "" if it is correct."""
        match [unquote(part) for part in request.target.partition("?")[0].split("/")[1:]]:
            case ["_node", "_local", "_nodes", name]:
                return self._check_member(node, name, request)
            case ["_node", "_local", "_config", "mem3.redirects" | "couchdiscover", _]:
                return ""
            case ["_node", "_local", "_config", "couchdiscover.opened_without", _]:
                return "" if request.headers.get(PERSIST) == "false" else "it would be saved"
            case ["_node", "_local", "_config", "couchdb", "maintenance_mode"]:
                return self._check_maintenance(node, request)
            case ["_node", "_local", "_config", "ken", "batch_channels" | "incremental_channels"]:
                return self._check_replaced_value(node, request)
            case ["_node", "_local", "_config", "mem3", "sync_batch_count"]:
                return self._check_replaced_value(node, request)
            case ["_node", "_local", "couchdiscover-wake"]:
                return ""
            case ["_node", "_local", "_config", "couch_peruser", "enable"]:
                return "" if node.config.get("couch_peruser", "enable") else "it was never enabled"
            case ["_node", "_local", "_config", section, key]:
                return self._check_setting(node, section, key, request)
            case ["_node", "_local", "_dbs", "_local", "couchdiscover"] if _keeps_marker(
                node, request
            ):
                return ""  # it only notes the other nodes' volumes, and can be behind meanwhile
            case ["_node", "_local", "_dbs", "_local", _]:  # the volume marker
                return self._check_marker(node)
            case ["_node", "_local", "_dbs", "_revs_limit"]:  # tests whether the volume has room
                return "" if request.json() == 1000 else "it changes the limit"
            case ["_node", "_local", "_dbs", name] if request.method == "DELETE":
                shards = node.map_of(name)
                paths = map(shards.path, shards.by_range) if shards else ()
                return "the database has documents" if any(map(node_has(node), paths)) else ""
            case ["_node", "_local", "_dbs", _] if request.json().get("new_edits") is False:
                return self._check_copied_maps(node, request.json()["docs"])
            case ["_node", "_local", "_dbs", _]:
                maps = request.json().get("docs", [request.json()])
                errors = [self._check_map(node, shard_map) for shard_map in maps]
                return " ".join(filter(None, errors)) if maps else UNNECESSARY
            case ["_cluster_setup"] if request.json()["action"] == "finish_cluster":
                if not self._lists_all_pods(node):
                    return f"finishes a cluster of {sorted(node.members)}"
                return UNNECESSARY if node.state == "cluster_finished" else ""
            case ["_cluster_setup"]:
                return "" if node.state.endswith("disabled") else UNNECESSARY
            case [_, "_sync_shards"] | ["_session"] | ["_node", "_local", _, "_local", _]:
                return ""
            case [_, "_purged_infos_limit"] | ["_node", "_local", _, "_compact"]:
                return ""
            case [*_, "_purge"] if not any(request.json().values()):
                return ""  # it names no revision
            case ["_node", "_local", "_restart"]:
                is_leaving = node.membership.docs[node.name].winner.body.get("decom")
                return "" if is_leaving or _has_lost_a_range(node) else "the node needs no restart"
            case ["_node", "_local", "couchdiscover-xxhash"] if request.method == "PUT":
                return "CouchDB 3.3 writes no xxHash checksums" if node.is_old else ""
            case ["_node", name, path] if request.method == "DELETE":
                return self._check_deletion(self._nodes.get(name, node), path)
            case ["_node", "_local", path, "_security" | "_revs_limit" | "_bulk_docs" as part] if (
                path in self._mapped(node)
            ):
                return self._check_refill(node, path, part, request)
            case ["_node", "_local", path, *_]:  # creates a file, or writes documents or settings
                return "a shard map contains the file" if path in self._mapped(node) else ""
            case [database] if request.method == "PUT":
                return UNNECESSARY if database in node.dbs.live else ""
        return "couchdiscover must not send this"

    def _lists_all_pods(self, node: Node) -> bool:
        """Whether a node lists every existing pod, and has as many members as there are replicas.

        We cannot compare all names, because with ``OrderedReady`` a member's pod may not exist yet.
        """
        pods, nodes = self.sandbox.pods, self.sandbox.nodes
        existing = {nodes[pod].name for pod in pods if pod in nodes}
        return existing <= node.members and len(node.members) == len(pods)

    def _check_member(self, node: Node, name: str, request: Request) -> str:
        if request.method == "DELETE":
            if name in node.connected:
                return "the member is running"
            return next(find_checkpoints_of(name, node), "")
        if name not in self._nodes:
            return "no pod has this name"
        if name in node.members:
            is_same = node.membership.docs[name].winner.body.items() <= request.json().items()
            return UNNECESSARY if is_same and "decom" not in request.json() else ""
        databases = conflicting_databases(node, self._nodes[name])
        return f"it would hide {databases}" if databases else ""

    def _check_maintenance(self, node: Node, request: Request) -> str:
        """Checks a change of the maintenance mode.

        couchdiscover may only change a mode that is marked as its own, and only in memory. Except
        in a drain, the mode may end only after the volume has been refilled.
        """
        owner = node.config.get("couchdiscover", "maintenance")
        if owner in ("start", "refill") and request.json() == "nolb":
            return "" if request.headers.get(PERSIST) == "false" else "it would be saved"
        if owner in ("start", "join") and request.headers.get(PERSIST) == "false":
            if request.json() == "true":
                return "the pod is Ready" if self.sandbox.is_ready(self._pod_of(node)) else ""
            return self._check_opening(node)
        is_leaving = owner == "drain"
        if owner == "refilled" and node.maintenance == request.json() == "false":
            return UNNECESSARY  # another run has just ended it
        # A Job can change the owner while a pod begins the mode. The pod then sets it again.
        owners = ("refill", "refilled") if request.json() == "true" else ("refill",)
        if owner not in owners and not is_leaving:
            return "the mode is not marked as couchdiscover's"
        if request.headers.get(PERSIST) != "false":
            return "the mode would outlast a restart"
        return self._check_marker(node) if request.json() == "false" and not is_leaving else ""

    def _pod_of(self, node: Node) -> str:
        return next(pod for pod, other in self.sandbox.nodes.items() if other is node)

    def _check_opening(self, node: Node) -> str:
        """Checks the end of the mode in which a node has started, or its reduction to nolb."""
        if node.maintenance == "true":
            return self._check_marker(node)
        return "" if node.maintenance == "nolb" else UNNECESSARY

    @staticmethod
    def _check_replaced_value(node: Node, request: Request) -> str:
        """Checks a change of one of CouchDB's limits, which a later run must be able to undo."""
        if request.headers.get(PERSIST) != "false":
            return "the value would outlast a restart"
        note = node.config.get("couchdiscover", request.path.rpartition("/")[2])
        return "" if note else "the user's value is not noted"

    @staticmethod
    def _check_setting(node: Node, section: str, key: str, request: Request) -> str:
        value = request.json()
        if section != "admins" and key not in ("uuid", "secret"):
            return "couchdiscover must not change this setting"
        if node.version.startswith("3.3") and value.startswith("-pbkdf2:"):
            return "CouchDB 3.3 cannot read this hash"
        # Writing the same value again makes CouchDB use it.
        is_repeated = request.headers.get("x-couch-persist") == "false"
        return UNNECESSARY if node.config.get(section, key) == value and not is_repeated else ""

    @staticmethod
    def _mapped(node: Node) -> list[str]:
        """Returns the files that a node should have according to its shard maps."""
        return [
            shards.path(hash_range)
            for shards in node.volume.maps()
            for hash_range, names in shards.by_range.items()
            if node.name in names
        ]

    def _check_refill(self, node: Node, path: str, part: str, request: Request) -> str:
        """Checks a direct write to a shard copy that the shard map lists, and that clients thus
        use.

        Such a copy may only receive local documents, documents from a drained node's file, and our
        own design documents in ``_replicator``. Local documents may be deleted only during a
        start or a refill. A setting must have the value of another copy, or be ``ADMINS_ONLY``.
        """
        if part == "_bulk_docs":
            drained = [other for other in self._nodes.values() if _is_cordoned(other, by=node)]
            old_files = [other.volume.file(path) for other in drained]
            late = {name for file in old_files if file for name in file.docs}
            owner = node.config.get("couchdiscover", "maintenance")
            is_refill = owner in ("start", "refill", "refilled")
            is_allowed = all(
                d["_id"] in late
                or (d["_id"].startswith("_design/couchdiscover-") and "_replicator." in path)
                or (d["_id"].startswith("_local/") and (is_refill or "_deleted" not in d))
                for d in request.json()["docs"]
            )
            return "" if is_allowed else "a shard map contains the file"
        files = [other.volume.file(path) for other in self._nodes.values() if other is not node]
        default = 1000 if part == "_revs_limit" else None
        known = [file.settings.get(part, default) for file in files if file]
        return "" if request.json() in [*known, ADMINS_ONLY] else "no other copy has this value"

    def _check_marker(self, node: Node) -> str:
        """Checks that none of a node's mapped copies is empty while another node's file has
        documents."""
        missing = [path for path in self._mapped(node) if self._lacks(node, path)]
        return f"the volume lacks {missing}" if missing else ""

    def _check_deletion(self, node: Node, path: str) -> str:
        """Checks the deletion of a shard file: no shard map may list it, and if it contains user
        documents, the mapped copies must have all of its documents."""
        if path in self._mapped(node):
            return "a shard map contains the file"
        if not node_has(node)(path):
            return ""
        file = node.volume.file(path)
        holders = [holder for holder in self._nodes.values() if path in self._mapped(holder)]
        copies = [holder.volume.file(path) for holder in holders]
        if file and any(copy is None or file.docs.keys() - copy.docs.keys() for copy in copies):
            return "another copy lacks documents of this file"
        return "" if copies else "it is the last copy"

    def _check_map(self, node: Node, document: dict[str, object]) -> str:
        """Checks a new shard map, which must not list an empty copy while another one has
        documents.

        During a move, a write may add or remove only one real node per range, so that the
        majorities of the old and the new map overlap.
        """
        known = node.dbs.get(str(document["_id"]))
        if "." in str(document["_id"]):  # no database has such a name
            body = known.winner.body if document.get("_deleted") else document
            return "" if body.get("couchdiscover_temporary") else "it is not marked as temporary"
        if known is not None and document.get("_deleted"):
            return _check_deleted_duplicate(known, document["_rev"])
        old = known.winner.body if known is not None else {}
        for hash_range, names in document["by_range"].items():
            changed = {*names} ^ {*old.get("by_range", {}).get(hash_range, ())}
            if "couchdiscover" in {*old, *document} and len({*changed} & self._nodes.keys()) > 1:
                return f"changes {changed} at once"
        suffix = "".join(map(chr, document["shard_suffix"]))
        for hash_range, names in document["by_range"].items():
            path = f"shards/{hash_range}/{document['_id']}{suffix}"
            real = {name for name in names if not name.endswith("@255.255.255.255")}
            before = {*old.get("by_range", {}).get(hash_range, ())}
            # A member that does not answer keeps its place, because it could have the documents.
            if unknown := real - self._nodes.keys() - (before & node.members):
                return f"contains unknown nodes {unknown}"
            present = real & self._nodes.keys()
            empty = [name for name in present if self._lacks(self._nodes[name], path)]
            if before.isdisjoint(self._nodes):
                # A snapshot can be older than the first user, and have only _design/_auth.
                empty = [name for name in empty if not _has_any_document(self._nodes[name], path)]
            if empty:
                return f"contains {empty}, which have no documents of {path}"
        return ""

    def _check_copied_maps(self, node: Node, documents: list[dict[str, Any]]) -> str:
        """Checks that copied shard maps are exactly what CouchDB's replication would deliver.

        Each revision must exist on a member, with the same content and the same revision history,
        because without the history it would become a conflict.
        """
        members = [other for other in self._nodes.values() if other.name in node.members]
        for document in documents:
            name, revision = document["_id"], document["_rev"]
            known = [found for member in members if (found := member.dbs.get(name))]
            leaves = [leaf for found in known for leaf in found.leaves if revision in leaf.names]
            if not leaves:
                return f"no member has revision {revision} of {name}"
            # If only an ancestor has this name, the map has changed since it was read.
            if not all(_is_copy(document, leaf) for leaf in leaves if leaf.name == revision):
                return f"it changes revision {revision} of {name}"
        return ""

    def _lacks(self, node: Node, path: str) -> bool:
        """Whether a node has no user documents in a shard file, while another node has some."""
        files = {name: holder.volume.file(path) for name, holder in self._nodes.items()}
        filled = {
            name
            for name, file in files.items()
            if file and any(not doc_id.startswith("_design/") for doc_id in file.live)
        }
        return bool(filled) and node.name not in filled


def _is_copy(document: dict[str, Any], leaf: Revision) -> bool:
    body = {key: value for key, value in document.items() if not key.startswith("_")}
    history = document.get("_revisions", {}).get("ids", [leaf.digest])
    is_same = (body, document.get("_deleted", False)) == (leaf.body, leaf.deleted)
    return is_same and history == [leaf.digest, *leaf.ancestors]


def _has_any_document(node: Node, path: str) -> bool:
    file = node.volume.file(path)
    return file is not None and bool(file.docs)


def _keeps_marker(node: Node, request: Request) -> bool:
    """Whether a write keeps the node name and UUID of a volume marker that a run has already
    verified for this node."""
    old, new = node.dbs.local.get("couchdiscover", {}), request.json()
    is_verified = bool(old.get("at")) and old["node"] == node.name
    return is_verified and (old["node"], old["uuid"]) == (new["node"], new["uuid"])


def _has_lost_a_range(node: Node) -> bool:
    """Whether a move takes away the last copy that a range had when this node stored it."""
    for body in (node.dbs.docs[name].winner.body for name in node.dbs.live):
        for range_, move in body.get("couchdiscover", {}).get("moves", {}).items():
            earlier = body.get("couchdiscover_earlier", {}).get("by_range", {}).get(range_, ())
            if node.name in earlier and {*earlier} & {*body["by_range"][range_]} == {
                move["source"]
            }:
                return bool(move["removes_source"])
    return False


def _is_cordoned(node: Node, by: Node) -> bool:
    """Whether ``by`` lists ``node`` with ``decom``, and so places no new databases on it."""
    return node.name in by.members and bool(by.membership.docs[node.name].winner.body.get("decom"))


def node_has(node: Node) -> Callable[[str], bool]:
    """Returns a function that tells whether a file of this node has documents of users."""

    def has_documents(path: str) -> bool:
        file = node.volume.file(path)
        return file is not None and any(not name.startswith("_design/") for name in file.live)

    return has_documents


def run_and_kill(sandbox: Sandbox, at: int, *words: str, pod: str | None = None) -> Guard:
    """Runs a command as if it were killed right after write number ``at``, and returns its guard.

    That write takes effect, but its response is lost and no later request arrives, which the
    servers cannot distinguish from a killed process. Writes of the lease are not counted.
    """
    writes = 0

    def kill(_: str, request: Request, proceed: Proceed) -> Answer:
        nonlocal writes
        if writes == at:
            return Wire(reset=True)
        writes += request.is_write and "/_config/couchdiscover/" not in request.path  # the lease
        answer = proceed()
        return answer if writes < at else Wire(reset=True)

    guard = Guard(sandbox, kill)
    run(sandbox, *words, "--timeout=3s", pod=pod)
    guard.hook = None
    guard.ended = writes < at
    return guard


def _check_deleted_duplicate(shard_map: Document, revision: object) -> str:
    """Checks that a deleted shard map revision loses to a revision with the same content."""
    for leaf in shard_map.leaves:
        if leaf.name == revision:
            is_duplicate = leaf is not shard_map.winner and leaf.body == shard_map.winner.body
            return "" if is_duplicate else "the revision is not a duplicate"
    return UNNECESSARY


def conflicting_databases(first: Node, second: Node) -> list[str]:
    """Returns databases of both nodes whose shard maps differ, and have no common revision."""
    databases = []
    for name in first.dbs.live & second.dbs.live:
        one, other = first.dbs.docs[name], second.dbs.docs[name]
        if one.winner.body != other.winner.body and _revisions(one).isdisjoint(_revisions(other)):
            databases.append(name)
    return databases


def _revisions(document: Document) -> set[str]:
    return {digest for leaf in document.leaves for digest in (leaf.digest, *leaf.ancestors)}
