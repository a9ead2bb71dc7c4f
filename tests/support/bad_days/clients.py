"""Clients that keep writing through the Ready pods, and record each write in the ledger."""

import itertools
import random
import threading
from collections.abc import Callable
from typing import Any

from tests.support.bad_days.cluster import Cluster
from tests.support.bad_days.journal import Journal
from tests.support.data.client import Client, over_http
from tests.support.data.ledger import LOCAL, SECURITY, Ledger, Register
from tests.support.running.processes import MAX_SECONDS
from tests.support.setups.nodes import USER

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


class Writer:
    """A client that changes only its own documents and databases, which begin with its name."""

    def __init__(
        self, name: str, seed: int, cluster: Cluster, ledger: Ledger, journal: Journal
    ) -> None:
        self._name, self._cluster, self._ledger, self._journal = name, cluster, ledger, journal
        self._chance = random.Random(f"{seed} {name}")
        self._new_names = (f"{name}{number}" for number in itertools.count())
        self._pod, self._patience = "couchdb-0", MAX_SECONDS
        self._status = 0
        """The status of the last request."""
        # A 409 is no fault here, because the only copies with the last revision can be down.
        self._client = Client(ledger, self._send, fail=lambda _: journal.count("conflicts"))

    def install(self) -> None:
        """Creates the application's databases. Raises AssertionError if that fails."""
        self._ledger.note(self._ledger.databases[USERS].existence, 1)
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
        if self._client.create(name):
            self._client.set(name, SECURITY, MEMBERS)

    def _delete_database(self, name: str) -> None:
        """CouchDB responds with 202 while any member is down, which is the interesting case. So the
        client then checks for itself whether most nodes have deleted the shard map."""
        if not self._client.drop(name) and self._status == 202:
            path = f"/_node/_local/_dbs/{name}"
            statuses = [self._send("GET", path, None, pod)[0] for pod in self._cluster.serving]
            if statuses.count(404) > len(self._cluster.sandbox.pods) / 2:
                self._ledger.databases[name].existence.writes[-1].acknowledged = self._ledger.now()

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
        if not is_new and self._chance.random() < 0.3:
            self._client.delete(database, name)
        elif database == USERS:
            self._client.write(database, name, **USER | {"name": name.removeprefix(prefix)})
        else:
            self._client.write(database, name)

    def _write_batch(self, database: str, size: int) -> None:
        self._client.write_batch(database, [*itertools.islice(self._new_names, size)])

    def _purge(self, database: str) -> None:
        """Purges a document that all copies have. Plain CouchDB often brings a newer document back,
        and excusing that would leave little to check."""
        own = self._own_documents(database)
        settled = [name for name in own if own[name].exists_since(self._ledger.settled)]
        if settled:
            name = self._chance.choice(settled)
            self._journal.count("purges", self._client.purge(database, [name]))
            self._journal.say(f"a client purges /{database}/{name}: {self._status}")

    def _send(self, method: str, path: str, body: object, pod: str = "") -> tuple[int, Any]:
        send = over_http(self._cluster.sandbox, lambda: pod or self._pod, self._patience)
        self._status, answer = send(method, path, body)
        self._journal.count(f"requests with status {self._status}")
        if path.count("/") == 1:  # it creates or deletes a database
            self._journal.say(f"a client sends {method} {path} to {self._pod}: {self._status}")
        return self._status, answer
