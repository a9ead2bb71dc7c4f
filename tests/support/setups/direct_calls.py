"""Helpers for tests that call simulated CouchDB nodes directly, without sockets or real waiting."""

import base64
import json
from collections.abc import Callable
from typing import Any, TypeVar

from couchdiscover_sandbox.couchdb import Network, Node
from couchdiscover_sandbox.http import Request, Response

T = TypeVar("T")


class Clock(Network):
    """A network whose time is simulated, so that ``wait`` returns at once."""

    def __init__(self, *, pace: float = 1.0) -> None:
        super().__init__(pace=pace)
        self.moment: float = 1000.0

    def wait(self, seconds: float) -> None:
        self.skip(seconds)


INI = {
    "admins": {"admin": "secret"},
    "chttpd": {"bind_address": "0.0.0.0"},
    "chttpd_auth": {"secret": "sandbox"},
}


def make_nodes(network: Network, count: int) -> list[Node]:
    return [Node(network, name=f"couchdb@c-{i}.c.db.svc", ini=INI) for i in range(count)]


def request(
    method: str,
    target: str,
    body: Any = None,
    *,
    credentials: str | None = "admin:secret",
    headers: dict[str, str] | None = None,
) -> Request:
    all_headers = {"accept": "application/json", **(headers or {})}
    if body is not None:
        all_headers["content-type"] = "application/json"
    if credentials is not None:
        all_headers["authorization"] = "Basic " + base64.b64encode(credentials.encode()).decode()
    data = b"" if body is None else json.dumps(body).encode()
    return Request.of(method, target, all_headers, data)


def call(node: Node, method: str, target: str, body: Any = None, **options: Any) -> Response:
    answer = node.handle(request(method, target, body, **options))
    assert isinstance(answer, Response)
    return answer


def read_setting(node: Node, section: str, key: str) -> Any:
    return json.loads(call(node, "GET", f"/_node/_local/_config/{section}/{key}").body)


def join(nodes: list[Node]) -> None:
    for node in nodes[1:]:
        assert call(node, "PUT", f"/_node/_local/_nodes/{nodes[0].name}", {}).status == 201
    nodes[0].network.settle()


def finish(node: Node) -> int:
    return call(node, "POST", "/_cluster_setup", {"action": "finish_cluster"}).status


def form_cluster(network: Network, count: int) -> list[Node]:
    nodes = make_nodes(network, count)
    join(nodes)
    if isinstance(network, Clock):
        network.wait(1)
    assert finish(nodes[0]) == 201
    if isinstance(network, Clock):
        network.wait(6)
    return nodes


def are_connected(nodes: list[Node]) -> bool:
    nodes[0].network.settle()
    names = {node.name for node in nodes}
    return all(node.members == node.connected == names for node in nodes)


def call_concurrently(network: Network, *calls: Callable[[], T]) -> list[T]:
    """Calls functions at the same simulated time, and returns their results."""
    network.moment = start = network.now()
    results = []
    for call in calls:
        network.moment = start
        results.append(call())
    return results
