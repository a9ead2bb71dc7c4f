"""The simulated applications of a history, and the documents that they must be able to read.

These clients can write to pods that are not one cluster yet, so the ledger only holds once the
cluster is repaired. Until then, the referee compares what the shard files on the volumes contain
(``stored``) with what a client can read through a pod (``served``). Like most real applications,
the clients create a database if they do not find it (see ``Actions.write``).

The *expected* pods are those that the StatefulSet's replica count calls for.
"""

import json
from base64 import b64encode
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from couchdiscover_sandbox.couchdb import Volume
from couchdiscover_sandbox.couchdb.config import verify
from couchdiscover_sandbox.couchdb.peruser import USER_PREFIX, database_of
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Request, Response
from tests.support.checks.advice import Documents
from tests.support.data.check import Finding, find_wrong, value_of
from tests.support.data.client import Client
from tests.support.data.ledger import Ledger
from tests.support.histories.cluster import Cluster

DATABASES = ("a", "b")
PASSWORDS = ("password-1", "password-2")


class Clients:
    """Sends requests directly to the simulated nodes, and inspects their volumes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.ledger = Ledger(cluster.network.now)
        self._deleted: Documents = set()
        self._count = 0

    def through(self, pod: str) -> Client:
        """Returns a client that writes through a pod, and records that in the ledger."""
        return Client(self.ledger, partial(self._send, pod), trusts_status=True)

    def ask(self, pod: str, method: str, path: str, body: object = None) -> Any:
        """Sends a request as the admin. Returns the response body, or None after a failure."""
        status, answer = self._send(pod, method, path, body)
        return answer if status < 300 else None

    def _send(self, pod: str, method: str, path: str, body: object) -> tuple[int, Any]:
        node = self._cluster.node(pod)
        password = next(word for word in PASSWORDS if verify(node.config.admins["admin"], word))
        login = b64encode(f"admin:{password}".encode()).decode()
        headers = {"authorization": f"Basic {login}", "content-type": "application/json"}
        answer = node.handle(Request.of(method, path, headers, json.dumps(body or {}).encode()))
        return (answer.status, answer.body) if isinstance(answer, Response) else (0, None)

    def new_name(self) -> str:
        """Returns a name that no document or user has yet."""
        self._count += 1
        return f"n{self._count}"

    def write_new(self, pod: str, database: str) -> bool:
        """Writes a new document to an existing database. Returns whether that has succeeded."""
        return self.through(pod).write(database, self.new_name())

    def add_user(self, pod: str) -> bool:
        """Creates a user. Returns whether this user then has a database."""
        name = self.new_name()
        user = {"name": name, "password": "x", "roles": [], "type": "user"}
        self.ask(pod, "PUT", f"/_users/{USER_PREFIX}{name}", user)
        return self.ask(pod, "GET", f"/{database_of(name)}") is not None

    def delete(self, pod: str, database: str) -> None:
        """Deletes a database, and from then on ignores its documents, because a node that is down
        or cut off can keep the files."""
        documents = {document for document in self.stored() if document[0] == database}
        if self.through(pod).drop(database):
            self._deleted |= documents

    def delete_member(self, pod: str, name: str) -> None:
        """Deletes a member's document if the pod's node has it."""
        path = f"/_node/_local/_nodes/{name}"
        if document := self.ask(pod, "GET", path):
            self.ask(pod, "DELETE", f"{path}?rev={document['_rev']}")

    def find_wrong(self, pod: str) -> Iterator[Finding]:
        """Compares a pod's responses with the ledger. It skips the databases that were ever
        deleted, because a pod that has missed the deletion accepts writes to the old files."""
        for finding in find_wrong(self.ledger, pod, lambda path: self.ask(pod, "GET", path) or {}):
            if len(self.ledger.databases[finding.database].existence.writes) == 1:
                yield finding

    def take_stock(self) -> None:
        """Begins the ledger anew with what the first pod returns, after an excused loss."""
        ledger, get = self.ledger, partial(self.ask, "couchdb-0", "GET")
        ledger.databases.clear()
        for database in get("/_all_dbs"):
            if not database.startswith(("_", "userdb-")):
                written = ledger.databases[database]
                ledger.note(written.existence, 1)
                for row in get(f"/{database}/_all_docs?include_docs=true")["rows"]:
                    ledger.note(written.contents[row["id"]], value_of(row["id"], row["doc"]))

    def served(self, pod: str) -> Documents:
        """Returns the documents that a client finds through a pod."""
        documents: Documents = set()
        for database in DATABASES:
            listing = self.ask(pod, "GET", f"/{database}/_all_docs") or {"rows": []}
            documents |= {(database, row["id"]) for row in listing["rows"]}
        return documents - self._deleted

    def stored(self) -> Documents:
        """Returns the documents on the expected pods' volumes, even if a pod is missing right
        now."""
        return _documents_on(self._volumes().values()) - self._deleted

    def available(self) -> Documents:
        """Returns the documents on the volumes of the running pods."""
        volumes = self._volumes()
        running = filter(self._cluster.is_running, volumes)
        return _documents_on(volumes[pod] for pod in running) - self._deleted

    def replicated(self) -> Documents:
        """Returns the documents on more than half of the volumes, which can have got status 201."""
        volumes = self._volumes().values()
        counts = Counter(document for volume in volumes for document in _documents_on([volume]))
        majority = {
            document for document in counts if 2 * counts[document] > len(self._cluster.pods)
        }
        return majority - self._deleted

    def can_list(self, pod: str, database: str) -> bool:
        """Whether a client gets a listing of a database through a pod."""
        return self.ask(pod, "GET", f"/{database}/_all_docs") is not None

    def pods_with_data(self) -> set[str]:
        """Returns the expected pods whose volumes hold more than empty, unshared system
        databases."""
        return {pod for pod, volume in self._volumes().items() if _has_data(volume)}

    def has_last_copy(self, pod: str) -> bool:
        """Whether a pod has a shard copy of which no other volume holds a complete duplicate.

        A copy counts even if only a shard map lists it, because a node that was down when a
        database was created has no file for it yet.
        """
        others = [volume for other, volume in self._volumes().items() if other != pod]
        node = self._cluster.node(pod)
        files = {path: File() for volume in others for path in _paths_of(node.name, volume)}
        files |= node.volume.shards
        return not all(
            any(_contains(other, path, file) for other in others) for path, file in files.items()
        )

    def has_departed_data(self) -> bool:
        """Whether a scale-down has left a volume with data."""
        cluster = self._cluster
        departed = (volume for pod, volume in cluster._volumes.items() if pod not in cluster.pods)
        return any(isinstance(volume, Volume) and _has_data(volume) for volume in departed)

    def _volumes(self) -> dict[str, Volume]:
        cluster = self._cluster
        volumes = cluster._volumes | {pod: cluster.node(pod).volume for pod in cluster.existing}
        return {
            pod: volume
            for pod, volume in volumes.items()
            if pod in cluster.pods and isinstance(volume, Volume)
        }


def _documents_on(volumes: Iterable[Volume]) -> Documents:
    documents: Documents = set()
    for volume in volumes:
        for path, file in volume.shards.items():
            database = path.split("/")[2].partition(".")[0]
            if database in DATABASES:
                documents |= {(database, name) for name in file.live}
    return documents


def _paths_of(name: str, volume: Volume) -> list[str]:
    """Returns the files that a node should have, according to the shard maps on a volume."""
    return [
        shards.path(hash_range)
        for shards in volume.maps()
        for hash_range, names in shards.by_range.items()
        if name in names
    ]


def _contains(volume: Volume, path: str, file: File) -> bool:
    return path in volume.shards and file.docs.keys() <= volume.shards[path].docs.keys()


def _has_data(volume: Volume) -> bool:
    documents = (name for file in volume.shards.values() for name in file.live)
    has_own = any(not name.startswith("_") for name in (*volume.dbs.live, *documents))
    is_shared = any(
        len(names) > 1 for shards in volume.maps() for names in shards.by_range.values()
    )
    return has_own or is_shared
