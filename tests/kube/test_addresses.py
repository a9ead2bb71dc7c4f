"""Guards against sending requests to nodes that do not belong to this StatefulSet.

EndpointSlices can be outdated or written by other tools, so an address in them can belong to
another CouchDB cluster, which must not be joined.
"""

import copy

import pytest

from tests.support.checks.guard import random_for
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import QUICK, publish_address

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


@pytest.mark.parametrize("finished", [False, True])
def test_a_pods_old_address_belongs_to_another_cluster(make_sandbox, finished):
    """The EndpointSlices are outdated. The two clusters must not be joined."""
    sandbox = make_sandbox(3)
    other = make_sandbox(3, namespace="staging", beside=sandbox)
    if finished:
        form_cluster(other)
    before = len(other.writes())
    sandbox.stop("couchdb-1")
    publish_address(sandbox, "couchdb-1", other.address("couchdb-1")[0])
    for pod in ("couchdb-2", None):
        ended = run(sandbox, *QUICK, pod=pod).expect(4)
        assert "finish_cluster" not in ended.step_kinds
    assert other.writes()[before:] == []


def test_slices_of_another_kubernetes_cluster(make_sandbox):
    """Tools that share Services between clusters add slices with the same pod names."""
    sandbox = make_sandbox(3)
    other = make_sandbox(3, namespace="elsewhere", beside=sandbox)
    (own,) = sandbox.api.find("EndpointSlice", "default")
    (theirs,) = copy.deepcopy(sandbox.api.find("EndpointSlice", "elsewhere"))
    theirs["metadata"] |= {
        "namespace": "default",
        "name": "another-couchdb",
        "generateName": "imported-",
    }
    theirs["metadata"]["labels"] = {
        **own["metadata"]["labels"],
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.karmada.io",
    }
    sandbox.api.put(theirs)
    form_cluster(sandbox)
    assert other.requests() == []


@pytest.mark.random
@pytest.mark.parametrize("draw", range(2))
def test_addresses_in_foreign_endpoint_slices_get_no_requests(make_sandbox, draw):
    """Requests only go to addresses that Kubernetes' own controller has published."""
    random = random_for("slices", draw)
    sandbox = make_sandbox(3)
    other = make_sandbox(3, namespace="elsewhere", beside=sandbox)
    for number in range(random.randint(1, 4)):
        makers = ["", "endpointslice-dispatch-controller.karmada.io", "lighthouse.submariner.io"]
        maker = {"endpointslice.kubernetes.io/managed-by": random.choice(makers)}
        labels = {"kubernetes.io/service-name": "couchdb", **random.choice([{}, maker])}
        endpoints = [
            {
                "addresses": [other.address(pod)[0]],
                "conditions": {"ready": random.random() < 0.8},
                "hostname": pod,
                "targetRef": {
                    "kind": "Pod",
                    "namespace": "default",
                    "name": random.choice(sandbox.pods),
                },
            }
            for pod in random.sample(other.pods, random.randint(1, 3))
        ]
        metadata = {"name": f"{random.choice('az')}{number}", "namespace": "default"}
        ports = [{"name": "couchdb", "port": other.address("couchdb-0")[1]}]
        made = {"metadata": {**metadata, "labels": labels}, "endpoints": endpoints, "ports": ports}
        sandbox.api.put({"kind": "EndpointSlice", **made})
    form_cluster(sandbox)
    assert other.requests() == []
