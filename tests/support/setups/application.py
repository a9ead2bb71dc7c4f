"""A test application for real CouchDB nodes, which uses more features than plain documents.

After shards have moved, all documents can be intact while something that depends on them has
stopped working, such as a continuous replication or the invalidation of a cached password. So this
application uses views, Mango indexes, partitions, attachments, validation functions, per-user
databases, password changes and replications, through every node.
"""

import itertools
import time
from typing import Any

import requests

from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until

PERIODS = {"cluster_quiet_period": "4", "cluster_start_period": "4"}

INI = {
    "chttpd": {"changes_timeout": "5000"},
    "chttpd_auth": {"iterations": "10"},
    "chttpd_auth_lockout": {"mode": "off"},
    "fabric": {"request_timeout": "20000"},
    "couch_peruser": {"enable": "true", **PERIODS},
    "replicator": {"interval": "2000", **PERIODS},
}
"""The nodes' settings. With CouchDB's default periods, a cluster would need two minutes before it
is considered stable."""

QUIET_SECONDS = 10

USERS, JOBS, ORDERS = 4, 6, 20
"""How many users sign up through each pod, and how many replications and orders exist at first.

CouchDB assigns a user or a replication to a node by its name, so a single one would test only one
node.
"""

CACHE_SECONDS = 40
"""How long a changed password or validation function may take to apply. This is shorter than the
minutes after which cache entries expire anyway, so that a missed invalidation fails the test."""

PATIENCE = 150
"""How many seconds to wait for replications. A replication whose node has restarted retries after
30 s, and then after 60 s."""

VIEW = {"views": {"all": {"map": "function (doc) { if (doc.n) emit(doc.n) }"}}}
RULE = "function (doc) {{ if (doc.rule && doc.rule != {}) throw({{forbidden: 'outdated'}}) }}"
ATTACHMENT = {"bill": {"content_type": "text/plain", "data": "cGFpZA=="}}


class Application:
    """Creates the application's databases in ``sandbox``, and checks that everything works.

    The source and target of its replications are in a second cluster, ``remote``, whose address
    stays the same whatever happens to the cluster under test.
    """

    def __init__(self, sandbox: Sandbox, remote: Sandbox) -> None:
        self._sandbox, self._remote, self._numbers = sandbox, remote, itertools.count(1)
        self._jobs = list[str]()
        first = sandbox.pods[0]
        for database in ("inbox", "outbox"):
            put(remote, remote.pods[0], f"/{database}?q=1")
        # With one range, a new copy has the design documents, and is indexed without a wait.
        put(sandbox, first, "/shop?q=1&partitioned=true")
        orders = [
            {"_id": f"ann:{n}", "n": n, "_attachments": ATTACHMENT} for n in range(1, ORDERS + 1)
        ]
        ask(sandbox, first, "/shop/_bulk_docs", "POST", {"docs": orders})
        put(sandbox, first, "/shop/_design/app", VIEW | {"options": {"partitioned": False}})
        index = {"index": {"fields": ["n"]}, "partitioned": False}
        ask(sandbox, first, "/shop/_index", "POST", index)
        put(sandbox, first, "/guarded")
        put(sandbox, first, "/guarded/_design/rules", {})
        for _ in range(JOBS):
            self._start_replication(first)
        self.assert_works()

    def wait_until_quiet(self) -> None:
        """Sleeps long enough for CouchDB to react to a node that joined or left.

        That reaction includes finding its shard copies again. If it happened after the command
        under test, it would repair, and so hide, a fault of that command.
        """
        time.sleep(QUIET_SECONDS)

    def assert_works(self) -> None:
        """Asserts that every feature works through every node."""
        pods = self._sandbox.pods
        self._assert_replications_carry()  # first: a new replication makes a node find the old ones
        users = [(pod, self._sign_up(pod)) for pod in pods for _ in range(USERS)]
        for pod, user in users:
            self._wait_for_status(pod, user, "first", 200, 60)
        for pod in pods:
            self._read_everything(pod)
            self._change_validation(pod)
            self._start_replication(pod)
        self._assert_replications_carry()
        for pod, user in users:
            self._change_password(pod, user)

    def _sign_up(self, pod: str) -> str:
        name = f"user{next(self._numbers)}"
        user = {"name": name, "type": "user", "roles": [], "password": "first"}
        put(self._sandbox, pod, f"/_users/org.couchdb.user:{name}", user)
        return name

    def _wait_for_status(
        self, pod: str, user: str, password: str, status: int, seconds: float
    ) -> None:
        """Waits until a user's request for their own database returns this HTTP status."""
        url = "http://{}:{}/userdb-{}".format(*self._sandbox.address(pod), user.encode().hex())
        wait_until(
            lambda: requests.get(url, auth=(user, password), timeout=60).status_code == status,
            seconds,
        )

    def _change_password(self, pod: str, user: str) -> None:
        for other in self._sandbox.pods:  # this fills their caches
            self._wait_for_status(other, user, "first", 200, CACHE_SECONDS)
        self._update(pod, f"/_users/org.couchdb.user:{user}", password="second")
        for other in self._sandbox.pods:
            self._wait_for_status(other, user, "first", 401, CACHE_SECONDS)
            self._wait_for_status(other, user, "second", 200, CACHE_SECONDS)

    def _update(self, pod: str, path: str, **fields: Any) -> None:
        put(self._sandbox, pod, f"{path}?w=3", ask(self._sandbox, pod, path) | fields)

    def _change_validation(self, pod: str) -> None:
        rule = next(self._numbers)
        self._update(pod, "/guarded/_design/rules", validate_doc_update=RULE.format(rule))

        def statuses(value: int) -> set[int]:
            """Returns the statuses of several writes. Each waits for all copies, so that a single
            copy with an outdated validation function is noticed."""
            paths = (
                f"/guarded/{next(self._numbers)}?w={min(3, len(self._sandbox.pods))}"
                for _ in range(6)
            )
            return {
                send_request(self._sandbox, pod, path, "PUT", {"rule": value}).status_code
                for path in paths
            }

        time.sleep(1)  # a write right now could make a copy load the old function again
        wait_until(lambda: (statuses(rule), statuses(-1)) == ({201}, {403}), CACHE_SECONDS)

    def _read_everything(self, pod: str) -> None:
        sandbox, query = self._sandbox, {"selector": {"n": {"$gt": 0}}, "sort": ["n"]}
        assert len(ask(sandbox, pod, "/shop/_design/app/_view/all")["rows"]) == ORDERS
        assert len(ask(sandbox, pod, "/shop/_find", "POST", query)["docs"]) == ORDERS
        assert len(ask(sandbox, pod, "/shop/_partition/ann/_all_docs")["rows"]) == ORDERS
        assert send_request(sandbox, pod, "/shop/ann:1/bill").text == "paid"

    def _start_replication(self, pod: str) -> None:
        """Starts a continuous replication of the documents whose ``job`` is its own name."""
        name, deployment = f"job{next(self._numbers)}", self._remote.deployment
        url = "http://{}:{}".format(*self._remote.address(self._remote.pods[0]))
        auth = {"basic": {"username": deployment.user, "password": deployment.password}}
        source, target = ({"url": f"{url}/{end}", "auth": auth} for end in ("inbox", "outbox"))
        job = {"source": source, "target": target, "continuous": True, "selector": {"job": name}}
        put(self._sandbox, pod, f"/_replicator/{name}", job)
        self._jobs.append(name)

    def _assert_replications_carry(self) -> None:
        """Writes one document for each replication, and waits until all have been replicated."""
        remote, pod = self._remote, self._remote.pods[0]
        ask(
            remote, pod, "/inbox/_bulk_docs", "POST", {"docs": [{"job": job} for job in self._jobs]}
        )
        sent = ask(remote, pod, "/inbox")["doc_count"]
        wait_until(lambda: ask(remote, pod, "/outbox")["doc_count"] == sent, PATIENCE)
