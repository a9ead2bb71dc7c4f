"""A client pod for the end-to-end tests, which shows that no acknowledged write is lost.

The pod keeps writing through a Service while the test changes the cluster, and logs the status of
each write. Afterwards, we compare that log with the documents in the databases.
"""

import json
import os
from collections import Counter
from contextlib import contextmanager
from functools import partial

from tests.support.cluster.kubectl import Namespace
from tests.support.data.check import find_wrong
from tests.support.data.ledger import Ledger
from tests.support.manifests.examples import OUR_IMAGE
from tests.support.waiting import wait_until

DATABASES = ("orders", "users", "events")

USER = {"name": "shop", "password": "password-of-the-shop", "roles": [], "type": "user"}
"""The client's own user. It does not use the admin, because a test may change that password."""

MEMBERS = {"members": {"names": ["shop"]}}

WRITER = """
import itertools, sys, time, requests
url, databases = sys.argv[1], sys.argv[2:]
options = {"auth": ("shop", "password-of-the-shop"), "timeout": 20}
for database in itertools.cycle(databases):
    partition = "client:" if database == "partitioned" else ""
    name = f"{partition}d{time.time_ns()}"
    try:
        status = requests.put(f"{url}/{database}/{name}", json={"value": 1}, **options).status_code
    except requests.RequestException as error:
        status = "refused" if "refused" in str(error) else 0
    print(status, database, name, flush=True)
    time.sleep(0.4)
"""
"""Keeps writing new documents, in the database ``partitioned`` to the partition ``client``."""


def start_pod(namespace, name, pod, script, *arguments):
    """Starts a Python script in a new pod, with the security context of CouchDB's ``pod``."""
    spec = namespace.get("pod", pod)["spec"]
    container = {
        "name": "client",
        "image": namespace.images[OUR_IMAGE],
        "command": ["/opt/couchdiscover/bin/python3", "-c", script],
        "args": arguments,
        "resources": {
            "requests": {"cpu": "10m", "memory": "32Mi"},
            "limits": {"cpu": "1", "memory": "128Mi"},
        },
        "securityContext": namespace.couchdb_container(pod)["securityContext"],
    }
    client = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"couchdb-client": "true"}},
        "spec": {
            "containers": [container],
            "securityContext": spec["securityContext"],
            "nodeName": os.getenv("E2E_CONTROL_PLANE"),  # tests take the workers away
        },
    }
    namespace.kubectl("create", "--filename=-", text=json.dumps(client))
    namespace.kubectl("wait", "--for=condition=Ready", f"pod/{name}", "--timeout=120s")


class ClientPod:
    """Writes new documents during a journey, and checks that none of them is lost."""

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self.pod = "db-couchdb-0"
        """The pod of CouchDB through which ``check`` reads."""
        self._earlier = []
        """The log lines of stopped client pods."""
        self._judged = len(self._writes())
        self._expects_outage = False

    def start(self, pod="db-couchdb-0", service="db-couchdb", databases=DATABASES):
        """Creates the missing databases through a pod, and starts to write through a Service."""
        self.stop()
        self.pod = pod
        for database in databases:
            self.namespace.ask(pod, f"/{database}", "PUT")
            assert self.namespace.ask(pod, f"/{database}/_security", "PUT", MEMBERS)["ok"]
        self.namespace.ask(pod, "/_users/org.couchdb.user:shop", "PUT", USER)  # unless it exists
        start_pod(self.namespace, "client", pod, WRITER, f"http://{service}:5984", *databases)
        self._wait_for_a_write()

    def stop(self):
        """Stops writing. ``check`` still demands all documents."""
        self._earlier += self._log() or []
        self.namespace.kubectl("delete", "pod", "client", "--grace-period=1", "--ignore-not-found")

    def forget(self):
        """Stops writing, and demands no earlier document, because a step discards them."""
        self.stop()
        self._earlier, self._judged = [], 0

    def expect_outage(self):
        """Allows any number of failed writes until the next ``check``."""
        self._expects_outage = True

    @contextmanager
    def paused(self, service="db-couchdb", databases=DATABASES):
        """Writes nothing during the block, as the reader who stops all applications."""
        self.stop()
        yield
        self.start(self.pod, service, databases)

    def check(self):
        """Asserts that each acknowledged document is listed, and that a running client can write.

        Unless an outage is expected, four fifths of the writes since the last check must have been
        acknowledged. Returns their number by HTTP status, with "refused" for a refused connection,
        and "0" for any other missing response.
        """
        if self._log() is not None:
            self._wait_for_a_write()
        writes = self._writes()
        ledger = Ledger()
        for status, database, name in writes:
            if status.startswith("2"):
                ledger.note(ledger.databases[database].existence, 1)
                ledger.note(ledger.databases[database].contents[name], 1)
        assert ledger.existing, "the client has written nothing"
        wrong = [*find_wrong(ledger, self.pod, partial(self.namespace.ask, self.pod))]
        assert not wrong, f"{len(wrong)} writes are lost: {wrong[0]}"
        statuses = Counter(status for status, *_ in writes[self._judged :])
        successes = statuses["201"] + statuses["202"]
        assert self._expects_outage or successes >= 0.8 * statuses.total(), statuses
        self._judged, self._expects_outage = len(writes), False
        return statuses

    def _log(self):
        """Returns the lines of the client's pod, or None if there is no such pod."""
        if not self.namespace.kubectl("get", "pod", "client", "--ignore-not-found"):
            return None
        return self.namespace.kubectl("logs", "client").splitlines()

    def _writes(self):
        return [line.split() for line in (*self._earlier, *(self._log() or ()))]

    def _wait_for_a_write(self):
        def is_writing():
            return self.namespace.kubectl("logs", "client", "--tail=1").startswith("2")

        wait_until(is_writing, 60, pause=0.5)


def reaches(namespace: Namespace, pod: str, port: int) -> bool:
    """Whether the running client can connect to a port of a pod."""
    address = namespace.get("pod", pod)["status"]["podIP"]
    script = f"timeout 5 bash -c ': </dev/tcp/{address}/{port}'; echo $?"
    return namespace.kubectl("exec", "client", "--", "bash", "-c", script).strip() == "0"
