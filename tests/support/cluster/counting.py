"""Shows that no pod serves incomplete copies, which answer with status 200 but too few rows."""

from collections import Counter
from contextlib import contextmanager, suppress

from tests.support.cluster.clients import MEMBERS, start_pod
from tests.support.setups.large_database import VIEW, document, store
from tests.support.waiting import wait_until

DOCUMENTS = 4600
"""Each of two ranges gets more than the 2,000 documents that ``--copy-files`` needs."""

COUNT_VIEW = "_design/app/_view/all?start_key=%5B%22k%22%5D"
"""Counts only the documents of ``fill``, and not those of the writing client."""

COUNTER = f"""
import sys, threading, time, requests
def read(path, count):
    while True:
        try:
            options = dict(auth=("shop", "password-of-the-shop"), timeout=5)
            answer = count(requests.get(sys.argv[1] + path, **options).json())
        except (requests.RequestException, KeyError):
            answer = "failed"
        print(str(answer) + "\\n", end="", flush=True)
        time.sleep(0.1)
listing = "_all_docs?limit=1&start_key=%22d{DOCUMENTS - 1:07}%22", lambda body: body["offset"]
threading.Thread(target=read, args=listing).start()
read("{COUNT_VIEW}", lambda body: sum(row["value"] for row in body["rows"]))
"""
"""Keeps printing two counts: the view's, and the last document's position in the listing."""


def create(namespace, pod, database):
    """Creates a database with two ranges, unless it exists, and gives it a view."""
    namespace.ask(pod, f"/{database}?q=2", "PUT")
    assert namespace.ask(pod, f"/{database}/_security", "PUT", MEMBERS)["ok"]
    store(namespace.ask, pod, database, [VIEW])


def fill(namespace, pod, database, copies=3):
    """Writes the documents, and waits until this many copies have stored them."""
    path, documents = f"/{database}/_bulk_docs?w={copies}", [*map(document, range(DOCUMENTS))]
    results = namespace.ask_with_curl(pod, path, "POST", {"docs": documents})
    assert sum("rev" in result for result in results) == DOCUMENTS


def copies_by_path(namespace, pod, database):
    """Returns the pods that store each range, by the node-local path of its file."""
    shard_map = namespace.ask(pod, f"/_node/_local/_dbs/{database}")
    name = database + bytes(shard_map["shard_suffix"]).decode()
    return {
        f"/_node/_local/shards%2F{range_}%2F{name}": [
            node.partition("@")[2].partition(".")[0] for node in nodes
        ]
        for range_, nodes in shard_map["by_range"].items()
    }


def count_in_each_copy(namespace, pod, database):
    """Counts the documents whose IDs begin with "d0", which leaves out the writing client's.

    Asserts that each range has three copies with the same count, because a quorum would hide a copy
    that lacks documents.
    """
    listing = "_all_docs?start_key=%22d0%22&end_key=%22d1%22"
    stored = 0
    for path, pods in copies_by_path(namespace, pod, database).items():
        counts = [len(namespace.ask(holder, f"{path}/{listing}")["rows"]) for holder in pods]
        assert counts == [counts[0]] * 3, (path, pods)
        stored += counts[0]
    return stored


@contextmanager
def counting(namespace, pod, service, database, has_outage=False):
    """Asserts that no count through a Service is wrong during the block, or right after it.

    Without an outage, most requests must also succeed.
    """

    def answers():
        return namespace.kubectl("logs", "counter").split()

    start_pod(namespace, "counter", pod, COUNTER, f"http://{service}:5984/{database}/")
    try:
        yield
        earlier = len(answers())
        wait_until(lambda: len(answers()) > earlier + 50, 120, pause=1)  # some reach the new pod
        counts = Counter(answers())
    finally:
        namespace.kubectl("delete", "pod", "counter", "--now")
    assert counts.keys() - {"failed"} == {str(DOCUMENTS)}, counts
    assert has_outage or counts["failed"] < counts.total() / 2, counts


def assert_restarts_are_unnoticed(namespace, pods, service):
    """The last pod misses documents, and returns twice: in a new container, and on a new volume."""
    first, *_, last = pods
    create(namespace, first, "counted")
    namespace.signal_couchdb(last, "STOP")
    fill(namespace, first, "counted", copies=2)
    leftover = "/opt/couchdb/data/shards/interrupted.couch.compact.data"
    namespace.bash(last, f"touch {leftover}")
    namespace.kill_couchdb(last, becomes_ready=False)
    with counting(namespace, first, service, "counted"):
        _wait_until_open(namespace, last)
        assert namespace.bash(last, f"test -e {leftover} || echo gone").strip() == "gone"
        volumes = namespace.get("pod", last)["spec"]["volumes"]
        (claim,) = (
            each["persistentVolumeClaim"] for each in volumes if "persistentVolumeClaim" in each
        )
        namespace.kubectl("delete", "pvc", claim["claimName"], "--wait=false")
        namespace.kubectl("delete", "pod", last)
        _wait_until_open(namespace, last)
    assert namespace.count_own_documents(last, "counted") == DOCUMENTS + 1  # with the view


def _wait_until_open(namespace, pod):
    def is_open():
        with suppress(AssertionError, ValueError):  # until CouchDB has started
            return namespace.ask(pod, "/_up")["status"] == "ok"
        return False

    wait_until(is_open, 400, pause=2)
    namespace.kubectl("wait", "--for=condition=Ready", "pod", pod, "--timeout=120s")
