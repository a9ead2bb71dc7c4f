"""Guards against choosing the wrong route from outside the cluster, and against stray processes.

The tests check when ``kubectl port-forward`` is used, that a broken forward is replaced, and that
none outlives the command. ``tests/e2e`` does the same with the real kubectl.
"""

import os
import signal
from unittest.mock import Mock

import pytest

from couchdiscover.kube import forward
from couchdiscover.net.address import Address
from couchdiscover_sandbox.http import Response
from tests.support.cases import cases
from tests.support.running.laptop import Laptop, hide_pods
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import assert_ready, publish_address
from tests.support.stubs.api import Api
from tests.support.waiting import wait_until


@pytest.fixture
def laptop(tmp_path):
    return Laptop.with_kubectl(tmp_path)


def test_it_forwards_with_a_kubeconfig(make_sandbox, laptop):
    sandbox = make_sandbox(2, secret=False)
    hide_pods(sandbox)
    assert laptop.start(sandbox, "run").wait().code == 0
    assert_ready(sandbox)
    checked = laptop.start(sandbox, "check", "--write-test").wait()
    checked.expect(0)
    assert checked.json["verified"] == ["2 nodes", "8 shard copies"]
    assert len(laptop.calls) == 4
    assert {"--namespace=default", "--context=sandbox", "--address=127.0.0.1"} < {*laptop.calls[0]}
    assert laptop.children == []


def test_it_does_not_forward_if_it_is_told_so(make_sandbox, laptop):
    sandbox = form_cluster(make_sandbox(2))
    assert run(sandbox, "check", "--via=direct", **laptop.environment).code == 0
    assert laptop.calls == []


def test_another_couchdb_at_the_address_gets_no_request(make_sandbox, laptop, loop):
    sandbox, other = form_cluster(make_sandbox(1)), Api(loop)
    other.answers = [Response(401, {"error": "unauthorized"}, {"server": "CouchDB/3.5.2"})]
    publish_address(sandbox, "couchdb-0", "127.0.0.1")
    assert laptop.start(sandbox, "check", f"--port={other.server.port}").wait().code == 0
    assert other.requests == []


def test_a_missing_kubectl_exits_with_2_and_advises_installing_it(make_sandbox):
    sandbox = make_sandbox(1)
    hide_pods(sandbox)
    run(sandbox, "check", "--via=auto", PATH="").expect(2, "Install kubectl")
    run(sandbox, "--via=port-forward", PATH="").expect(2, "pods' addresses, use --via direct")


@cases(
    (
        "forbidden",
        'error: error upgrading connection: pods "couchdb-0" is forbidden: User "ann" cannot '
        'create resource "pods/portforward" in API group "" in the namespace "default"',
        5,
        "Grant `create` on pods/portforward",
    ),
    (
        "the pod has failed",
        "error: unable to forward port because pod is not running. Current status=Failed",
        3,
        "pod is not running",
    ),
)
def test_each_kubectl_error_maps_to_an_exit_code_and_message(
    make_sandbox, laptop, error, code, message
):
    (laptop.folder / "error").write_text(error)
    ended = laptop.start(make_sandbox(1), "check", via="port-forward").wait()
    assert ended.code == code
    assert message in ended.last_line


def test_a_forward_that_ends_is_started_again(make_sandbox, laptop):
    sandbox = make_sandbox(1, running=False)
    running = laptop.start(sandbox, "run")
    wait_until(lambda: len(laptop.calls) > 1)
    sandbox.start("couchdb-0")
    assert running.wait().code == 0


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_no_child_outlives_the_command(make_sandbox, laptop, number):
    running = laptop.start(make_sandbox(2), "check", "--wait", via="port-forward")
    wait_until(lambda: "Waiting" in running.read("err"))
    assert len(laptop.children) == 2
    running.send_signal(number)
    running.wait()
    wait_until(lambda: not laptop.children)


def test_a_forward_is_replaced_if_it_is_silent_or_leads_to_a_former_pod(laptop, monkeypatch):
    monkeypatch.setattr(forward, "RETRY_FORWARD_SECONDS", 0)
    (laptop.folder / "pods.json").write_text('{"a": ["127.0.0.1", 1]}')
    route = forward.PortForwards("db", None, None, os.environ | laptop.environment, Mock())
    old, new = Address("10.0.0.1", 5984), Address("10.0.0.2", 5984)
    try:
        assert route.local_address("a", old) == route.local_address("a", old)
        route.local_address("a", new)
        for _ in range(forward.MAX_UNANSWERED):
            assert len(laptop.calls) == 2
            route.note("a", has_answered=False)
            route.local_address("a", new)
        assert (len(laptop.calls), len(laptop.children)) == (3, 1)
    finally:
        route.close()
    with pytest.raises(OSError, match="has ended"):
        route.local_address("a", new)
