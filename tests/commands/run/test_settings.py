"""``run`` gives all nodes the same administrators, session secret and UUID, without doing harm.

These tests guard against undoing a user's password change, losing the cluster's UUID in a restart,
and staying silent when CouchDB cannot save a setting to its ini file.
"""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from hashlib import pbkdf2_hmac

import pytest
import requests
from requests.auth import HTTPBasicAuth

from couchdiscover_sandbox.manifests import add
from couchdiscover_sandbox.real import RealNode
from tests.support.running.processes import MAX_SECONDS
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.nodes import (
    ask,
    assert_ready,
    intercept,
    pretend_uptime,
    put,
    send_request,
    start_in_order,
    start_pod,
    stop_pods,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CONFIG = "/_node/_local/_config"
BACKUP, UUID = f"{CONFIG}/admins/backup", f"{CONFIG}/couchdb/uuid"
LEAKED, NEW = "leaked-password-of-the-test", "new-password-of-the-test"
CHOSEN = "c" * 32
QUICK_LOGINS = {"chttpd_auth": {"iterations": "10"}, "chttpd_auth_lockout": {"mode": "off"}}


def succeed(sandbox, *words, pod=None):
    return run(sandbox, *words, pod=pod).expect(0)


def warns(ended, text):
    return any(text in warning for warning in ended.json["warnings"])


def accepting(sandbox, user, password):
    """Returns the pods that accept this administrator."""
    credentials = HTTPBasicAuth(user.encode(), password.encode())

    def accepts(pod):
        host, port = sandbox.address(pod)
        url, proxies = f"http://{host}:{port}/_membership", {"no_proxy": host}
        return requests.get(url, auth=credentials, timeout=MAX_SECONDS, proxies=proxies).ok

    return list(filter(accepts, sandbox.pods))


def set_backup(sandbox, password, *pods):
    """Sets the password of a second administrator. Real nodes hash it a moment later."""
    for pod in pods:
        put(sandbox, pod, BACKUP, password)
    wait_until(
        lambda: all(ask(sandbox, pod, BACKUP).startswith("-pbkdf2") for pod in pods),
        clock=sandbox.network,
    )


def uuids(sandbox):
    """Returns the nodes' UUIDs. Like any client, this makes a node without one generate it."""
    return {ask(sandbox, pod, "/")["uuid"] for pod in sandbox.pods}


def restart_all(sandbox):
    for pod in sandbox.pods:
        sandbox.stop(pod)
    for pod in sandbox.pods:
        sandbox.restart(pod)


# --- passwords ---


def test_another_administrator_is_changed_and_deleted_node_by_node(newest_or_real):
    sandbox = form_cluster(newest_or_real(3, ini=QUICK_LOGINS))
    first, *others = sandbox.pods
    set_backup(sandbox, LEAKED, first)
    succeed(sandbox, "--sync-settings-from", first)
    assert accepting(sandbox, "backup", LEAKED) == sandbox.pods

    for pod in sandbox.pods:
        set_backup(sandbox, NEW, pod)
        ended = succeed(sandbox)
        assert not ended.steps_except_syncs
        assert warns(ended, "backup (different hashes)")
    assert accepting(sandbox, "backup", NEW) == sandbox.pods
    assert not warns(succeed(sandbox, "--sync-settings-from", first), "backup")

    ask(sandbox, first, BACKUP, "DELETE")
    for ended in (succeed(sandbox), succeed(sandbox, pod=first)):
        assert warns(ended, f"backup (missing on {first})")
    assert accepting(sandbox, "backup", NEW) == others

    ask(sandbox, first, "/_replicator", "DELETE")  # finish_cluster would copy administrators
    set_backup(sandbox, LEAKED, first)
    assert succeed(sandbox).step_kinds == ["finish_cluster"]
    assert accepting(sandbox, "backup", NEW) == others
    assert_ready(sandbox)


@pytest.mark.parametrize("in_pods", [False, True], ids=["in a Job", "in pods"])
def test_finishing_copies_no_other_administrator(make_sandbox, in_pods):
    sandbox = start_in_order(make_sandbox(3))
    set_backup(sandbox, LEAKED, "couchdb-0")
    set_backup(sandbox, NEW, "couchdb-1")
    for pod in sandbox.pods if in_pods else [None]:
        ended = succeed(sandbox, pod=pod)
    assert warns(ended, "backup (missing on couchdb-2)")
    assert accepting(sandbox, "backup", LEAKED) == ["couchdb-0"]
    assert_ready(sandbox)


@pytest.mark.parametrize("added_before", [False, True])
def test_the_administrator_gets_a_new_name(sandbox, added_before):
    before, password = uuids(sandbox), sandbox.deployment.password
    for pod in sandbox.pods if added_before else ():
        put(sandbox, pod, f"{CONFIG}/admins/root", password)
    sandbox.rotate(user="root")
    for pod in reversed(sandbox.pods):
        pretend_uptime(sandbox, sandbox.pods, 10)
        sandbox.restart(pod)
        succeed(sandbox, pod=pod)
    assert accepting(sandbox, "root", password) == sandbox.pods
    assert accepting(sandbox, "admin", password) == []
    assert succeed(sandbox, "check").json["warnings"] == []
    assert uuids(sandbox) == before


@pytest.mark.parametrize("is_corrected", [False, True], ids=["by this run", "by another run"])
def test_only_the_run_that_replaces_a_uuid_warns_of_it(sandbox, is_corrected):
    """The other run corrects the UUID after this run has read the node's settings."""
    of_cluster = ask(sandbox, "couchdb-1", UUID)
    put(sandbox, "couchdb-1", UUID, CHOSEN)

    def correct(pod, request):
        if is_corrected and pod == "couchdb-1" and request.path.endswith("/_all_dbs"):
            sandbox.intercept = None
            put(sandbox, "couchdb-1", UUID, of_cluster)

    intercept(sandbox, correct)
    ended = succeed(sandbox, pod="couchdb-1")
    assert warns(ended, "couchdb-1 had other values") is not is_corrected
    assert ask(sandbox, "couchdb-1", UUID) == of_cluster


# --- the ini file ---


@pytest.mark.in_ci
def test_real_pods_form_a_cluster_and_restart_without_a_writable_ini_file(real_sandbox):
    """No mount shows this, as with a file of root in the image."""
    sandbox = real_sandbox(3, ini=QUICK_LOGINS)
    with ExitStack() as files:
        for node in sandbox.nodes.values():
            assert isinstance(node, RealNode)
            files.enter_context(read_only(node.folder / "local.ini"))
        for ended in run_together(sandbox, sandbox.pods):
            ended.expect(0)
        assert_ready(sandbox)
    sandbox.restart("couchdb-1")
    with read_only(sandbox.nodes["couchdb-1"].folder / "local.ini"):
        for ended in (succeed(sandbox), succeed(sandbox, "check")):
            assert warns(ended, "The next restart loses")
    assert_ready(sandbox)


@contextmanager
def mounting(make, path):
    """Starts three new pods that mount a ConfigMap as this file in CouchDB's etc."""
    sandbox, text = make(0, ini=QUICK_LOGINS), "[couchdb]\nmax_dbs_open = 700\n"
    config_map = {"kind": "ConfigMap", "metadata": {"name": "ini"}, "data": {"own.ini": text}}
    add(sandbox.manifests, json.dumps({"apiVersion": "v1", **config_map}), "the test", "default")
    pod = sandbox.statefulset["spec"]["template"]["spec"]
    pod["securityContext"] = {"runAsUser": 5984}
    pod["volumes"] = [{"name": "ini", "configMap": {"name": "ini"}}]
    mount = {"name": "ini", "mountPath": f"/opt/couchdb/etc/{path}", "subPath": "own.ini"}
    pod["containers"][0]["volumeMounts"].append(mount)
    sandbox.api.put(sandbox.statefulset)
    sandbox.scale(3, running=False)
    with ExitStack() as mounts:
        for node in (node for node in sandbox.nodes.values() if isinstance(node, RealNode)):
            (node.folder / path).parent.mkdir()
            (node.folder / path).write_text(text)
            mounts.enter_context(read_only(node.folder / path))
        for name in sandbox.pods:
            sandbox.start(name)
        yield sandbox


@pytest.mark.parametrize("path", ["default.d/own.ini", "local.d/local.ini"])
def test_new_pods_that_mount_an_ini_file(newest_or_real, path):
    """CouchDB saves settings in its last ini file. The warning's advice leads to the first case."""
    is_last = path.startswith("local.d")
    with mounting(newest_or_real, path) as sandbox:
        formed = succeed(sandbox)
        assert_ready(sandbox)
        assert warns(formed, "Mount your own files in default.d") is is_last
        assert ("settings_unsaved" in succeed(sandbox, "check").problems) is is_last
        assert ask(sandbox, "couchdb-1", f"{CONFIG}/couchdb/max_dbs_open") == "700"
        saved = send_request(sandbox, "couchdb-1", f"{CONFIG}/couchdb/max_dbs_open", "PUT", "800")
        finish = {"action": "finish_cluster"}
        finished = send_request(sandbox, "couchdb-0", "/_cluster_setup", "POST", finish)
        assert (saved.status_code, finished.status_code) == ((400, 500) if is_last else (200, 400))
        assert ("unable to sync admin passwords" in finished.text) is is_last


@contextmanager
def read_only(path):
    """Protects a file. Permissions do not stop root, so root makes the file immutable."""
    if os.geteuid() != 0:
        path.chmod(0o400)
        yield
        return
    chattr = shutil.which("chattr")
    if chattr is None or subprocess.run([chattr, "+i", path], check=False).returncode:
        pytest.skip("needs a read-only file, but root ignores permissions and `chattr +i` fails")
    try:
        yield
    finally:
        subprocess.run([chattr, "-i", path], check=True)


# --- the UUID ---


def test_the_uuid_survives_a_restart_of_the_only_pod(newest_or_real):
    sandbox = form_cluster(newest_or_real(1, ini=QUICK_LOGINS))
    before = uuids(sandbox)
    restart_all(sandbox)
    assert run(sandbox, "check").code == 3
    assert "restore_uuid" in succeed(sandbox).step_kinds
    assert uuids(sandbox) == before


@pytest.mark.parametrize("is_asked", [False, True], ids=["not generated", "generated"])
def test_the_uuid_survives_if_pods_start_one_by_one(sandbox, is_asked):
    before = uuids(sandbox)
    stop_pods(sandbox, *sandbox.pods)
    for pod in sandbox.pods:
        sandbox.wipe(pod, data=False)
        start_pod(sandbox, pod)
        if is_asked:
            ask(sandbox, pod, "/")
        succeed(sandbox, pod=pod)
    assert uuids(sandbox) == before


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_chosen_uuid_is_left_and_then_kept(make_sandbox, nodes):
    sandbox = form_cluster(make_sandbox(nodes))
    (former,) = uuids(sandbox)
    restart_all(sandbox)
    for pod in sandbox.pods:
        put(sandbox, pod, UUID, CHOSEN)
    assert warns(succeed(sandbox), f"former value: {former}")
    assert not warns(succeed(sandbox), former)
    restart_all(sandbox)
    succeed(sandbox)
    assert uuids(sandbox) == {CHOSEN}


def test_a_chosen_uuid_on_the_last_running_node(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    put(sandbox, "couchdb-0", UUID, CHOSEN)
    pretend_uptime(sandbox, ["couchdb-0"], 7200)
    sandbox.restart("couchdb-1")
    succeed(sandbox, pod="couchdb-1")
    assert uuids(sandbox) == {CHOSEN}


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_warning_if_run_could_be_too_late(make_sandbox, nodes):
    sandbox = form_cluster(make_sandbox(nodes))
    assert warns(succeed(sandbox), "No UUID seems") is (nodes == 1)
    put(sandbox, "couchdb-0", "/_replicator/nightly", {"source": "a", "target": "b"})
    for ended in (succeed(sandbox), succeed(sandbox, "check")):
        assert warns(ended, "No UUID seems")


def test_a_clone_gets_another_uuid(sandbox):
    original = uuids(sandbox)
    sandbox.rename(namespace="copy")
    succeed(sandbox, "adopt")
    adopted = uuids(sandbox)
    assert len(adopted) == 1
    assert adopted != original
    restart_all(sandbox)
    succeed(sandbox)
    assert uuids(sandbox) == adopted


@pytest.mark.parametrize(("version", "is_copied"), [("3.5.2", True), ("3.3.3", False)])
def test_a_named_source_with_another_kind_of_hash(make_sandbox, version, is_copied):
    """Helm's ``adminHash`` is often of an older kind than the hashes that CouchDB computes."""
    sandbox = make_sandbox(2)
    sandbox.upgrade("couchdb-1", version)
    key = pbkdf2_hmac("sha1", sandbox.deployment.password.encode(), b"salt", 10).hex()
    for pod in sandbox.pods:
        put(sandbox, pod, f"{CONFIG}/admins/admin", f"-pbkdf2-{key},salt,10")
    set_backup(form_cluster(sandbox), NEW, "couchdb-0")
    assert warns(succeed(sandbox, "--sync-settings-from", "couchdb-0"), "backup") is not is_copied
    assert ("couchdb-1" in accepting(sandbox, "backup", NEW)) is is_copied


def test_a_named_source_that_changes_the_uuid(sandbox):
    """The user wants to copy administrators, and does not know that a restart changed the UUID."""
    (former,) = uuids(sandbox)
    sandbox.restart("couchdb-1")
    succeed(sandbox, "--sync-settings-from", "couchdb-1")
    assert uuids(sandbox) == {former}, "a source without a UUID gets it"
    sandbox.restart("couchdb-1")
    ask(sandbox, "couchdb-1", "/")
    assert warns(succeed(sandbox, "--sync-settings-from", "couchdb-1"), f"former value: {former}")
    assert not warns(succeed(sandbox), former)


def test_a_new_password_without_a_configured_secret(make_sandbox):
    """The first pod starts without a secret, because all other nodes refuse its login."""
    sandbox = form_cluster(make_sandbox(3, secret=False))
    sandbox.rotate(password=NEW)
    for pod in reversed(sandbox.pods):
        pretend_uptime(sandbox, sandbox.pods, 10)
        sandbox.restart(pod)
        succeed(sandbox, pod=pod)
    succeed(sandbox, "check")
