"""A client in a pod that keeps writing through a Service, to show that nothing is lost."""

import json
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from tests.support.examples import OUR_IMAGE
from tests.support.kubectl import Namespace

DATABASES = ("orders", "users", "events")

USER = {"name": "shop", "password": "password-of-the-shop", "roles": [], "type": "user"}
"""Not the administrator, whose password a test may change."""

MEMBERS = {"members": {"names": ["shop"]}}

WRITER = """
import itertools, sys, time, requests
url, databases = sys.argv[1], sys.argv[2:]
options = {"auth": ("shop", "password-of-the-shop"), "timeout": 20}
for number, database in enumerate(itertools.cycle(databases)):
    status, count = 0, -1
    try:
        status = requests.put(f"{url}/{database}/d{number}", json={}, **options).status_code
        if number % 4 == 0:
            rows = requests.get(f"{url}/{database}/_all_docs?limit=0", **options).json()
            count = rows.get("total_rows", -1)
    except requests.RequestException as error:
        status = status or ("refused" if "refused" in str(error) else 0)
    print(status, database, f"d{number}", count, flush=True)
    time.sleep(0.2)
"""


@contextmanager
def writing_client(
    namespace: Namespace,
    pod: str,
    service: str,
    databases: Sequence[str] = DATABASES,
    least_share: float = 0.8,
) -> Iterator[Counter[str]]:
    """Writes and counts during the block. Then asserts that ``pod`` can read each acknowledged
    document, and that this share of the writes was acknowledged. Yields the writes by their HTTP
    status, or "refused" for a refused connection."""
    statuses = Counter[str]()
    for database in databases:
        assert namespace.ask(pod, f"/{database}", "PUT")["ok"]
        assert namespace.ask(pod, f"/{database}/_security", "PUT", MEMBERS)["ok"]
    namespace.ask(pod, "/_users/org.couchdb.user:shop", "PUT", USER)  # unless it exists
    spec = namespace.get("pod", pod)["spec"]
    (couchdb,) = (
        container
        for container in [*spec.get("initContainers", []), *spec["containers"]]
        if container["name"] == "couchdb"
    )
    container = {
        "name": "client",
        "image": namespace.images[OUR_IMAGE],
        "command": ["/opt/couchdiscover/bin/python3", "-c", WRITER, f"http://{service}:5984"],
        "args": databases,
        "resources": {
            "requests": {"cpu": "10m", "memory": "32Mi"},
            "limits": {"cpu": "1", "memory": "128Mi"},
        },
        "securityContext": couchdb["securityContext"],
    }
    client = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "client", "labels": {"couchdb-client": "true"}},
        "spec": {
            "containers": [container],
            "securityContext": spec["securityContext"],
            "nodeName": os.getenv("E2E_CONTROL_PLANE"),  # tests take the workers away
        },
    }
    namespace.kubectl("create", "--filename=-", text=json.dumps(client))
    namespace.kubectl("wait", "--for=condition=Ready", "pod/client", "--timeout=120s")
    yield statuses
    writes = [line.split() for line in namespace.kubectl("logs", "client").splitlines()]
    namespace.kubectl("delete", "pod", "client", "--grace-period=1")
    acknowledged = {(database, name) for status, database, name, _ in writes if status[0] == "2"}
    print(f"{len(acknowledged)} of {len(writes)} writes were acknowledged")  # noqa: T201
    print(_describe_counts(writes))  # noqa: T201
    statuses.update(status for status, *_ in writes)
    assert len(acknowledged) > least_share * len(writes)
    listed = {
        (database, row["id"])
        for database in databases
        for row in namespace.ask(pod, f"/{database}/_all_docs")["rows"]
    }
    assert acknowledged - listed == set()


def _describe_counts(writes: Sequence[Sequence[str]]) -> str:
    """A low count is not a failure: CouchDB reads the copies of a pod that catches up."""
    acknowledged, lacking = Counter[str](), list[int]()
    for status, database, _, count in writes:
        acknowledged[database] += status[0] == "2"
        if int(count) >= 0:
            lacking.append(max(0, acknowledged[database] - int(count)))
    low, most = sum(map(bool, lacking)), max(lacking, default=0)
    return f"{low} of {len(lacking)} counts were too low, by up to {most}"


def reaches(namespace: Namespace, pod: str, port: int) -> bool:
    """Whether the running client can connect to a port of a pod."""
    address = namespace.get("pod", pod)["status"]["podIP"]
    script = f"timeout 5 bash -c ': </dev/tcp/{address}/{port}'; echo $?"
    return namespace.kubectl("exec", "client", "--", "bash", "-c", script).strip() == "0"
