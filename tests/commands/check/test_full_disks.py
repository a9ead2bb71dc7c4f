"""A full disk is called full, although CouchDB only lets its copies fall behind."""

import os
import subprocess
from contextlib import ExitStack, suppress

import pytest
import requests

from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run
from tests.support.setups.move_trouble import fill_volume
from tests.support.setups.nodes import put, send_request
from tests.support.setups.orders import with_settled_orders

PODS = [f"couchdb-{number}" for number in range(3)]
HINT = "`couchdiscover check --write-test`"
SMALL, LARGE = 4, 64
"""The sizes of a disk, in MiB."""


def with_copy_behind(make, *, is_full):
    sandbox = with_settled_orders(make)
    sandbox.pause_replication(PODS[1])
    sandbox.stop(PODS[1])
    put(sandbox, PODS[0], "/orders/missed", {})
    sandbox.start(PODS[1])
    fill_volume(sandbox, PODS[1], lambda: is_full)
    return sandbox


def test_a_plain_check_writes_nothing_and_names_the_command_that_tells(make_sandbox):
    ended = run(with_copy_behind(make_sandbox, is_full=True), "check").expect(3, "full disk", HINT)
    assert not [request for request in ended.requests if request.method in ("PUT", "DELETE")]


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("is_full", [True, False])
@pytest.mark.parametrize(("words", "code"), [("check --write-test", 3), ("run --timeout=20s", 4)])
def test_a_command_that_fails_for_a_copy_probes_the_disks(make_sandbox, words, code, is_full):
    ended = run(with_copy_behind(make_sandbox, is_full=is_full), *words.split()).expect(code)
    assert ("The disks of these pods are full: couchdb-1 (enospc)." in ended.last_line) is is_full


# --- real nodes on small file systems ---


@pytest.fixture
def resize(real_sandbox):
    """Gives a real node a file system of some MiB, or changes its size."""
    with ExitStack() as mounts:

        def mount(sandbox, pod, size):
            node = sandbox.nodes[pod]
            assert isinstance(node, RealNode)
            is_new = not os.path.ismount(node.data)
            options = f"size={size}m" if is_new else f"remount,size={size}m"
            command = ["mount", "-t", "tmpfs", "-o", options, "disk", str(node.data)]
            if subprocess.run(command, check=False).returncode:
                pytest.skip("needs the right to mount a small file system")
            if is_new:
                mounts.callback(subprocess.check_call, ["umount", "--lazy", str(node.data)])

        yield mount


@pytest.mark.slow
@pytest.mark.parametrize("full", [PODS[1:2], PODS], ids=["one", "all"])
def test_real_full_disks_are_named(real_sandbox, resize, full):
    sandbox = real_sandbox(3, running=False)
    for pod in PODS:
        if pod not in sandbox.existing:
            sandbox.create(pod)
        resize(sandbox, pod, SMALL if pod in full else LARGE)
        sandbox.start(pod)
    put(form_cluster(sandbox), PODS[0], "/orders")
    with suppress(requests.RequestException):  # with all disks full, a write can hang
        for number in range(100):
            document = {"padding": os.urandom(30_000).hex()}
            send_request(sandbox, PODS[0], f"/orders/{number}", "PUT", document, 8)
    named = f"The disks of these pods are full: {', '.join(f'{pod} (enospc)' for pod in full)}."

    run(sandbox, "check", "--write-test").expect(3, named)
    if full != PODS:
        run(sandbox, "check").expect(3, "full disk", HINT)
        run(sandbox, "run", "--timeout=15s").expect(4, named)

    for pod in full:
        resize(sandbox, pod, LARGE)
    run(sandbox, "run").expect(0)
    run(sandbox, "check", "--write-test", "--all-copies", "--wait").expect(0)
