"""Guards against unrealistic Kubernetes objects and leftover node processes in the sandbox.

The sandbox's objects are compared with recorded ones. Real nodes that share an address must use
different ports, and their processes must end when the sandbox is killed.
"""

import os
import signal
import subprocess
import sys
import textwrap

import pytest

from couchdiscover_sandbox.loopback import Addresses
from tests.support.setups.nodes import ask
from tests.support.setups.sandbox import Sandbox
from tests.support.stubs.recorded import recorded
from tests.support.waiting import wait_until


def shape(value):
    """Returns a value with keys and types only, and of each list only the first entry."""
    if isinstance(value, dict):
        return {key: shape(item) for key, item in value.items()}
    if isinstance(value, list):
        return [shape(item) for item in value[:1]]
    return type(value).__name__


# --- Kubernetes objects ---


@pytest.mark.parametrize(("running", "name"), [(False, "2-init-running"), (True, "5-all-ready")])
def test_endpoint_slices_are_as_recorded(running, name):
    real = recorded(f"endpointslices-{name}")["items"][0]
    with Sandbox(3, running=running) as sandbox:
        (simulated,) = sandbox.api.find("EndpointSlice", "default")
    for endpoint, expected in zip(simulated["endpoints"], real["endpoints"], strict=True):
        assert shape(endpoint) == shape(expected)
        assert endpoint["conditions"] == expected["conditions"]
    assert {port["name"] for port in simulated["ports"]} == {port["name"] for port in real["ports"]}
    assert simulated["metadata"].keys() <= real["metadata"].keys()


def stop(sandbox):
    sandbox.stop("couchdb-0")


def terminate(sandbox):
    sandbox.set_phase("couchdb-0", "terminating")


@pytest.mark.parametrize(
    ("event", "publishes_all", "conditions"),
    [
        # ready, serving, terminating
        (stop, True, (True, False, False)),
        (stop, False, (False, False, False)),
        (terminate, True, (True, True, True)),
        (terminate, False, (False, True, True)),
    ],
)
def test_pods_that_are_not_ready(event, publishes_all, conditions):
    with Sandbox(2, publish_not_ready=publishes_all) as sandbox:
        event(sandbox)
        (endpoint_slice,) = sandbox.api.find("EndpointSlice", "default")
        assert tuple(endpoint_slice["endpoints"][0]["conditions"].values()) == conditions
        sandbox.set_phase("couchdb-0", "pending")
        (endpoint_slice,) = sandbox.api.find("EndpointSlice", "default")
        endpoints = endpoint_slice["endpoints"]
        assert [endpoint["targetRef"]["name"] for endpoint in endpoints] == ["couchdb-1"]
        status = sandbox.api.get("StatefulSet", "default", "couchdb")["status"]
        assert (status["replicas"], status["readyReplicas"]) == (2, 1)


def test_nodes_with_a_shared_address_have_different_ports():
    """On macOS there is only 127.0.0.1."""
    addresses = Addresses()
    addresses.has_hosts = False
    with Sandbox(2, addresses=addresses) as sandbox:
        used = {sandbox.address(pod) for pod in sandbox.pods}
        assert {host for host, _ in used} == {"127.0.0.1"}
        slices = sandbox.api.find("EndpointSlice", "default")
        published = {endpoint_slice["ports"][0]["port"] for endpoint_slice in slices}
        assert published == {port for _, port in used}
        assert ask(sandbox, "couchdb-1", "/_up")["status"] == "ok"


# --- the processes of real nodes ---

FAKE = """\
#!{python}
import http.server, os, re, signal, time
_, node, local = os.environ["COUCHDB_INI_FILES"].split()
with open(local, "r+") as admins:
    hashed = re.sub(r"(\\[admins\\]\\n\\S+ = )", r"\\1-hash", admins.read())
    admins.seek(0)
    admins.write(hashed)
ini = open(node).read()
address, port = re.search(r"bind_address = (.*)\\nport = (.*)", ini).groups()
if os.fork() == 0:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    time.sleep(600)
http.server.HTTPServer((address, int(port)), http.server.SimpleHTTPRequestHandler).serve_forever()
"""
"""A replacement for CouchDB, with a child process that ignores SIGTERM."""

SCRIPT = """
    import time
    from pathlib import Path
    from couchdiscover_sandbox import Sandbox
    with Sandbox(1, real=Path({home!r})) as sandbox:
        sandbox.restart("couchdb-0")
        print(sandbox.nodes["couchdb-0"]._process.pid, flush=True)
        time.sleep(600)
"""


def is_running(group):
    """Whether a process group has a running process."""
    command = ["ps", "-eo", "pgid=,stat="]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rows = [line.split() for line in listing.splitlines()]
    return any(row[0] == str(group) and not row[1].startswith("Z") for row in rows)


@pytest.mark.skipif(not Addresses().has_hosts, reason="this system has only 127.0.0.1")
def test_node_processes_end_if_the_sandbox_is_killed(tmp_path):
    program = tmp_path / "bin" / "couchdb"
    program.parent.mkdir()
    program.write_text(FAKE.format(python=sys.executable))
    program.chmod(0o755)
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "vm.args").write_text("# about\n-name couchdb@127.0.0.1\n")
    process = subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(SCRIPT.format(home=str(tmp_path)))],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    assert process.stdout is not None
    group = int(process.stdout.readline())
    assert is_running(group)
    process.send_signal(signal.SIGKILL)
    process.communicate()
    wait_until(lambda: not is_running(group), 5)
