"""Shard files in memory, for quick tests of code that reads a little and then decides."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from types import SimpleNamespace
from typing import Any, cast

from couchdiscover.cluster.nodes import Config, MaintenanceOwner
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import ActiveTask, CouchFailure, Document, Failure, Revisions
from couchdiscover.couch.reader import ChangedDocuments, LocalDocumentListing
from couchdiscover.couch.shards import Checkpoint, Copy, FileInfo, ShardFile, ShardMap
from couchdiscover.observe.readers import Answers, Readers
from tests.support.observations import RANGE, SAME, database, name, node, observation

LOW, HIGH = "00000000-7fffffff", "80000000-ffffffff"
ORDERS = database("orders", 0, 1, 2)
FIRST, SECOND, THIRD = (Copy(name(ordinal), ORDERS.file(RANGE)) for ordinal in range(3))
REFILLING = Config(SAME, maintenance="true", maintenance_owner=MaintenanceOwner.REFILL)


def three_nodes(
    *maps: ShardMap, refilling: Collection[int] = (), down: Collection[int] = (), **changes: Any
) -> Observation:
    """A cluster with these databases. ``refilling`` nodes are in maintenance mode."""
    running = [ordinal for ordinal in range(3) if ordinal not in down]
    nodes = (
        node(n, *running, maps=maps, config=REFILLING if n in refilling else Config(SAME))
        for n in running
    )
    return observation(*nodes, **changes)


@dataclass
class File:
    """One shard copy. ``documents`` are ids, in the order in which they were written."""

    documents: Sequence[str] = ()
    volume: str = "first"
    is_partitioned: bool = False
    security: object = None
    revs_limit: int = 1000
    purge_limit: int = 1000
    local: Mapping[str, Document] = field(default_factory=dict)
    has_design: bool = False
    opened_views: Collection[str] = ()
    failing: Collection[str] = ()
    """The names of the methods of ``NodeReader`` that fail for this file."""
    later: "File | None" = None
    """What the file becomes after its local documents were read."""


@dataclass
class FakeCouch:
    """What all nodes answer. ``requests`` records the method and the copy of each request."""

    observation: Observation
    files: dict[Copy, File]
    designs: Sequence[Document] = ()
    tasks: Sequence[ActiveTask] = ()
    now: float = 0.0
    allows_waiting: bool = True
    requests: list[tuple[str, Copy]] = field(default_factory=list)

    @property
    def readers(self) -> Readers:
        """Readers that ask these files."""
        deadline = SimpleNamespace(allows_waiting=self.allows_waiting)
        return _Readers(
            self.observation, cast("Any", SimpleNamespace(deadline=deadline)), couch=self
        )

    def asked(self, method: str) -> list[Copy]:
        """Returns the copies that got this request."""
        return [copy for asked, copy in self.requests if asked == method]


@dataclass
class _Reader:
    """Has the methods of ``NodeReader``."""

    couch: FakeCouch
    node: str

    def _open(self, method: str, file: ShardFile) -> File:
        copy = Copy(self.node, file)
        self.couch.requests.append((method, copy))
        if method in self.couch.files[copy].failing:
            raise CouchFailure("connection refused")
        return self.couch.files[copy]

    def _first_file(self, database: str) -> ShardFile:
        files = (file for node, file in self.couch.files if node == self.node)
        return next(file for file in files if file.database == database)

    def file_info(self, file: ShardFile) -> FileInfo:
        found = self._open("file_info", file)
        uuid = sha256(f"{self.node} {file} {found.volume}".encode()).hexdigest()[:32]
        count, sizes = len(found.documents), {"file": len(str(found.local))}
        return FileInfo(uuid, count, 0, count, 0, sizes, {"partitioned": found.is_partitioned})

    def checkpoints(self, _file: ShardFile) -> dict[str, Checkpoint]:
        return {}

    def file_revisions(self, file: ShardFile, seq: int, limit: int) -> ChangedDocuments:
        page = self._open("file_revisions", file).documents[seq : seq + limit]
        return ChangedDocuments({document: ["1-a"] for document in page}, seq + len(page))

    def file_lacks(self, file: ShardFile, revisions: Revisions) -> Revisions:
        present = self._open("file_lacks", file).documents
        return {document: revisions[document] for document in revisions if document not in present}

    def file_security(self, file: ShardFile) -> object:
        return self._open("file_security", file).security

    def revs_limit(self, file: ShardFile) -> int:
        return self._open("revs_limit", file).revs_limit

    def purge_limit(self, database: str) -> int:
        return self._open("purge_limit", self._first_file(database)).purge_limit

    def local_documents(self, file: ShardFile) -> LocalDocumentListing:
        found = self._open("local_documents", file)
        self.couch.files[Copy(self.node, file)] = found.later or found
        return LocalDocumentListing({**found.local}, {}, {*found.opened_views})

    def opened_views(self, file: ShardFile) -> set[str]:
        return {*self._open("opened_views", file).opened_views}

    def build_view(self, file: ShardFile, _design: str, _view: str) -> bool:
        return self._open("build_view", file).has_design

    def indexed_designs(self, database: str) -> Sequence[Document]:
        self._open("indexed_designs", self._first_file(database))
        return self.couch.designs

    def active_tasks(self) -> Sequence[ActiveTask]:
        return self.couch.tasks


def _faked(request: Any) -> Any:
    """Replaces a method of ``NodeReader`` by that of ``_Reader``. Other functions stay."""
    return getattr(_Reader, getattr(request, "__name__", ""), request)


class _Readers(Readers, frozen=True, kw_only=True):
    couch: FakeCouch

    def now(self) -> float:
        return self.couch.now

    def of_node(self, name: str, connection: int = 0) -> Any:
        return _Reader(self.couch, name)

    def ask_copies(self, copies: Iterable[Copy], request: Any) -> Answers[Copy, Any]:
        return super().ask_copies(copies, _faked(request))

    def ask(
        self, items: Iterable[Any], node_of: Callable[[Any], str], request: Any, seconds: float = 0
    ) -> Answers[Any, Any]:
        answers: Answers[Any, Any] = Answers({}, {})
        for item in dict.fromkeys(items):
            try:
                answers.values[item] = _faked(request)(self.of_node(node_of(item)), item)
            except CouchFailure as failure:
                answers.failures[item] = Failure.to_ask(node_of(item), failure)
        return answers
