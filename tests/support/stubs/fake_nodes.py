"""Stub CouchDB nodes, for table-driven tests of the code that reads from nodes.

The sandbox's nodes replicate, so a state such as a lagging copy does not last there. These stubs
build their responses from a few records instead, and their files change only when a test changes
them. The real ``NodeReader`` is used, with only its connection replaced.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, cast
from urllib.parse import parse_qsl, unquote
from uuid import uuid4

from msgspec import Struct, convert, field, json, to_builtins

from couchdiscover.cluster.copy_states import checkpoint_name
from couchdiscover.cluster.nodes import Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import ActiveTask, Document
from couchdiscover.couch.failure_log import FailureLog
from couchdiscover.couch.failures import CouchFailure, ErrorAnswer
from couchdiscover.couch.reader import NodeReader, ReaderPool
from couchdiscover.couch.shards import DBS, Copy, FileInfo, ShardFile, ShardMap
from couchdiscover.couch.wire import Connection, CouchAccess, Request, Server
from couchdiscover.net.address import Credentials
from couchdiscover.net.deadline import Clock, Deadline
from couchdiscover.net.runtime import Runtime
from couchdiscover.observe.readers import Readers
from tests.support.stubs.observations import RANGE

ADMIN = Credentials("admin", "secret")
DAMAGED = ErrorAnswer("GET", 500, "badmatch", "file_corruption")
REFUSED = ErrorAnswer("GET", 401, "unauthorized", "Name or password is incorrect.")


class FakeFile(Struct):
    """The contents of a shard file."""

    documents: list[str] = []
    """The document IDs, in the order in which they were written."""
    purges: int = 0
    size: int = 0
    local_documents: dict[str, dict[str, Any]] = {}
    security: object = {}
    revs_limit: int = 1000
    is_partitioned: bool = False
    has_design: bool = False
    failing: Collection[str] = ()
    """The endpoints that return an error, such as "_security". "" stands for the file's own
    info."""
    uuid: str = field(default_factory=lambda: uuid4().hex)

    @property
    def info(self) -> dict[str, object]:
        """CouchDB's description of the file."""
        counts = dict.fromkeys(["doc_count", "update_seq"], len(self.documents))
        sizes = {"active": self.size, "file": len(str(self.local_documents))}
        rest = {"doc_del_count": 0, "purge_seq": self.purges, "sizes": sizes}
        return {"uuid": self.uuid, **counts, **rest, "props": {"partitioned": self.is_partitioned}}

    def push_to(self, target: "FakeFile") -> None:
        """Imitates an internal replication to ``target``, including the checkpoints on both
        files."""
        target.documents += [name for name in self.documents if name not in target.documents]
        name = checkpoint_name(convert(self.info, FileInfo), convert(target.info, FileInfo))
        self.local_documents[name] = target.local_documents[name] = {"seq": len(self.documents)}

    def answer(self, endpoint: str, query: dict[str, str], body: Any) -> object:
        """Returns the JSON for a request below the file's path."""
        if endpoint in self.failing or (endpoint == "_design" and not self.has_design):
            raise DAMAGED
        match endpoint:
            case "_local_docs":
                return {"rows": [{"key": k, "doc": doc} for k, doc in self.local_documents.items()]}
            case "_all_docs":
                return {"rows": [{"key": name} for name in self.documents]}
            case "_changes":
                rows = [
                    {"id": name, "seq": seq, "changes": [{"rev": "1-a"}]}
                    for seq, name in enumerate(self.documents, 1)
                ]
                page = rows[int(query["since"]) :][: int(query["limit"])]
                return {"results": page, "last_seq": len(rows)}
            case "_revs_diff":
                return {k: {"missing": revs} for k, revs in body.items() if k not in self.documents}
        settings = {"_security": self.security, "_revs_limit": self.revs_limit}
        return {"": self.info, "_design": {}, **settings}[endpoint]


class FakeNode:
    """A node that responds according to its ``record``. Its shard files are empty at first."""

    def __init__(self, record: Node) -> None:
        self.record = record
        self.files = {file: FakeFile() for file in [DBS, *record.files]}
        self.files[DBS].documents += record.maps
        self.admins = {"admin": "unknown scheme"}
        self.backlog = 0
        self.purge_limit = 1000
        self.designs: Sequence[Document] = ()
        self.tasks: Sequence[ActiveTask] = ()
        self.failures = dict[str, CouchFailure]()
        """A request fails if its path contains one of these texts."""
        self.paths = list[str]()
        """The paths of all requests so far."""
        self.after_request: Callable[[str], object] = lambda _: None

    def file(self, database: str, range_: str = RANGE) -> FakeFile:
        """Returns the node's file of a database."""
        return next(f for k, f in self.files.items() if (k.database, k.range) == (database, range_))

    def remove(self, database: str) -> None:
        """Removes the node's files of a database."""
        self.files = {key: file for key, file in self.files.items() if key.database != database}

    def answer(self, request: Request) -> object:
        """Returns the JSON for a request. Raises CouchFailure."""
        self.paths.append(unquote(request.path))
        for text, failure in self.failures.items():
            if text in self.paths[-1]:
                raise failure
        answer = self._answer(request)
        self.after_request(self.paths[-1])
        return answer

    def _answer(self, request: Request) -> object:
        path, _, query = request.path.partition("?")
        record = self.record
        match path.split("/")[1:]:
            case ["_up"]:
                return {"status": "ok"}
            case ["_membership"]:
                return {"all_nodes": record.connected, "cluster_nodes": record.members}
            case ["_cluster_setup"]:
                return {"state": record.state}
            case ["_node", _]:
                return {"name": record.name}
            case ["_node", _, "_config"]:
                couchdb = {"uuid": "u", "default_security": "everyone"}  # like a `FakeFile`
                return {"admins": self.admins, "couchdb": couchdb}
            case ["_node", _, "_system"]:
                return {"internal_replication_jobs": self.backlog}
            case ["_node", _, "_all_dbs"]:
                return [file.path for file in self.files]
            case ["_node", _, "_nodes", "_all_docs"]:
                return {"rows": [{"key": name, "doc": {"_id": name}} for name in record.members]}
            case ["_node", _, "_dbs", "_all_docs"]:
                return {"rows": [*map(_row_of, record.maps.values())]}
            case ["_node", _, name, *rest] if file := self.files.get(ShardFile.of(unquote(name))):
                return file.answer("".join(rest[:1]), dict(parse_qsl(query)), request.body)
            case [_, "_purged_infos_limit"]:
                return self.purge_limit
            case [_, "_all_docs"]:
                return {"rows": [{"key": design["_id"], "doc": design} for design in self.designs]}
            case ["_active_tasks"]:
                return to_builtins(self.tasks)
        raise ErrorAnswer(request.what, 404, "not_found", "no_db_file")


def _row_of(shard_map: ShardMap) -> object:
    document = {
        "_id": shard_map.database,
        "_rev": shard_map.revision,
        "by_range": shard_map.by_range,
        "shard_suffix": [*shard_map.suffix.encode()],
    }
    return {"key": shard_map.database, "doc": document}


class FakeNodes:
    """Stubs for an observation's nodes, indexed by ordinal, and for ``outside`` members without a
    pod.

    This object also serves as the simulated clock of its readers.
    """

    def __init__(
        self, observation: Observation, *outside: Node, credentials: Credentials = ADMIN
    ) -> None:
        self.by_pod = {node.pod: FakeNode(node) for node in (*observation.nodes, *outside)}
        self.time = 0.0
        self.logins = list[tuple[str, Credentials]]()
        """The pod and the credentials of each request."""
        runtime = Runtime(Clock(self), _one_after_the_other)
        deadline = Deadline(observation.policy.timeout, runtime.clock)
        self.pool = _Pool(
            CouchAccess(credentials), deadline, runtime, FailureLog(deadline), nodes=self
        )
        self.readers = Readers(observation, self.pool)

    def __getitem__(self, ordinal: int) -> FakeNode:
        return self.by_pod[f"couchdb-{ordinal}"]

    def asked(self, text: str) -> list[str]:
        """Returns the node's name for each request so far whose path contains a text."""
        nodes = self.by_pod.values()
        return [node.record.name for node in nodes for path in node.paths if text in path]

    def behind(self, server: Server) -> FakeNode:
        """Returns the node that gets the requests to a server."""
        members = (node for node in self.by_pod.values() if node.record.name == server.member)
        return next(members, self.by_pod[server.pod])

    def monotonic(self) -> float:
        """Returns the simulated time."""
        return self.time

    def sleep(self, seconds: float) -> None:
        """Advances the simulated time."""
        self.time += seconds


def with_files(observation: Observation, files: Mapping[Copy, FakeFile]) -> FakeNodes:
    """Returns stubs for an observation's nodes, and puts these files on the available ones."""
    nodes = FakeNodes(observation)
    for copy, file in files.items():
        if copy.node in observation.available_names:
            nodes.by_pod[observation.pod_by_name[copy.node]].files[copy.file] = file
    return nodes


def _one_after_the_other(items: Sequence[Any], work: Callable[[Any], Any], _: float) -> list[Any]:
    return [*map(work, items)]


class _Pool(ReaderPool, kw_only=True):
    nodes: FakeNodes

    def reader(self, server: Server) -> NodeReader:
        connection = _Connection(self.nodes, server, self.credentials_for(server.pod))
        return NodeReader(cast("Connection", connection))


class _Connection:
    version, server_time = "3.5.2", 100.0

    def __init__(self, nodes: FakeNodes, server: Server, credentials: Credentials) -> None:
        self._nodes, self._server, self._credentials = nodes, server, credentials
        self.address = server.address

    def fetch(self, request: Request, kind: Any) -> object:
        return convert(self._send(request), kind)

    def stream(self, request: Request, parse: Callable[[Iterable[bytes]], object]) -> object:
        return parse([json.encode(self._send(request))])

    def keep_spare_session(self, _: object) -> None:
        pass

    def join_session(self, _: object) -> None:
        pass

    def _send(self, request: Request) -> object:
        if not request.anonymous:
            self._nodes.logins.append((self._server.pod, self._credentials))
        return self._nodes.behind(self._server).answer(request)


def ignore_progress(_: object) -> None:
    """A ``ReportProgress`` that shows nothing."""
