"""Guards against reporting a problem for an ordinary state that only looks like one.

For the other states, ``test_situations.py`` asserts the complete list of problems.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import start_in_order, stop_pods
from tests.support.setups.situations import make_cluster, pass_time


@pytest.mark.parametrize("created", [1, 2])
def test_a_pod_cannot_connect_to_pods_that_do_not_exist(make_sandbox, created):
    sandbox = start_in_order(make_cluster(make_sandbox))
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    pass_time(sandbox)
    sandbox.edit_statefulset("status", replicas=created)
    ended = run(sandbox, pod="couchdb-0").expect(0)
    assert ("Erlang cookie" in ended.err) is (created > 1)
    assert "couchdb-2" in str([ended.json["warnings"], ended.json["not_checked"]])


def test_a_mounted_file_is_not_called_a_data_folder(make_sandbox):
    """The data is in the container. The only mount is the machine's time zone."""
    sandbox = form_cluster(make_sandbox(3))
    template = sandbox.api.get("StatefulSet", "default", "couchdb")["spec"]["template"]
    template["spec"]["volumes"] = [{"name": "zone", "hostPath": {"path": "/etc/localtime"}}]
    sandbox.edit_statefulset("spec", template=template, volumeClaimTemplates=[])
    sandbox.edit_container(volumeMounts=[{"name": "zone", "mountPath": "/etc/localtime"}])
    warnings = " ".join(run(sandbox).expect(0).json["warnings"])
    assert "not on a persistent volume" in warnings
    assert "/etc/localtime" not in warnings
    run(sandbox, "scale", "--phase=before", "--replicas=4").expect(6, "no persistent volumes")
