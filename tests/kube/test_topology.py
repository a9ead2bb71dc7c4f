"""Guards against wrong advice about a pod that does not exist.

The advice must match the reason why Kubernetes has not created the pod.
"""

import pytest

from tests.support.stubs.observations import observation


@pytest.mark.parametrize(
    ("starts_in_order", "created", "ready", "advice"),
    [
        pytest.param(False, 0, 0, "describe statefulset couchdb", id="Parallel, and no pod"),
        pytest.param(False, 2, 1, "describe statefulset couchdb", id="Parallel, and some pods"),
        pytest.param(True, 0, 0, "describe statefulset couchdb", id="the first pod is refused"),
        pytest.param(True, 2, 2, "describe statefulset couchdb", id="all earlier pods are Ready"),
        pytest.param(True, 2, 1, "podManagementPolicy: Parallel", id="an earlier pod is not"),
    ],
)
def test_the_advice_says_why_a_pod_does_not_exist(starts_in_order, created, ready, advice):
    seen = observation(starts_in_order=starts_in_order, created_count=created, ready_count=ready)
    assert advice in seen.topology.absent_because("couchdb-2")
