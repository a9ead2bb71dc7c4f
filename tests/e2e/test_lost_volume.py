"""Guards against a pod of ``charts/couchdb-cluster`` serving the empty copies of a lost volume.

A client queries a view all the time, while a pod loses its volume. A wrong answer has status 200,
but too few rows.
"""

from contextlib import suppress

import pytest

from tests.support.cluster.clients import MEMBERS, USER, client_pod
from tests.support.setups.refills import COUNTING
from tests.support.waiting import wait_until

FIRST, LOST = "db-couchdb-0", "db-couchdb-1"
DOCUMENTS = 500

READER = """
import time, requests
url = "http://db-couchdb:5984/shop/_design/app/_view/all"
session = requests.Session()
while True:
    try:
        rows = session.get(url, auth=("shop", "password-of-the-shop"), timeout=5).json()["rows"]
        print(sum(row["value"] for row in rows), flush=True)
    except (requests.RequestException, KeyError):
        print("failed", flush=True)
    time.sleep(0.1)
"""


def lose_volume(namespace):
    """Returns when the refill has begun."""
    namespace.kubectl("delete", "pvc", f"data-{LOST}", "--wait=false")
    namespace.kubectl("delete", "pod", LOST)
    wait_until(lambda: "Started the maintenance mode" in namespace.log_of_run(LOST), 300)


def wait_until_ready(namespace):
    wait_until(lambda: "is a member of the cluster" in namespace.log_of_run(LOST), 600)
    namespace.kubectl("wait", "--for=condition=Ready", f"pod/{LOST}", "--timeout=120s")


@pytest.mark.timeout(2400)
def test_no_view_lacks_rows(namespace, cluster):
    cluster.succeed(*cluster.installation())
    assert namespace.ask(FIRST, "/shop", "PUT")["ok"]
    namespace.ask(FIRST, "/shop/_security", "PUT", MEMBERS)
    namespace.ask(FIRST, "/_users/org.couchdb.user:shop", "PUT", USER)
    documents = [{"_id": "_design/app", **COUNTING}, *[{}] * DOCUMENTS]
    namespace.ask(FIRST, "/shop/_bulk_docs?w=3", "POST", {"docs": documents})

    with client_pod(namespace, FIRST, READER) as answers:
        lose_volume(namespace)
        namespace.kubectl("delete", "pod", LOST, "--now")
        wait_until(lambda: "Started the maintenance mode" in namespace.log_of_run(LOST), 300)
        with suppress(AssertionError):  # the script ends with the container
            namespace.bash(LOST, "kill 1")
        wait_until_ready(namespace)
        assert f"{LOST}/couchdb" in namespace.restarts()

    counts = [int(answer) for answer in answers if answer != "failed"]
    assert len(counts) > len(answers) / 2
    assert set(counts) == {DOCUMENTS}

    namespace.kill_couchdb(LOST)
    cluster.succeed("test", "db")


def test_a_pod_whose_folder_was_emptied_starts_closed(namespace, cluster):
    cluster.succeed(*cluster.installation())
    assert namespace.ask(FIRST, "/shop", "PUT")["ok"]
    namespace.ask(FIRST, "/shop/_bulk_docs?w=3", "POST", {"docs": [{}] * DOCUMENTS})
    namespace.bash(LOST, "find /opt/couchdb/data -mindepth 1 -delete")
    assert namespace.ask(FIRST, "/later", "PUT")["ok"]  # creates shard files in that folder
    files = namespace.bash(LOST, "ls /opt/couchdb/data").split()
    assert "shards" in files
    assert "_dbs.couch" not in files

    namespace.kubectl("delete", "pod", LOST)
    wait_until_ready(namespace)
    assert "Started the maintenance mode" in namespace.log_of_run(LOST)
    assert namespace.count_own_documents(LOST, "shop") == DOCUMENTS
