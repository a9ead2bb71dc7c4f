"""A client that records each of its writes in the ledger, for simulated and for real nodes.

It decides nothing: the history chooses what to write, and through which pod. Several threads can
share a client and a ledger, provided that no two of them write the same document.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote

import requests

from tests.support.data.check import value_of
from tests.support.data.ledger import Ledger, Register, Value, Write, is_replicated
from tests.support.running.processes import MAX_SECONDS
from tests.support.setups.nodes import send_request
from tests.support.setups.sandbox import Sandbox

Send = Callable[[str, str, object], tuple[int, Any]]
"""Sends a method, a path and a body. Returns the status and the body, or status 0 without any."""

FALSE_CONFLICT = "a write gets a 409 that is not justified"


def over_http(sandbox: Sandbox, pod: Callable[[], str], seconds: float = MAX_SECONDS) -> Send:
    """Returns a function that sends each request to the pod that ``pod`` returns then."""

    def send(method: str, path: str, body: object = None) -> tuple[int, Any]:
        try:
            response = send_request(sandbox, pod(), path, method, body, seconds)
            return response.status_code, response.json()
        except requests.RequestException:
            return 0, None

    return send


def path_of(database: str) -> str:
    """Returns the path of a database's URL."""
    return f"/{quote(database, safe='')}"


def _raise(fault: str) -> None:
    raise AssertionError(fault)


@dataclass
class Client:
    """Each method returns whether all of its writes were acknowledged."""

    ledger: Ledger
    send: Send
    fail: Callable[[str], None] = _raise
    """Reports a 409 that is not justified. A thread needs a function that does not raise."""
    trusts_status: bool = False
    """Whether status 202 acknowledges a write, and a failed write has no effect. That holds only
    for simulated nodes, where nothing happens during a request."""

    def create(self, database: str, query: str = "") -> bool:
        """Creates a database, with a query such as ``q=1``."""
        written = self.ledger.databases[database]
        if not written.existence.exists:
            written.contents.clear()
        return self._change(written.existence, 1, "PUT", f"{path_of(database)}?{query}")

    def drop(self, database: str) -> bool:
        """Deletes a database."""
        register = self.ledger.databases[database].existence
        return self._change(register, None, "DELETE", path_of(database))

    def set(self, database: str, name: str, body: object) -> bool:
        """Changes a setting, such as ``_security``."""
        register, path = self._find(database, name)
        return self._change(register, value_of(name, body), "PUT", path, body)

    def write(self, database: str, name: str, /, **fields: Any) -> bool:
        """Creates or updates a document, which can be local. By default, its field ``value``
        counts its writes."""
        register, path = self._find(database, name)
        body = _body(register, fields)
        return self._change(register, value_of(name, body), "PUT", path, body)

    def delete(self, database: str, name: str) -> bool:
        """Deletes a document."""
        register, path = self._find(database, name)
        return self._change(register, None, "DELETE", f"{path}?rev={register.revision}")

    def write_batch(self, database: str, names: Collection[str], /, **fields: Any) -> bool:
        """Like ``write`` for several documents in one request. ``_deleted=True`` deletes them."""
        contents = self.ledger.databases[database].contents
        bodies = [{"_id": name, **_body(contents[name], fields)} for name in names]
        for name, body in zip(names, bodies, strict=True):
            contents[name].add(Write(value_of(name, body), self.ledger.now()))
        status, rows = self.send("POST", f"{path_of(database)}/_bulk_docs", {"docs": bodies})
        results = {row["id"]: row for row in rows} if status in (201, 202) else {}
        acknowledged = list[bool]()
        for name in names:
            row = results.get(name, {})
            if row.get("error") == "conflict" and _excludes_conflicts(contents[name]):
                self.fail(f"{FALSE_CONFLICT}\n/{database}/{name}")
            acknowledged.append(self._conclude(contents[name], status if "ok" in row else 0, row))
        return all(acknowledged)

    def purge(self, database: str, names: Collection[str]) -> bool:
        """Purges the last revisions of documents."""
        contents = self.ledger.databases[database].contents
        revisions = {name: [contents[name].revision] for name in names}
        for name in names:
            contents[name].add(Write(None, self.ledger.now(), is_purge=True))
        status, answer = self.send("POST", f"{path_of(database)}/_purge", revisions)
        purged = answer["purged"] if status in (201, 202) else {}
        acknowledged = [
            self._conclude(contents[name], status if purged.get(name) == revisions[name] else 0, {})
            for name in names
        ]
        return all(acknowledged)

    def wear_out(self, database: str, name: str, values: Iterable[Value]) -> bool:
        """Updates a document so often that CouchDB forgets its present revision, and deletes it.

        A copy that has missed the updates then has a revision that CouchDB no longer recognizes as
        an ancestor of the deletion, so a replication from that copy brings the document back.
        """
        is_updated = all(self.write(database, name, value=value) for value in values)
        self.ledger.databases[database].contents[name].is_worn = True
        return is_updated and self.delete(database, name)

    def _find(self, database: str, name: str) -> tuple[Register, str]:
        return self.ledger.databases[database].contents[name], f"{path_of(database)}/{name}"

    def _change(
        self, register: Register, value: Value, method: str, path: str, body: object = None
    ) -> bool:
        name = path[1:].partition("?")[0].partition("/")[2]
        register.add(Write(value, self.ledger.now()))
        status, answer = self.send(method, path, body)
        if status == 409 and is_replicated(name) and _excludes_conflicts(register):
            self.fail(f"{FALSE_CONFLICT}\n{method} {path}")
        return self._conclude(register, status, answer)

    def _conclude(self, register: Register, status: int, answer: Any) -> bool:
        """Records the outcome of a register's last write."""
        if status in (200, 201) or (status == 202 and self.trusts_status):
            register.revision = answer.get("rev", "")
            register.writes[-1].acknowledged = self.ledger.now()
            return True
        if self.trusts_status:
            register.writes.pop()
        return False


def _body(register: Register, fields: Mapping[str, Any]) -> dict[str, Any]:
    revision = {"_rev": register.revision} if register.exists else {}
    return {"value": len(register.writes) + 1, **revision, **fields}


def _excludes_conflicts(register: Register) -> bool:
    """Whether nothing could justify a 409 for the last write of a document.

    A write without an answer could have changed the revision, and CouchDB could have undone a purge
    (``Limit.PURGE_UNDONE``).
    """
    before = replace(register, writes=register.writes[:-1])
    return before.is_certain and not before.was_purged
