"""Guards against wrong advice about a pod that does not exist.

The advice must match the reason why Kubernetes has not created the pod.
"""

from tests.support.cases import cases
from tests.support.stubs.observations import observation


@cases(
    ("Parallel, and no pod", False, 0, 0, "describe statefulset couchdb"),
    ("Parallel, and some pods", False, 2, 1, "describe statefulset couchdb"),
    ("the first pod is refused", True, 0, 0, "describe statefulset couchdb"),
    ("all earlier pods are Ready", True, 2, 2, "describe statefulset couchdb"),
    ("an earlier pod is not", True, 2, 1, "podManagementPolicy: Parallel"),
)
def test_the_advice_says_why_a_pod_does_not_exist(starts_in_order, created, ready, advice):
    seen = observation(starts_in_order=starts_in_order, created_count=created, ready_count=ready)
    assert advice in seen.topology.absent_because("couchdb-2")
