"""Guards against failures and misleading messages in unusual networks.

The tests cover a network with only IPv6 addresses, and a service mesh that rejects requests.
"""

import pytest

from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.loopback import Addresses
from couchdiscover_sandbox.testbed import API
from tests.support.network import IPV6, SIX
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import QUICK, intercept

pytestmark = pytest.mark.slow


@pytest.mark.own_network(IPV6)
def test_a_cluster_forms_and_grows_on_an_ipv6_only_network(make_sandbox):
    sandbox = form_cluster(make_sandbox(2, addresses=Addresses(f"{SIX}1")))
    sandbox.scale(3)
    for pod in reversed(sandbox.pods):
        sandbox.restart(pod)
        assert run(sandbox, pod=pod).code == 0
    checked = run(sandbox, "check").expect(0)
    assert all(node["address"].startswith(f"[{SIX}") for node in checked.json["nodes"])


@pytest.mark.parametrize(
    ("status", "words"), [(403, "RBAC: access denied"), (503, "no healthy upstream")]
)
def test_a_service_mesh_that_rejects_requests(make_sandbox, status, words):
    """The message quotes the mesh's answer once."""
    sandbox = make_sandbox(3)
    refusal = Response(status, words, {"content-type": "text/plain", "server": "istio-envoy"})
    intercept(sandbox, lambda pod, request: None if pod == API else refusal)
    for command, code in ("run", 4), ("check", 3):
        ended = run(sandbox, command, *QUICK).expect(code)
        assert ended.last_line.count(words) == ended.last_line.count("istio-envoy") == 1
        assert not ended.last_line.endswith("..."), "the message is complete"
