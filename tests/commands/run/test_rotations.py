"""Follows each section of docs/how-to/rotation.md, and restarts another pod between two steps.

What could go wrong: the restarted pod copies an old value to a peer, or the rotation cannot end.
"""

import itertools
from functools import partial

import pytest

from couchdiscover_sandbox.couchdb.config import hash_password, verify
from tests.support.running.in_process import run_here
from tests.support.running.processes import PASSWORD
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.nodes import assert_ready

pytestmark = pytest.mark.slow


NEW = "c" * 32
FORMER = {"COUCHDB_FORMER_PASSWORD": PASSWORD}
ADMIN, BACKUP, SECRET, UUID = "admins/admin", "admins/backup", "chttpd_auth/secret", "couchdb/uuid"


def restart(sandbox, pod):
    """Without the promises of ``run(…)``: sessions can fail during a rollout, as the page says. A
    pod with a new cookie may stay out."""
    sandbox.network.skip(30)
    sandbox.restart(pod)
    run_here(sandbox, ["--timeout=10s"], sandbox.environment(pod) | FORMER)


def set_on(sandbox, pod, key, value):
    section, name = key.split("/")
    sandbox.node(pod).config.set(section, name, value)


def pods_with(sandbox, key, wanted):
    values = {pod: sandbox.node(pod).config.get(*key.split("/")) for pod in sandbox.pods}
    return {
        pod
        for pod, value in values.items()
        if value == wanted or (value and wanted and verify(value, wanted))
    }


def roll_out(sandbox, **values):
    sandbox.rotate(**values)
    yield
    sandbox.set_rollout(is_running=True)
    for pod in reversed(sandbox.pods):
        restart(sandbox, pod)
        yield
    sandbox.set_rollout(is_running=False)


def restart_all(sandbox, **values):
    sandbox.rotate(**values)
    yield
    for pod in sandbox.pods:
        sandbox.restart(pod)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)


def copy_from_one_node(sandbox, key):
    set_on(sandbox, "couchdb-1", key, NEW)
    yield
    run(sandbox, "--sync-settings-from=couchdb-1").expect(0)


def delete_administrator(sandbox):
    password_hash = hash_password(NEW)
    for pod in sandbox.pods:
        set_on(sandbox, pod, BACKUP, password_hash)
    for pod in sandbox.pods:
        set_on(sandbox, pod, BACKUP, None)
        yield


def change_configured_uuid(sandbox):
    sandbox._ini["couchdb"] = {"uuid": NEW}
    sandbox.rotate()
    yield
    yield from copy_from_one_node(sandbox, UUID)


ROTATIONS = {
    # a generator that yields between two steps, and the setting that all nodes have in the end
    "password": (partial(roll_out, password=NEW), ADMIN, NEW),
    "new administrator": (partial(copy_from_one_node, key=BACKUP), BACKUP, NEW),
    "deleted administrator": (delete_administrator, BACKUP, None),
    "configured secret": (partial(roll_out, secret=NEW), SECRET, NEW),
    "generated secret": (partial(copy_from_one_node, key=SECRET), SECRET, NEW),
    "lost Secret": (partial(restart_all, password=NEW, secret=NEW, cookie=NEW), ADMIN, NEW),
    "cookie": (partial(restart_all, cookie=NEW), ADMIN, PASSWORD),
    "UUID": (change_configured_uuid, UUID, NEW),
}
POD_BY_POD = ["password", "deleted administrator", "configured secret"]
"""In these rotations, the last pod sees other values on its peers than the first."""


@pytest.mark.parametrize(
    ("name", "pod"),
    [*((name, "couchdb-0") for name in ROTATIONS), *((name, "couchdb-2") for name in POD_BY_POD)],
)
def test_a_restart_between_any_two_steps(make_sandbox, name, pod):
    rotate, key, value = ROTATIONS[name]
    options = {"secret": False} if name == "generated secret" else {}
    for moment in itertools.count():
        sandbox = form_cluster(make_sandbox(3, ini={"couchdb": {"uuid": "a" * 32}}, **options))
        for number, _ in enumerate(rotate(sandbox)):
            if number == moment:
                changed_peers = pods_with(sandbox, key, value) - {pod}
                restart(sandbox, pod)
                assert changed_peers <= pods_with(sandbox, key, value), moment
        assert pods_with(sandbox, key, value) == {*sandbox.pods}, moment
        assert_ready(sandbox)
        if moment == number:
            break


@pytest.mark.in_ci
@pytest.mark.parametrize("old_pods", [1, 2])
@pytest.mark.parametrize("key", [ADMIN, SECRET, UUID])
def test_pods_return_with_local_d_on_an_old_pvc(make_sandbox, key, old_pods):
    """The pods have missed a rotation. Even as a majority, they must not undo it on a peer."""
    sandbox = form_cluster(make_sandbox(3, secret=False))
    returning, changed = sandbox.pods[:old_pods], sandbox.pods[old_pods:]
    for pod in returning:
        sandbox.stop(pod)
    for pod in changed:
        set_on(sandbox, pod, key, NEW)
    if key == ADMIN:
        sandbox.rotate(password=NEW)
    for pod in returning:
        sandbox.start(pod)  # unlike `restart`, it keeps the saved settings
    assert pods_with(sandbox, key, NEW) == {*changed}
    for pod in returning:
        run(sandbox, pod=pod, **FORMER).expect(0)
        assert pods_with(sandbox, key, NEW) >= {*changed}
