"""Compares what a node returns, or what one shard copy contains, with the ledger.

A faulty move or refill can lose a write, or bring back a deleted document, without any request
failing. A history should check each copy as well as the responses to clients, because a clustered
read can hide a single bad copy.
"""

import json
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from tests.support.data.ledger import (
    Ledger,
    Register,
    Value,
    Write,
    is_replicated,
    is_setting,
)


@dataclass(frozen=True)
class Finding:
    """A value that the ledger does not allow."""

    pod: str
    database: str
    name: str
    """A document ID, a setting, or "" for the existence of the database."""
    found: Value
    register: Register
    moment: float
    """The reader had to see all writes that were acknowledged before this moment."""
    holders: Collection[str] = ()
    """The pods that store a copy of the value."""

    @property
    def due(self) -> Write | None:
        """The write that the reader has missed."""
        return self.register.due(self.moment)

    @property
    def written(self) -> float:
        """When the missed write was acknowledged."""
        return self.due.acknowledged if self.due else math.nan

    @property
    def is_document(self) -> bool:
        """Whether the value is an ordinary document, which CouchDB replicates."""
        return is_replicated(self.name)

    def __str__(self) -> str:
        due = self.due
        wanted = "purged" if due and due.is_purge else due and due.value
        return f"/{self.database}/{self.name} on {self.pod} is {self.found} instead of {wanted}"


def value_of(name: str, body: Any) -> Value:
    """Returns what the ledger records for the body of a document or a setting, if there is one."""
    if is_setting(name):
        return None if body in (None, {}) else json.dumps(body, sort_keys=True)
    return None if not body or body.get("_deleted") else body.get("value", "without a value")


def read_values(get: Callable[[str], Any], path: str, names: Iterable[str]) -> dict[str, Value]:
    """Reads the values with these names from the database, or the shard file, at ``path``.

    ``get`` returns the body of a response, or {} for status 404.
    """
    rows = get(f"{path}/_all_docs?include_docs=true").get("rows", [])
    listed = {row["id"]: row["doc"] for row in rows}
    return {
        name: value_of(name, listed.get(name) if is_replicated(name) else get(f"{path}/{name}"))
        for name in names
    }


def compare(
    ledger: Ledger,
    pod: str,
    database: str,
    values: Mapping[str, Value],
    moment: float = math.inf,
    holders: Collection[str] = (),
) -> Iterator[Finding]:
    """Yields the wrong ones among the values that were read on a pod.

    The name "" stands for the existence of the database. The reader had to see all writes that were
    acknowledged before ``moment``.
    """
    written = ledger.databases[database]
    for name, found in values.items():
        register = written.contents[name] if name else written.existence
        if not register.is_abandoned and found not in register.allowed(moment):
            yield Finding(pod, database, name, found, register, moment, holders)


def find_wrong(ledger: Ledger, pod: str, get: Callable[[str], Any]) -> Iterator[Finding]:
    """Reads everything in the existing databases through a pod, and yields the wrong values."""
    for database in ledger.existing:
        names = [*ledger.databases[database].contents.copy()]
        values = read_values(get, f"/{quote(database, safe='')}", names)
        yield from compare(ledger, pod, database, values)
