"""Clients that keep writing through the Ready pods, and record each write in the ledger."""

import itertools
import random
import threading
import time
from collections.abc import Callable
from typing import Any

import requests

from tests.support.bad_days.cluster import Cluster
from tests.support.bad_days.journal import Journal
from tests.support.bad_days.ledger import LOCAL, SECURITY, Ledger, Register, Value, Write
from tests.support.running.processes import MAX_SECONDS
from tests.support.setups.nodes import USER, send_request

APPLICATION = ("orders", "events")
"""The databases that all clients share. Each client also creates and deletes its own."""

USERS, USER_PREFIX = "_users", "org.couchdb.user:"

MEMBERS = {"admins": {"roles": ["_admin"]}, "members": {"names": ["shop"], "roles": ["_admin"]}}
"""The ``_security`` of each database."""

PAUSE_SECONDS = 0.45
"""The pause between requests. Faster clients would outrun the slowed replication."""

LONG_PAUSE_SECONDS = 3.0
"""The pause while a closed node gets all writes through the slowed replication. If clients outrun
that, ``run`` must open the node although it is behind, and the counts fail."""

PATIENCE_SECONDS = 4.0
"""After this time a client gives up on a request, so that a frozen node does not stop it."""

BATCH = 25
"""The documents in one ``_bulk_docs``."""

POPULAR = 40
"""Updates choose among this many documents of a database, so that some are updated repeatedly."""


class Client:
    """A client that changes only its own documents and databases, which begin with its name."""

    def __init__(
        self, name: str, seed: int, cluster: Cluster, ledger: Ledger, journal: Journal
    ) -> None:
        self._name, self._cluster, self._ledger, self._journal = name, cluster, ledger, journal
        self._chance = random.Random(f"{seed} {name}")
        self._new_names = (f"{name}{number}" for number in itertools.count())
        self._pod, self._patience = "couchdb-0", MAX_SECONDS

    def install(self) -> None:
        """Creates the application's databases. Raises AssertionError if that fails."""
        now = time.monotonic()
        self._ledger.databases[USERS].existence.add(Write(1, now, acknowledged=now))
        for database in APPLICATION:
            self._create_database(database)
            assert self._ledger.databases[database].existence.exists, f"cannot create {database}"

    def fill(self, documents: int) -> None:
        """Writes this many documents to each of the application's databases."""
        for database in APPLICATION:
            self._write_batch(database, documents)

    def work(self, stop: threading.Event) -> None:
        """Sends random requests until ``stop`` is set."""
        self._patience = PATIENCE_SECONDS
        weights: dict[Callable[[], None], int] = {
            self._create_or_delete_database: 5,
            lambda: self._change_document(USERS, USER_PREFIX): 7,
            lambda: self._change_document(self._some_database(), LOCAL): 8,
            lambda: self._change_document(self._some_database()): 60,
            lambda: self._write_batch(self._some_database(), BATCH): 12,
            lambda: self._purge(self._some_database()): 8,
        }
        cluster = self._cluster
        while not stop.wait(LONG_PAUSE_SECONDS if cluster.is_catching_up_slowly else PAUSE_SECONDS):
            if serving := cluster.serving:
                self._pod = self._chance.choice(serving)
                self._chance.choices([*weights], [*weights.values()])[0]()

    # --- databases ---

    def _own_databases(self) -> dict[str, Register]:
        databases = self._ledger.databases.copy().items()
        return {name: one.existence for name, one in databases if name.startswith(self._name)}

    def _some_database(self) -> str:
        own = [name for name, register in self._own_databases().items() if register.exists]
        return self._chance.choice([*APPLICATION, *own])

    def _create_or_delete_database(self) -> None:
        own = self._own_databases()
        existing = [name for name, register in own.items() if register.exists]
        deleted = [name for name, register in own.items() if register.is_deleted]
        if len(existing) >= 2 or (existing and self._chance.random() < 0.3):
            self._delete_database(self._chance.choice(existing))
        elif deleted and self._chance.random() < 0.5:
            self._create_database(self._chance.choice(deleted))
        else:
            self._create_database(next(self._new_names))

    def _create_database(self, name: str) -> None:
        database = self._ledger.databases[name]
        database.contents.clear()
        status = self._write(database.existence, 1, "PUT", f"/{name}")
        self._journal.say(f"a client creates {name} through {self._pod}: {status}")
        if database.existence.exists:
            self._write(database.contents[SECURITY], 1, "PUT", f"/{name}/{SECURITY}", MEMBERS)

    def _delete_database(self, name: str) -> None:
        """CouchDB responds with 202 while any member is down, which is the interesting case. So the
        client then checks for itself whether most nodes have deleted the shard map."""
        register = self._ledger.databases[name].existence
        status = self._write(register, None, "DELETE", f"/{name}")
        self._journal.say(f"a client deletes {name} through {self._pod}: {status}")
        if status == 202:
            path = f"/_node/_local/_dbs/{name}"
            statuses = [self._send(pod, "GET", path)[0] for pod in self._cluster.serving]
            if statuses.count(404) > len(self._cluster.sandbox.pods) / 2:
                self._acknowledge(register)

    # --- documents ---

    def _own_documents(self, database: str, prefix: str = "") -> dict[str, Register]:
        contents = self._ledger.databases[database].contents.copy().items()
        beginning = prefix + self._name
        return {name: one for name, one in contents if name.startswith(beginning) and one.exists}

    def _change_document(self, database: str, prefix: str = "") -> None:
        """Creates, updates or deletes a document whose ID has this prefix."""
        popular = [*self._own_documents(database, prefix)][:POPULAR]
        is_new = not popular or self._chance.random() < 0.3
        name = prefix + next(self._new_names) if is_new else self._chance.choice(popular)
        register, path = self._ledger.databases[database].contents[name], f"/{database}/{name}"
        if not is_new and self._chance.random() < 0.3:
            self._write(register, None, "DELETE", f"{path}?rev={register.revision}")
            return
        value = len(register.writes) + 1
        body: dict[str, object] = {"value": value}
        if not is_new:
            body["_rev"] = register.revision
        if database == USERS:
            body |= {**USER, "name": name.removeprefix(prefix)}
        self._write(register, value, "PUT", path, body)

    def _write_batch(self, database: str, size: int) -> None:
        contents = self._ledger.databases[database].contents
        names = [*itertools.islice(self._new_names, size)]
        for name in names:
            contents[name].add(Write(1, time.monotonic()))
        body = {"docs": [{"_id": name, "value": 1} for name in names]}
        status, rows = self._send(self._pod, "POST", f"/{database}/_bulk_docs", body)
        for row in rows if status == 201 else ():
            if row.get("ok"):
                self._acknowledge(contents[row["id"]], row["rev"])

    def _purge(self, database: str) -> None:
        """Purges a document that all copies have. Plain CouchDB often brings a newer document back,
        and excusing that would leave little to check."""
        own = self._own_documents(database)
        settled = [name for name in own if own[name].exists_since(self._ledger.settled)]
        if not settled:
            return
        name = self._chance.choice(settled)
        revisions = {name: [own[name].revision]}
        own[name].add(Write(None, time.monotonic(), is_purge=True))
        status, answer = self._send(self._pod, "POST", f"/{database}/_purge", revisions)
        self._journal.say(f"a client purges /{database}/{name} through {self._pod}: {status}")
        if status == 201 and answer["purged"] == revisions:
            self._acknowledge(own[name])
            self._journal.count("purges")

    # --- requests ---

    def _write(
        self, register: Register, value: Value, method: str, path: str, body: object = None
    ) -> int:
        register.add(Write(value, time.monotonic()))
        status, answer = self._send(self._pod, method, path, body)
        if status in (200, 201):
            self._acknowledge(register, answer.get("rev", ""))
        return status

    def _acknowledge(self, register: Register, revision: str = "") -> None:
        register.revision = revision
        register.writes[-1].acknowledged = time.monotonic()
        self._journal.count("acknowledged writes")

    def _send(self, pod: str, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Returns the status and the body of the response, or status 0 if there was none."""
        try:
            response = send_request(self._cluster.sandbox, pod, path, method, body, self._patience)
            return response.status_code, response.json()
        except requests.RequestException:
            return 0, None
