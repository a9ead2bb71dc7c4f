"""Checks that a node which has started closed has its documents before its peers may read it.

``promises.py`` only sees the end of a command, but peers read from a node as soon as its
maintenance mode is no longer ``true``. So this check runs at that write. It compares the node with
what its peers had when it started, and ignores the peers that have been unavailable since.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Answer, Request
from couchdiscover_sandbox.testbed import Proceed
from tests.support.setups.sandbox import Sandbox


@dataclass(frozen=True)
class _Peer:
    """A peer at the start of a closed node."""

    node: Node
    started_at: float
    files: Mapping[str, Sequence[Document]]


class Admissions:
    """A hook for ``Guard``, or for ``Sandbox.intercept``, which collects ``faults``."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self.faults = list[str]()
        self._peers = dict[tuple[Node, float], list[_Peer]]()
        """By a closed node and the time of its start."""

    def __call__(self, pod: str, request: Request, proceed: Proceed) -> Answer:
        self.note_starts()
        answer = proceed()
        if request.is_write and request.path.endswith("/maintenance_mode"):
            node = self._sandbox.node(pod)
            if node.maintenance != "true":
                for peer in self._peers.pop((node, node.started_at), ()):
                    self.faults += [f"{pod} {fault}" for fault in _find_missed(node, peer)]
        return answer

    def note_starts(self) -> None:
        """Takes a snapshot of the peers of each node that has newly started closed."""
        nodes = [
            pod.node
            for pod in self._sandbox.existing.values()
            if isinstance(pod.node, Node) and pod.node.running
        ]
        for node in filter(_has_started_closed, nodes):
            if (node, node.started_at) not in self._peers:
                self._peers[node, node.started_at] = [*self._snapshots(node)]

    def _snapshots(self, closed: Node) -> Iterator[_Peer]:
        for pod in self._sandbox.existing.values():
            node = pod.node
            is_published = pod.phase != "pending"
            if isinstance(node, Node) and node is not closed and node.running and is_published:
                files = {path: [*file.docs.values()] for path, file in node.volume.shards.items()}
                yield _Peer(node, node.started_at, files)


def _has_started_closed(node: Node) -> bool:
    owner = node.config.get("couchdiscover", "maintenance")
    return node.maintenance == "true" and owner == "start"


def _find_missed(node: Node, peer: _Peer) -> Iterator[str]:
    """Yields a text for each file that the peer reads from the node, and that lacks documents."""
    other = peer.node
    is_available = other.running and other.started_at == peer.started_at and not other.frozen
    for shard_map in other.volume.maps() if is_available and other.name in node.connected else ():
        for range_, names in shard_map.by_range.items():
            if node.name not in names or other.name not in names:
                continue
            path = shard_map.path(range_)
            own, present = (one.volume.shards.get(path, File()) for one in (node, other))
            purged = {purge.doc_id for file in (own, present) for purge in file.purges}
            lacking = [
                doc.id
                for doc in peer.files.get(path, ())
                if doc.id not in purged and own.lacks(doc)
                # After many updates, a copy can have forgotten the revision in the snapshot.
                if doc.id not in own.docs or present.docs.get(doc.id) == doc
            ]
            if lacking:
                yield f"is readable without {lacking[0]} in {path}"
