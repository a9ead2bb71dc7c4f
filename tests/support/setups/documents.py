"""Writes test documents, and reads each shard copy of a database directly from its node."""

from collections.abc import Iterable
from typing import Any
from urllib.parse import quote

from tests.support.setups.nodes import ask
from tests.support.setups.sandbox import Sandbox

ANN_ONLY = {"admins": {"roles": ["_admin"]}, "members": {"names": ["ann"]}}
"""A security object that is not the default."""


def write(sandbox: Sandbox, database: str, numbers: Iterable[int]) -> None:
    """Writes an empty document for each number."""
    for number in numbers:
        sandbox.ask("couchdb-0", "PUT", f"/{database}/d{number}", {})


def paths_by_pod(sandbox: Sandbox, database: str) -> list[tuple[str, str]]:
    """Returns the pod and the node-local URL path of each copy that the shard map lists."""
    shard_map = ask(sandbox, "couchdb-0", f"/_node/_local/_dbs/{quote(database, safe='')}")
    suffix = "".join(map(chr, shard_map["shard_suffix"]))
    pods = {node.name: pod for pod, node in sandbox.nodes.items()}
    return [
        (pods[name], "/_node/_local/" + quote(f"shards/{range_}/{database}{suffix}", safe=""))
        for range_, names in shard_map["by_range"].items()
        for name in names
    ]


def of_copies(sandbox: Sandbox, database: str, part: str) -> list[Any]:
    """Returns each copy's response for an endpoint, such as ``_security``."""
    return [ask(sandbox, pod, f"{path}/{part}") for pod, path in paths_by_pod(sandbox, database)]
