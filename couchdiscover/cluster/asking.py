"""Asks many questions: each node one after the other, and all nodes at once."""

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Generic, TypeVar

from msgspec import Struct

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import CouchFailure, ErrorAnswer, NoAnswer
from couchdiscover.couch.reader import NodeReader, ReaderPool
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile
from couchdiscover.couch.wire import Server

SECONDS_A_REQUEST = 8.0
"""The average time for a request, in seconds, after which a node's questions are given up. If
packets are dropped, CouchDB needs 7 s to report that a member is down."""

Item = TypeVar("Item")
Answer = TypeVar("Answer")


class Answers(Struct, Generic[Item, Answer], frozen=True):
    """The ``values`` that were read. The other items are unknown, and ``failures`` says why."""

    values: dict[Item, Answer]
    failures: dict[Item, str]

    def complete(self) -> dict[Item, Answer]:
        """Returns the values. Raises CouchFailure with the first reason if one is missing."""
        for reason in self.failures.values():
            raise CouchFailure(reason)
        return self.values


class Readers(Struct, frozen=True):
    """The readers of the nodes that have answered in an observation.

    ``relays`` has more members whose files can be read, each with the pod that passes the requests
    on to it.
    """

    observation: Observation
    pool: ReaderPool
    relays: Mapping[str, str] = {}

    @property
    def names(self) -> NodeNames:
        """The names of the nodes that can be asked."""
        return self.observation.names.union(self.relays)

    def of_pod(self, name: str, member: str = "") -> NodeReader:
        """Returns the reader of a pod's node. Raises CouchFailure if it is unavailable."""
        pod, node = self.observation.topology.pod(name), self.observation.node(name)
        if pod is None or node is None:
            raise CouchFailure(f"{name} is not available any more")
        return self.pool.reader(Server(pod.name, pod.host_name, node.address, member))

    def of_node(self, name: str) -> NodeReader:
        """Returns the reader of the node with this name. Raises CouchFailure likewise."""
        if name in self.relays:
            reader = self.of_pod(self.relays[name], member=name)
            reader.join_session(self.of_pod(self.relays[name]))
            return reader
        return self.of_pod(self.observation.pods.get(name, name))

    def ask_nodes(
        self, names: Iterable[str], question: Callable[[NodeReader], Answer]
    ) -> Answers[str, Answer]:
        """Asks the nodes with these names one question."""
        return self.ask(names, lambda name: name, lambda reader, _: question(reader))

    def ask_copies(
        self, copies: Iterable[Copy], question: Callable[[NodeReader, ShardFile], Answer]
    ) -> Answers[Copy, Answer]:
        """Asks the node of each copy about its file."""
        return self.ask(
            copies, lambda copy: copy.node, lambda reader, copy: question(reader, copy.file)
        )

    def ask(
        self,
        items: Iterable[Item],
        node_of: Callable[[Item], str],
        question: Callable[[NodeReader, Item], Answer],
        seconds: float = SECONDS_A_REQUEST,
    ) -> Answers[Item, Answer]:
        """Asks a question about each item. ``node_of`` returns the name of the node to ask.

        Raises no CouchFailure: failures are part of the result. A timeout names the last one, even
        if the caller ignores them.
        """
        queues = dict[str, list[Item]]()
        for item in dict.fromkeys(items):
            queues.setdefault(node_of(item), []).append(item)
        names = [name for name in queues if name in self.names]
        given_up = threading.Event()

        def note(name: str, failure: CouchFailure) -> None:
            self.pool.failures.note(self.observation.pods.get(name, name), failure)
            if _is_refusal(failure):
                self.pool.refusals[name] = str(failure)

        def work(name: str) -> Answers[Item, Answer]:
            if refusal := self.pool.refusals.get(name):
                return Answers({}, dict.fromkeys(queues[name], refusal))
            reader = self.of_node(name)
            return _ask_in_turn(reader, queues[name], question, given_up, partial(note, name))

        longest = max((len(queues[name]) for name in names), default=0)
        limit = max(self.pool.patience, seconds * longest)
        by_node = dict(zip(names, self.pool.runtime.for_each(names, work, limit), strict=True))
        given_up.set()
        for name in names:
            if by_node[name] is None:
                note(name, NoAnswer("no answer in time"))
        answers: Answers[Item, Answer] = Answers({}, {})
        for name, queue in queues.items():
            of_node = by_node.get(name) or Answers({}, dict.fromkeys(queue, "no answer in time"))
            answers.values.update(of_node.values)
            for item, reason in of_node.failures.items():
                pod = self.observation.pods.get(name, name)
                answers.failures[item] = f"failed to ask {pod}: {reason}"
        return answers


def _is_refusal(failure: CouchFailure) -> bool:
    """Whether a node has refused the login. It gets no more questions until the next observation:
    five refused logins would lock the account."""
    return isinstance(failure, ErrorAnswer) and failure.status in (401, 403)


def _ask_in_turn(
    reader: NodeReader,
    items: Sequence[Item],
    question: Callable[[NodeReader, Item], Answer],
    given_up: threading.Event,
    note: Callable[[CouchFailure], None],
) -> Answers[Item, Answer]:
    """Asks one node. It stops after a question without any answer, and after a refused login."""
    answers: Answers[Item, Answer] = Answers({}, {})
    for index, item in enumerate(items):
        if given_up.is_set():
            break  # nothing waits for this thread any more, and other threads use the connection
        try:
            answers.values[item] = question(reader, item)
        except CouchFailure as failure:
            note(failure)
            if not isinstance(failure, ErrorAnswer) or _is_refusal(failure):
                answers.failures.update(dict.fromkeys(items[index:], str(failure)))
                break
            answers.failures[item] = str(failure)
    return answers
