"""A client pod for the end-to-end tests, which shows that no acknowledged write is lost.

The pod keeps writing through a Service while the test changes the cluster, and logs the status of
each write. Afterwards, we compare that log with the documents in the databases.
"""

import json
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.examples import OUR_IMAGE

DATABASES = ("orders", "users", "events")

USER = {"name": "shop", "password": "password-of-the-shop", "roles": [], "type": "user"}
"""The client's own user. It does not use the admin, because a test may change that password."""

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
def client_pod(namespace: Namespace, pod: str, script: str, *arguments: str) -> Iterator[list[str]]:
    """Runs a Python script during the block, with the security context of CouchDB's ``pod``.

    The yielded list is filled when the block ends, with the lines that the script has printed.
    """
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
        "metadata": {"name": "client", "labels": {"couchdb-client": "true"}},
        "spec": {
            "containers": [container],
            "securityContext": spec["securityContext"],
            "nodeName": os.getenv("E2E_CONTROL_PLANE"),  # tests take the workers away
        },
    }
    namespace.kubectl("create", "--filename=-", text=json.dumps(client))
    namespace.kubectl("wait", "--for=condition=Ready", "pod/client", "--timeout=120s")
    lines = list[str]()
    yield lines
    lines += namespace.kubectl("logs", "client").splitlines()
    namespace.kubectl("delete", "pod", "client", "--grace-period=1")


@contextmanager
def writing_client(
    namespace: Namespace,
    pod: str,
    service: str,
    databases: Sequence[str] = DATABASES,
    least_share: float = 0.8,
) -> Iterator[Counter[str]]:
    """Runs the client during the block, then asserts that ``pod`` lists each acknowledged document.

    More than ``least_share`` of the writes must have been acknowledged. The yielded counter is
    filled when the block ends, with the number of writes per HTTP status ("refused" for a refused
    connection, and "0" for any other missing response).
    """
    statuses = Counter[str]()
    for database in databases:
        assert namespace.ask(pod, f"/{database}", "PUT")["ok"]
        assert namespace.ask(pod, f"/{database}/_security", "PUT", MEMBERS)["ok"]
    namespace.ask(pod, "/_users/org.couchdb.user:shop", "PUT", USER)  # unless it exists
    with client_pod(namespace, pod, WRITER, f"http://{service}:5984", *databases) as lines:
        yield statuses
    writes = [line.split() for line in lines]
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
    """Summarizes how often the client saw fewer documents than it had written.

    That is not a failure, because CouchDB also reads from the copies of a pod that is catching up.
    """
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
