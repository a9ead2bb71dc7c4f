"""Guards against blaming the wrong cause when a node cannot connect to a member.

The advice depends on the cause, so the likeliest one must be reported.
"""

import socket

from couchdiscover.cluster.nodes import UNHEARD, host_of
from couchdiscover.observe.connectivity import Connector, likeliest_cause
from tests.support.cases import cases
from tests.support.stubs.observations import DEAD, member, name, names, node, observation
from tests.support.stubs.scripted import ScriptedNodes, error

POD_HOST, API_HOST = host_of(name(1)), "kubernetes.default.svc"
COOKIE = "use the same Erlang cookie"


@cases(
    ("a wrong host name", [API_HOST], {}, f"-name to {POD_HOST}"),
    ("a wrong cookie is not blamed on DNS", [API_HOST, POD_HOST], {}, COOKIE),
    ("outside Kubernetes no name resolves", [], {}, COOKIE),
    ("no cookie", [], {"lacks_cookie": True}, "no Erlang cookie"),
    ("hidden pods", [], {"hides_unready_pods": True}, "publishNotReadyAddresses"),
    ("no Service", [], {"service_problem": "no Service"}, "no Service"),
)
def test_dns_and_topology_decide_the_likeliest_cause_of_a_disconnection(
    monkeypatch, resolving, topology, cause
):
    def resolve(host, _port):
        if host not in resolving:
            raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    assert cause in likeliest_cause(observation(**topology).topology, node(1))


@cases(
    ("it connects", {}, []),
    ("the member is down", error(412, "nodedown", "no node"), ["no node"]),
    ("the member could be running", error(500, "timeout"), [UNHEARD]),
)
def test_connecting_to_a_member_without_a_pod(answer, errors):
    seen = observation(member(0, DEAD, connected=names(0)), size=1)
    nodes = ScriptedNodes(seen, {f"GET /_node/{DEAD}/_config/cluster": answer})
    (found,) = Connector().connect_members(nodes.readers).nodes
    assert [text.rpartition(": ")[2] for text in found.connection_errors.values()] == errors
    assert (DEAD in found.connected) == (not errors)


@cases(
    ("a Job tries all connections", None, [{name(1)}, {name(0)}, {name(1)}]),
    ("a pod tries only its own node's connections", 0, [{name(1)}, {name(0)}, set()]),
)
def test_which_connections_are_tried(own_pod, tried):
    """couchdb-1 has no connection."""
    seen = observation(
        member(0, 1, 2, connected=names(0, 2)),
        member(1, 0, connected=names(1)),
        member(2, 0, 1, connected=names(0, 2)),
        own_pod=own_pod,
        hides_unready_pods=True,
    )
    answers = {
        f"GET /_node/{peer}/_config/cluster": error(412, "nodedown")
        for peer in seen.available_names
    }
    found = Connector().connect_members(ScriptedNodes(seen, answers).readers).nodes
    assert [{*observed.connection_errors} for observed in found] == tried
    assert "publishNotReadyAddresses" in found[0].connection_errors[name(1)]
