"""The program with which couchdiscover is compared: it sends only the necessary requests.

It reads JSON objects from standard input, one per line. All contain ``user`` and ``password``.

* ``{"replay": [[method, url, body], …]}`` sends these requests.
* ``{"know": [url, …]}`` asks the nodes for their names.
* ``{"assemble": [url, …]}`` forms a cluster of new nodes, and verifies it.
"""

import json
import sys
import time
from collections.abc import Callable
from urllib.parse import urlsplit

import pykube  # noqa: F401 - the same imports as couchdiscover's
import requests
import typer  # noqa: F401

Send = Callable[..., requests.Response]


def main() -> None:
    """Executes the orders from standard input."""
    sessions: dict[str, requests.Session] = {}
    names: dict[str, str] = {}
    credentials = ("", "")

    def send(method: str, url: str, body: object = None) -> requests.Response:
        host = urlsplit(url).netloc
        if host not in sessions:
            sessions[host] = requests.Session()
            sessions[host].trust_env = False
            sessions[host].auth = credentials
        return sessions[host].request(method, url, json=body, timeout=30)

    def know(nodes: list[str]) -> None:
        for node in nodes:
            if node not in names:
                names[node] = send("GET", f"{node}/_node/_local").json()["name"]

    for line in sys.stdin:
        order = json.loads(line)
        credentials = (order["user"], order["password"])
        for method, url, body in order.get("replay", ()):
            send(method, url, body)
        know(order.get("know", []))
        if "assemble" in order:
            know(order["assemble"])
            _assemble(order["assemble"], names, send)


def _assemble(nodes: list[str], names_by_url: dict[str, str], send: Send) -> None:
    first, *others = nodes
    names = [names_by_url[node] for node in nodes]
    for node in others:
        send("PUT", f"{node}/_node/_local/_nodes/{names[0]}", {}).raise_for_status()

    def is_connected(node: str) -> bool:
        members = send("GET", f"{node}/_membership").json()
        return sorted(members["all_nodes"]) == sorted(members["cluster_nodes"]) == sorted(names)

    for node in nodes:
        while not is_connected(node):
            time.sleep(0.01)
    send("POST", f"{first}/_cluster_setup", {"action": "finish_cluster"}).raise_for_status()
    for node in nodes:
        while send("GET", f"{node}/_cluster_setup").json()["state"] != "cluster_finished":
            time.sleep(0.01)
        while not is_connected(node):
            time.sleep(0.01)


if __name__ == "__main__":
    main()
