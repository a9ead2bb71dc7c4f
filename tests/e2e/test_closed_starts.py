"""A pod of the chart opens only on proof: after an outage, on a full disk, and without the API.

In each step, one pod is behind, and would give clients wrong answers if it opened too early.
"""

import json
import os
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.cluster import counting
from tests.support.waiting import wait_until

FIRST, SECOND, THIRD = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
PAGE = "docs/how-to/troubleshooting.md"
OPEN_SURVIVOR = "couchdiscover run --start-alone"

NO_API = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "no-api"},
    "spec": {
        "podSelector": {"matchLabels": {"couchdiscover/statefulset": "db-couchdb"}},
        "policyTypes": ["Egress"],
        "egress": [{"to": [{"namespaceSelector": {}}]}],  # the API server is no pod
    },
}


def allow_pods(namespace, count):
    """Keeps the StatefulSet from creating pods beyond a number, as a quota does."""
    spec = {"hard": {"pods": str(count)}}
    quota = {
        "apiVersion": "v1",
        "kind": "ResourceQuota",
        "metadata": {"name": "pods"},
        "spec": spec,
    }
    namespace.kubectl("apply", "--filename=-", text=json.dumps(quota))
    wait_until(lambda: namespace.get("quota", "pods").get("status", {}).get("hard") == spec["hard"])


def retry_creation(namespace):
    """The controller repeats a refused creation at once if the StatefulSet changes."""
    namespace.kubectl(
        "annotate", "statefulset/db-couchdb", "--overwrite", f"at={os.urandom(4).hex()}"
    )


def is_ready(namespace, pod):
    conditions = namespace.get("pod", pod)["status"]["conditions"]
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


def wait_for_log(namespace, pod, words, container="couchdiscover"):
    def has_words():
        with suppress(AssertionError):  # until the container has started
            return words in namespace.kubectl("logs", pod, f"--container={container}")
        return False

    wait_until(has_words, 300, pause=2)


def wait_until_ready(namespace, *pods):
    namespace.kubectl("wait", "--for=condition=Ready", "pod", *pods, "--timeout=400s")


def test_the_chart_is_installed(namespace, cluster, client):
    cluster.succeed(*cluster.installation("--timeout=10m"))
    client.start()
    counting.create(namespace, FIRST, "counted")
    counting.fill(namespace, FIRST, "counted")


def test_all_containers_restart_without_the_api(namespace, client):
    client.expect_outage()
    namespace.kubectl("create", "--filename=-", text=json.dumps(NO_API))
    with counting.counting(namespace, FIRST, "db-couchdb", "counted", has_outage=True):
        namespace.kill_couchdb(*PODS, becomes_ready=False)
        for pod in PODS:
            wait_for_log(namespace, pod, "has finished", "reopen")
            log = namespace.kubectl("logs", pod, "--container=reopen")
            assert "The Kubernetes API does not respond" in log
            assert "Timed out" not in log
            print(log)
        wait_until_ready(namespace, *PODS)
    namespace.kubectl("delete", "networkpolicy", "no-api")


def after_an_outage(namespace, document):
    """Stops the first pod, lets it miss a document, and starts it alone."""
    allow_pods(namespace, 2)
    namespace.kubectl("delete", "pod", FIRST)
    assert namespace.ask(SECOND, f"/orders/{document}", "PUT", {})["ok"]
    allow_pods(namespace, 0)
    namespace.kubectl("delete", "pod", SECOND, THIRD)
    allow_pods(namespace, 1)
    retry_creation(namespace)
    wait_for_log(namespace, FIRST, "run --start-alone")
    assert namespace.ask(FIRST, "/_up")["status"] == "maintenance_mode"
    assert not is_ready(namespace, FIRST)


def end_outage(namespace):
    namespace.kubectl("delete", "quota", "pods")
    retry_creation(namespace)
    namespace.wait_for_rollout("statefulset/db-couchdb")


def test_the_first_pod_after_an_outage_waits_for_one_peer(namespace, client):
    client.stop()
    after_an_outage(namespace, "missed")
    allow_pods(namespace, 2)
    retry_creation(namespace)
    wait_until_ready(namespace, FIRST)
    assert namespace.ask(FIRST, "/orders/missed?r=1")["_id"] == "missed"
    end_outage(namespace)


@pytest.mark.runs(PAGE, OPEN_SURVIVOR)
def test_a_sole_survivor_is_opened_from_this_machine(namespace, reader):
    after_an_outage(namespace, "missed-again")
    reader.replacements = {"couchdb\n": "db-couchdb --via port-forward\n"}
    assert "could lack their latest documents" in reader.follow(PAGE, OPEN_SURVIVOR)
    wait_until_ready(namespace, FIRST)
    assert namespace.ask(FIRST, "/orders/missed-again")["error"] == "not_found"
    end_outage(namespace)
    assert namespace.ask(FIRST, "/orders/missed-again")["_id"] == "missed-again"


@pytest.mark.skipif(
    os.getenv("E2E_CONTROL_PLANE") != "node", reason="needs the cluster from packages"
)
def test_a_pod_on_an_almost_full_disk_stays_closed_until_it_has_room(namespace):
    """With a few free blocks, small writes succeed, while those that the pod has missed fail."""
    volume = namespace.get("pv", namespace.get("pvc", f"data-{THIRD}")["spec"]["volumeName"])
    worker = namespace.get("pod", THIRD)["spec"]["nodeName"]
    pid = Path(os.environ["WORK"], "state", worker, "pid").read_text().strip()

    def on_machine(script):
        command = ["sh", "-ec", script, "sh", volume["spec"]["local"]["path"]]
        subprocess.run(["nsenter", "--mount", "--target", pid, *command], check=True)

    allow_pods(namespace, 2)
    namespace.kubectl("delete", "pod", THIRD)
    documents = [{"text": os.urandom(5000).hex()} for _ in range(400)]
    namespace.ask_with_curl(FIRST, "/counted/_bulk_docs", "POST", {"docs": documents})
    on_machine("""
        cp -a "$1" "$1.saved" && mount -t tmpfs disk "$1" && cp -a "$1.saved/." "$1"
        mount -o "remount,size=$(($(df -k --output=used "$1" | tail -n 1) + 48))k" "$1"
    """)
    namespace.kubectl("delete", "quota", "pods")
    retry_creation(namespace)
    wait_for_log(namespace, THIRD, "aiting")

    def has_given_up():
        statuses = namespace.get("pod", THIRD)["status"]["initContainerStatuses"]
        return statuses[-1]["restartCount"] or "terminated" in statuses[-1]["state"]

    wait_until(has_given_up, 900, pause=5)
    print(namespace.log_of_run(THIRD))
    assert not is_ready(namespace, THIRD)
    assert namespace.ask(THIRD, "/_up")["status"] == "maintenance_mode"

    on_machine('mount -o remount,size=200m "$1"')
    wait_until_ready(namespace, THIRD)
    assert namespace.count_own_documents(THIRD, "counted") == counting.DOCUMENTS + 401
