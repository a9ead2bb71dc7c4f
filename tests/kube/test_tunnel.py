"""A pod whose initContainers still run must be reachable, although kubectl refuses it.

``tests/e2e/test_closed_starts.py`` shows that a real API server and kubelet behave like these.
"""

import socket
import struct
import threading
from contextlib import suppress

import pytest

from couchdiscover_sandbox.http import Response
from tests.support.running.laptop import Laptop, hide_pods
from tests.support.running.runs import form_cluster
from tests.support.setups.nodes import stop_pods
from tests.support.setups.pod_exec import Messages, handshake
from tests.support.setups.starts import is_open, start_like_the_chart

REFUSAL = "error: unable to forward port because pod is not running. Current status=Pending"


def serve_forwards(sandbox):
    def forward(pod, messages):
        def pass_responses(node):
            with suppress(OSError):
                while data := node.recv(32 * 1024):
                    messages.send(0, data)

        for stream in (0, 1):
            messages.send(stream, struct.pack("<H", 5984))
        with socket.create_connection(sandbox.address(pod)) as node:
            threading.Thread(target=pass_responses, args=[node], daemon=True).start()
            while data := messages.receive():
                node.sendall(data)

    def respond(request):
        if request.path.endswith("/portforward"):
            pod = request.path.split("/")[-2]
            return handshake(request, lambda *ends: forward(pod, Messages(*ends)))
        return None

    sandbox.api.extension = respond


@pytest.fixture
def laptop(tmp_path):
    (tmp_path / "error").write_text(REFUSAL)
    return Laptop.with_kubectl(tmp_path)


def test_a_sole_survivor_is_opened_from_a_laptop(make_sandbox, laptop):
    sandbox = form_cluster(make_sandbox(3))
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    start_like_the_chart(sandbox, "couchdb-0")
    serve_forwards(sandbox)
    laptop.start(sandbox, "run", "--start-alone", via="port-forward").wait().expect(0)
    assert is_open(sandbox, "couchdb-0")
    assert len(laptop.calls) == 1


def test_a_refused_tunnel_names_the_permission(make_sandbox, laptop):
    sandbox = form_cluster(make_sandbox(1))
    hide_pods(sandbox)
    sandbox.api.extension = lambda r: Response(403, {}) if "portforward" in r.path else None
    ended = laptop.start(sandbox, "run", "--timeout=3s", via="port-forward").wait()
    ended.expect(5, "Grant `get` and `create` on pods/portforward")
