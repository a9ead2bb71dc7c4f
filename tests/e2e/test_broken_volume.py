"""Guards against docs/how-to/volumes.md deleting a PVC that the cluster still needs.

A volume breaks while its Kubernetes node keeps running, so unlike ``test_kubernetes_nodes.py``,
this test also works on a cluster that others use.
"""

import subprocess

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.guide_reader import run_block
from tests.support.waiting import wait_until

GUIDE = "docs/how-to/volumes.md"
PAGE = ROOT / GUIDE
REPLACE = 'couchdiscover volume replace "${POD:?}" --statefulset'
REPLACE_ANYWAY = 'couchdiscover volume replace "${POD:?}" --accept-data-loss'
BROKEN, HEALTHY, HOPELESS = "db-couchdb-0", "db-couchdb-1", "db-couchdb-2"
DOCUMENTS = 100


@pytest.mark.runs(GUIDE, REPLACE, "kubectl rollout", REPLACE_ANYWAY)
def test_a_volume_is_given_up_only_if_no_database_depends_on_it(namespace, cluster):
    cluster.succeed(*cluster.installation())
    assert namespace.ask(HEALTHY, "/single?n=1&q=3", "PUT")["ok"]
    assert namespace.ask(HEALTHY, "/orders", "PUT")["ok"]
    namespace.ask(HEALTHY, "/orders/_bulk_docs?w=3", "POST", {"docs": [{}] * DOCUMENTS})
    pvc = namespace.get("pvc", f"data-{BROKEN}")["metadata"]

    def fail(start, pod=BROKEN):
        with pytest.raises(subprocess.CalledProcessError) as failure:
            run_block(namespace, PAGE, start, POD=pod)
        assert all(
            "deletionTimestamp" not in each["metadata"] for each in namespace.get("pvc")["items"]
        )
        return str(failure.value.output)

    def report():
        pods = namespace.couchdiscover("check", "-s", "db-couchdb")["unavailable_pods"]
        return "".join(pod["ranges_elsewhere"] for pod in pods)

    def break_volume(pod):
        namespace.break_volume(pod)
        wait_until(lambda: report() == "no", 120)

    break_volume(BROKEN)
    assert f"These databases depend on {BROKEN}: single." in fail(REPLACE)

    namespace.ask(HEALTHY, "/single", "DELETE")
    wait_until(lambda: report() == "yes", 120)
    fail(REPLACE, HEALTHY)
    print(run_block(namespace, PAGE, REPLACE, POD=BROKEN))
    run_block(namespace, PAGE, "kubectl rollout")
    assert namespace.get("pvc", f"data-{BROKEN}")["metadata"]["uid"] != pvc["uid"]
    assert namespace.count_own_documents(BROKEN, "orders") == DOCUMENTS

    # "The check never says yes".
    assert namespace.ask(HEALTHY, "/single?n=1&q=3", "PUT")["ok"]
    break_volume(HOPELESS)
    output = run_block(namespace, PAGE, REPLACE_ANYWAY, POD=HOPELESS)
    assert "The loss of documents is accepted in these databases" in output
    assert "databases: single." in output
    assert namespace.count_own_documents(HOPELESS, "orders") == DOCUMENTS
