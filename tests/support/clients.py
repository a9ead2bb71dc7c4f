"""A client in a pod that keeps writing through a Service, to show that nothing is lost."""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.kubectl import Namespace

DATABASES = ("orders", "users", "events")

USER = {"name": "shop", "password": "password-of-the-shop", "roles": [], "type": "user"}
"""Not the administrator, whose password a test may change."""

MEMBERS = {"members": {"names": ["shop"]}}

WRITER = """
import itertools, sys, time, requests
url, databases = sys.argv[1], sys.argv[2:]
for number, database in enumerate(itertools.cycle(databases)):
    try:
        login = "shop", "password-of-the-shop"
        answer = requests.put(f"{url}/{database}/d{number}", json={}, auth=login, timeout=20)
        print(answer.status_code, database, f"d{number}", flush=True)
    except requests.RequestException as error:
        print("refused" if "refused" in str(error) else 0, database, f"d{number}", flush=True)
    time.sleep(0.2)
"""


@contextmanager
def writing_client(namespace: Namespace, pod: str, service: str) -> Iterator[Counter[str]]:
    """Writes during the block. Then asserts that ``pod`` can read each acknowledged document, and
    counts the writes by their HTTP status. A refused connection has the status "refused"."""
    statuses = Counter[str]()
    for database in DATABASES:
        assert namespace.ask(pod, f"/{database}", "PUT")["ok"]
        assert namespace.ask(pod, f"/{database}/_security", "PUT", MEMBERS)["ok"]
    assert namespace.ask(pod, "/_users/org.couchdb.user:shop", "PUT", USER)["ok"]
    spec = namespace.get("pod", pod)["spec"]
    (couchdb,) = (
        container
        for container in [*spec.get("initContainers", []), *spec["containers"]]
        if container["name"] == "couchdb"
    )
    container = {
        "name": "client",
        "image": namespace.images["ghcr.io/couchdiscover/couchdiscover"],
        "command": ["/opt/couchdiscover/bin/python3", "-c", WRITER, f"http://{service}:5984"],
        "args": DATABASES,
        "securityContext": couchdb["securityContext"],
    }
    client = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "client", "labels": {"couchdb-client": "true"}},
        "spec": {"containers": [container], "securityContext": spec["securityContext"]},
    }
    namespace.kubectl("create", "--filename=-", text=json.dumps(client))
    namespace.kubectl("wait", "--for=condition=Ready", "pod/client", "--timeout=120s")
    yield statuses
    writes = [line.split() for line in namespace.kubectl("logs", "client").splitlines()]
    namespace.kubectl("delete", "pod", "client", "--grace-period=1", "--wait=false")
    acknowledged = {(database, name) for status, database, name in writes if status[0] == "2"}
    print(f"{len(acknowledged)} of {len(writes)} writes were acknowledged")  # noqa: T201
    statuses.update(status for status, _, _ in writes)
    assert len(acknowledged) > 0.8 * len(writes)
    listed = {
        (database, row["id"])
        for database in DATABASES
        for row in namespace.ask(pod, f"/{database}/_all_docs")["rows"]
    }
    assert acknowledged - listed == set()
