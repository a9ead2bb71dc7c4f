"""Guards against sending requests to nodes that do not belong to this StatefulSet.

EndpointSlices can be outdated, so an address in them can belong to another CouchDB cluster, which
must not be joined.
"""

import pytest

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
