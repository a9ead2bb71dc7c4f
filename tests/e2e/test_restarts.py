"""Guards against a restarted node answering from copies that lack writes, or staying closed.

A node is frozen while documents are written, so that it has missed all of them when it restarts. A
client then counts them through the Service, and so through each Ready pod. A wrong answer has
status 200, but too few rows.
"""

import time
from collections import Counter
from dataclasses import dataclass

import pytest

from tests.support.cluster.clients import MEMBERS, USER, client_pod
from tests.support.cluster.kubectl import Namespace, statefulset_patch
from tests.support.setups.refills import COUNTING
from tests.support.waiting import wait_until

DOCUMENTS = 6000
MODE = "/_node/_local/_config/couchdb/maintenance_mode"

READER = """
import sys, threading, time, requests
url, login = f"http://{sys.argv[1]}:5984/{sys.argv[2]}", ("shop", "password-of-the-shop")
def read(path, count):
    while True:
        try:
            answer = count(requests.get(f"{url}/{path}", auth=login, timeout=3).json())
        except (requests.RequestException, KeyError):
            answer = "failed"
        print(f"{answer}\\n", end="", flush=True)
        time.sleep(0.1)
listing = "_all_docs?limit=0", lambda body: body["total_rows"] - 1
threading.Thread(target=read, args=listing).start()
read("_design/app/_view/all", lambda body: sum(row["value"] for row in body["rows"]))
"""
"""Prints how many documents a listing and a view have, apart from the design document."""


@dataclass(frozen=True)
class Installed:
    """Three Ready pods of the chart or of the example."""

    namespace: Namespace
    service: str
    pods: list[str]

    def replace(self, *pods):
        self.namespace.kubectl("delete", "pod", *pods, "--now")
        for pod in pods:
            self.namespace.kubectl("wait", "--for=create", f"pod/{pod}")
        self.wait_until_ready(*pods)

    def kill(self, *pods):
        self.namespace.kill_couchdb(*pods)

    def wait_until_ready(self, *pods):
        self.namespace.kubectl("wait", "--for=condition=Ready", "pod", *pods, "--timeout=300s")

    def create(self, database):
        first, ask = self.pods[0], self.namespace.ask
        assert ask(first, f"/{database}", "PUT")["ok"]
        assert ask(first, f"/{database}/_security", "PUT", MEMBERS)["ok"]
        assert ask(first, f"/{database}/_design/app?w=3", "PUT", COUNTING)["ok"]
        ask(first, "/_users/org.couchdb.user:shop?w=3", "PUT", USER)  # unless it exists

    def write_without(self, pod, database):
        """Leaves the pod's CouchDB frozen."""
        self.namespace.signal_couchdb(pod, "STOP")
        path, body = f"/{database}/_bulk_docs", {"docs": [{"missed": True}] * DOCUMENTS}
        written = self.namespace.ask_with_curl(self.pods[0], path, "POST", body)
        assert sum(row.get("ok", 0) for row in written) == DOCUMENTS


@pytest.fixture(params=["chart", "example"])
def installed(request, namespace, cluster):
    if request.param == "chart":
        cluster.succeed(*cluster.installation("config.chttpd.require_valid_user=true"))
        return Installed(namespace, "db-couchdb", namespace.pods())
    namespace.create_credentials()
    namespace.apply("initcontainer", statefulset_patch("Parallel"))
    namespace.wait_for_rollout()
    return Installed(namespace, "couchdb-http", namespace.pods())


def assert_no_count_is_low(installed, database, restart):
    namespace, (first, behind, _) = installed.namespace, installed.pods
    installed.create(database)
    installed.write_without(behind, database)
    with client_pod(namespace, first, READER, installed.service, database) as answers:
        restart(behind)
        assert namespace.count_own_documents(behind, database) == DOCUMENTS + 1
        time.sleep(5)  # for counts through the pod itself
    counts = Counter(answers)
    print(f"Counts in {database}: {dict(counts)}")
    assert counts.keys() - {"failed"} == {str(DOCUMENTS)}
    assert counts["failed"] < len(answers) / 2


def test_no_count_is_low_after_a_restart(installed):
    assert_no_count_is_low(installed, "replaced", installed.replace)
    assert_no_count_is_low(installed, "killed", installed.kill)
    assert installed.namespace.restarts().keys() == {f"{installed.pods[1]}/couchdb"}
    installed.namespace.assert_sessions_work(*installed.pods)


def test_all_pods_recover_from_a_restart_at_once(installed):
    namespace, pods = installed.namespace, installed.pods
    for restart in (installed.kill, installed.replace):
        database = restart.__name__
        installed.create(database)
        installed.write_without(pods[1], database)
        restart(*pods)
        for pod in pods:
            assert namespace.ask(pod, f"/{database}/_all_docs?limit=0")["total_rows"] > DOCUMENTS
        assert not [name for name in namespace.restarts() if not name.endswith("/couchdb")]


def test_the_mode_of_the_user_outlasts_a_restart(namespace, cluster):
    cluster.succeed(*cluster.installation())
    pod = "db-couchdb-1"

    def log():
        return namespace.kubectl("logs", pod, "--container=reopen")

    def wait_for_run(earlier_log, reason):
        def has_finished():
            return "has finished" in log().removeprefix(earlier_log).partition(reason)[2]

        wait_until(has_finished, 120, pause=1)

    for mode in ("nolb", "true"):
        namespace.ask(pod, MODE, "PUT", mode)
        earlier_log = log()
        namespace.kill_couchdb(pod, becomes_ready=False)
        wait_for_run(earlier_log, "has restarted")
        assert namespace.ask(pod, MODE) == mode

    # CouchDB saves this value too, and the next start must be closed all the same.
    namespace.ask(pod, MODE, "PUT", "false")
    assert_no_count_is_low(
        Installed(namespace, "db-couchdb", namespace.pods()), "later", namespace.kill_couchdb
    )

    earlier_log = log()
    assert namespace.ask(pod, "/_node/_local/_config/_reload", "POST", {})["ok"]
    wait_for_run(earlier_log, "maintenance mode. Executing")
    assert namespace.ask(pod, "/_up")["status"] == "ok"
    assert namespace.restarts().keys() == {f"{pod}/couchdb"}
