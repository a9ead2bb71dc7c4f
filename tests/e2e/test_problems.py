"""Guards against remedies that need Kubernetes, and that fail or lose data when they are pasted.

tests/diagnose/test_remedies.py has the remedies that need only CouchDB.
"""

import json
import re
from pathlib import Path

import pytest

from tests.support.cluster.kubectl import overlay, statefulset_patch
from tests.support.manifests.examples import OUR_IMAGE
from tests.support.waiting import wait_until

REPAIRS = "docs/how-to/repairs.md"
TROUBLESHOOTING = "docs/how-to/troubleshooting.md"
RESTORE = "docs/how-to/restore.md"

RESTART = "kubectl get pvc"
WAIT_AND_READ = "couchdiscover check --wait"
ADOPT_IN_A_JOB = "kubectl replace"
CREATE_UUID = "uuid="
LIST_PODS = "kubectl get pods"
READ_LOG = "kubectl logs"
CHECK = "couchdiscover check --statefulset couchdb\n"
WAIT = "couchdiscover check --statefulset couchdb --wait"
DEFINE_COUCH = "couch() {"
CALL_COUCH = "couch couchdb-0"
REPLACE_STATEFULSET = "kubectl create --dry-run"

FIRST, SECOND = "couchdb-0", "couchdb-1"
BOTH = "couchdb-{0,1}"
RIGHT_HOST = "$(POD_NAME).couchdb.$(POD_NAMESPACE).svc.cluster.local"
EXISTING = (
    "add",
    "/spec/template/spec/initContainers/2/env/-",
    {"name": "COUCHDISCOVER_CLUSTER_STATE", "value": "existing"},
)


def manifest(namespace, policy, *operations):
    patches = [statefulset_patch(policy, 2, *operations)]
    folder = overlay(namespace.folder, "initcontainer", patches, namespace.images)
    return namespace.kubectl("kustomize", str(folder))


@pytest.mark.runs(TROUBLESHOOTING, LIST_PODS, READ_LOG, CHECK, WAIT, CREATE_UUID)
@pytest.mark.runs(REPAIRS, DEFINE_COUCH, CALL_COUCH)
@pytest.mark.runs(TROUBLESHOOTING, REPLACE_STATEFULSET)
def test_a_pod_with_a_new_volume_gets_out_of_ordered_ready(namespace, reader):
    namespace.create_credentials()
    namespace.kubectl("apply", "--filename=-", text=manifest(namespace, "OrderedReady"))
    namespace.wait_for_rollout()
    assert namespace.ask(FIRST, "/orders?n=2", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/first?w=2", "PUT", {"amount": 1})["ok"]
    # Without the variable, an empty pod would take this young StatefulSet for a first installation.
    on_delete = {"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": None}}}
    namespace.kubectl("patch", "statefulset/couchdb", f"--patch={json.dumps(on_delete)}")
    changed = manifest(namespace, "OrderedReady", EXISTING)
    namespace.kubectl("apply", "--filename=-", text=changed)

    node = namespace.ask(FIRST, "/_node/_local")
    reader.follow(REPAIRS, DEFINE_COUCH)
    recreate_the_uuid(reader)

    # The second pod stops at the same moment, so that the first waits for it in vain.
    namespace.kubectl("delete", "pvc", f"data-{FIRST}", "--wait=false")
    namespace.kubectl("delete", "pod", SECOND, FIRST)
    wait_until(lambda: "could have a cluster" in namespace.log_of_run(FIRST), 180)

    assert "Init:2/3" in reader.follow(TROUBLESHOOTING, LIST_PODS)
    assert "could have a cluster" in reader.follow(TROUBLESHOOTING, READ_LOG)
    with pytest.raises(AssertionError, match="Pending"):
        namespace.kubectl("port-forward", FIRST, ":5984")
    membership = json.loads(reader.follow(REPAIRS, CALL_COUCH))
    assert membership["all_nodes"] == [node["name"]]

    Path("couchdb.yaml").write_text("a mistake")
    reader.fail(TROUBLESHOOTING, REPLACE_STATEFULSET)
    assert namespace.get("statefulset", "couchdb")["spec"]["podManagementPolicy"] == "OrderedReady"
    Path("couchdb.yaml").write_text(manifest(namespace, "Parallel", EXISTING))
    reader.follow(TROUBLESHOOTING, REPLACE_STATEFULSET)

    reader.follow(TROUBLESHOOTING, WAIT, CHECK)
    assert namespace.count_copies(FIRST) == namespace.count_copies(SECOND)
    assert namespace.ask(FIRST, "/orders/first")["amount"] == 1


def recreate_the_uuid(reader):
    namespace = reader.namespace
    before = namespace.get("configmap", "couchdb-uuid")["data"]
    namespace.kubectl("delete", "configmap", "couchdb-uuid")
    reader.fail(TROUBLESHOOTING, CREATE_UUID, FAILING="exec")
    reader.follow(TROUBLESHOOTING, CREATE_UUID)  # would fail if the first attempt had created it
    assert namespace.get("configmap", "couchdb-uuid")["data"] == before


def apply_with_node_name(namespace, host):
    text = manifest(namespace, "Parallel")
    assert RIGHT_HOST in text
    namespace.kubectl("apply", "--filename=-", text=text.replace(RIGHT_HOST, host))


def wait_for_problem(namespace, pod, words):
    wait_until(lambda: words in namespace.log_of_run(pod), 240, pause=2)


def correct_unreachable_names(reader):
    """The first pod has a database under its wrong name, and the second is empty."""
    namespace = reader.namespace
    apply_with_node_name(namespace, "127.0.0.1")
    wait_for_problem(namespace, FIRST, "#node_name_")
    assert namespace.ask(FIRST, "/orders", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/first", "PUT", {"amount": 1})["ok"]

    uids = namespace.uids(FIRST, SECOND)
    reader.filling_in(POD="couchdb-{0,1,without-pvc}").fail(REPAIRS, RESTART)
    assert namespace.uids(FIRST, SECOND) == uids
    apply_with_node_name(namespace, RIGHT_HOST)
    reader.filling_in(POD=BOTH).follow(REPAIRS, RESTART)
    wait_for_problem(namespace, SECOND, "adopt")

    job = Path("examples/restore/couchdiscover.yaml").read_text().replace("=hold", "=start")
    job = re.sub(rf"{OUR_IMAGE}:\S+", namespace.images[OUR_IMAGE], job)
    Path("couchdiscover.yaml").write_text(job)
    reader.fail(RESTORE, ADOPT_IN_A_JOB, NAMESPACE="")
    for words in ("Made databases readable", "nothing to adopt"):
        assert words in reader.follow(RESTORE, ADOPT_IN_A_JOB, NAMESPACE=namespace.name)
    result = namespace.couchdiscover("rebalance")
    assert result["exit_code"] == 0, result["message"]


def undo_a_changed_name(reader):
    namespace = reader.namespace
    uids = namespace.uids(FIRST)
    apply_with_node_name(namespace, RIGHT_HOST.removesuffix(".cluster.local"))
    wait_for_problem(namespace, SECOND, "#node_name_changed")
    reader = reader.filling_in(NAME=f"{SECOND}.couchdb.{namespace.name}.svc")
    apply_with_node_name(namespace, RIGHT_HOST)
    reader.filling_in(POD=SECOND).follow(REPAIRS, RESTART)
    reader.filling_in(POD=FIRST).follow(REPAIRS, "pod=POD member=")
    assert namespace.uids(FIRST) == uids


def remove_the_setting_for_one_copy(reader):
    namespace = reader.namespace
    right = namespace.get("configmap", "couchdb-uuid")["data"]["uuid.ini"]

    def restart_with(ini):
        data = json.dumps({"data": {"uuid.ini": ini}})
        namespace.kubectl("patch", "configmap/couchdb-uuid", f"--patch={data}")
        reader.filling_in(POD=BOTH).follow(REPAIRS, RESTART)

    restart_with(f"{right}\n[cluster]\nn = 1\n")
    wait_for_problem(namespace, FIRST, "configured to run alone")
    restart_with(right)


@pytest.mark.timeout(1800)
@pytest.mark.runs(REPAIRS, RESTART, WAIT_AND_READ)
@pytest.mark.runs(RESTORE, ADOPT_IN_A_JOB)
def test_remedies_that_restart_pods_keep_the_data(namespace, reader):
    reader.variables["COUCHDISCOVER_STATEFULSET"] = "couchdb"
    reader.follow(REPAIRS, DEFINE_COUCH)
    namespace.create_credentials()
    for remedy in (correct_unreachable_names, undo_a_changed_name, remove_the_setting_for_one_copy):
        remedy(reader)
        output = reader.filling_in(DATABASE="orders").follow(REPAIRS, WAIT_AND_READ)
        assert '"doc_count":1,' in output
        assert [namespace.count_own_documents(pod, "orders") for pod in (FIRST, SECOND)] == [1, 1]
        namespace.assert_ready(2)
