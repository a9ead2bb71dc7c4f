"""Guards against two things that must not happen in a starting pod, on a real cluster.

CouchDB must not start in a copy of a pod, and ``/_up`` must not succeed before the node has joined.
"""

import json

import pytest

from tests.support.cluster.kubectl import statefulset_patch
from tests.support.waiting import wait_until

PAGE = "docs/how-to/troubleshooting.md"
EXEC = "kubectl exec couchdb-0"
DEBUG = "kubectl debug"

CREATE_USERS = """
until curl -sf localhost:5984/_up >/dev/null; do sleep 0.05; done
curl -s -o /dev/null -w '%{http_code}\\n' -u "admin:$PASSWORD" -X PUT localhost:5984/_users
trap exit TERM
sleep infinity & wait
"""
"""Does what Budibase's image does, and prints the status of its request."""


def assert_copy_is_refused(namespace, pod, container):
    options = ["--copy-to=copy", "--same-node", "--profile=restricted", f"--container={container}"]
    namespace.kubectl("debug", pod, *options, "--", "sleep", "600")
    wait_until(lambda: "is a copy of a pod" in namespace.kubectl("describe", "pod/copy"), 120)
    statuses = namespace.get("pod", "copy")["status"]["initContainerStatuses"]
    assert not any(status.get("containerID") for status in statuses[1:])


@pytest.mark.runs(PAGE, EXEC, DEBUG)
def test_a_pod_of_the_example_can_be_inspected_but_not_copied(namespace, reader):
    namespace.create_credentials()
    namespace.apply("initcontainer", statefulset_patch("Parallel", 1))
    namespace.wait_for_rollout()
    assert_copy_is_refused(namespace, "couchdb-0", "reopen")
    assert "_dbs.couch" in reader.follow(PAGE, EXEC)
    image = namespace.images["docker.io/library/couchdb"]
    assert "_dbs.couch" in reader.filling_in(TOOLS=image).follow(PAGE, DEBUG)


def test_an_image_that_waits_for_up_finds_users_in_every_pod_of_the_chart(namespace, cluster):
    password = {"secretKeyRef": {"name": "db-couchdb", "key": "COUCHDB_PASSWORD"}}
    eager = {
        "name": "eager",
        "restartPolicy": "Always",
        "image": cluster.couchdb_image,
        "command": ["bash", "-c", CREATE_USERS],
        "env": [{"name": "PASSWORD", "valueFrom": password}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    cluster.succeed(*cluster.installation(f"--set-json=extraInitContainers=[{json.dumps(eager)}]"))
    cluster.upgrade("replicas=4", "couchdiscover.rebalance=false")
    namespace.wait_for_rollout("statefulset/db-couchdb")
    for pod in namespace.pods():
        assert namespace.kubectl("logs", pod, "--container=eager") == "412\n", pod
    cluster.succeed("test", "db")
    assert_copy_is_refused(namespace, "db-couchdb-0", "reopen")
