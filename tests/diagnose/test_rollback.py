"""Guards against a rollback from CouchDB 3.5 to 3.3 that goes unnoticed.

No command may exit with 0 after such a rollback, which can lose all documents
(docs/how-to/upgrades.md#upgrade-from-33). The last tests follow that page.
"""

import re
import shlex
import time
from pathlib import Path

import pytest
import requests

from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.real import RealNode
from couchdiscover_sandbox.testbed import API
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of, linked_sections
from tests.support.pages.markdown import shell_blocks
from tests.support.running.processes import REAL_PASSWORD
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import (
    QUICK,
    ask,
    create_documents,
    fail_requests,
    has_equal_copies,
    intercept,
    put,
    send_request,
)
from tests.support.setups.releases import real_3_3, real_3_5
from tests.support.setups.starts import resolve_node_names
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OLD, BETWEEN, NEW = "3.3.3", "3.4.3", "3.5.2"
NAME = "couchdiscover-xxhash"
MARKER = f"/_node/_local/{NAME}"
LAST = "couchdb-2"

PAGE = "docs/how-to/upgrades.md"
UPGRADE_FROM_33 = (
    "couchdiscover check --statefulset db-couchdb &&\n"
    "  helm upgrade db charts/couchdb-cluster --reuse-values"
)
GO_BACK = "helm upgrade db charts/couchdb-cluster --set image"
TAKE_SNAPSHOTS = "kubectl create"
STOP_PODS = "kubectl get statefulset"
GO_FORWARD = "helm upgrade db charts/couchdb-cluster --server-side"


def checksums(xxhash):
    return {"couchdb": {"write_xxhash_checksums": xxhash}}


def roll(sandbox, release):
    """Replaces all pods as Kubernetes does. Each must be allowed to start."""
    for pod in reversed(sandbox.pods):
        sandbox.upgrade(pod, release)
        run(sandbox, pod=pod).expect(0)


def upgraded(sandbox, release=NEW):
    """Forms a cluster, upgrades it, and then writes to an older and to a new database."""
    put(form_cluster(sandbox), "couchdb-0", "/orders")
    roll(sandbox, release)
    write_since_upgrade(sandbox)
    return sandbox


def write_since_upgrade(sandbox):
    put(sandbox, "couchdb-0", "/orders/since", {})
    create_documents(sandbox, "couchdb-0", "late")
    wait_until(
        lambda: has_equal_copies(sandbox, "late") and has_equal_copies(sandbox, "orders"),
        clock=sandbox.network,
    )


def marked(sandbox):
    return [pod for pod in sandbox.pods if NAME in ask(sandbox, pod, "/_node/_local/_all_dbs")]


def assert_refused(ended):
    ended.expect(6, reason="release_rolled_back", written=set())
    assert "Stop all clients, and start the newer release again." in ended.last_line
    assert "couchdiscover adopt" not in ended.err


def assert_nothing_is_missing(sandbox):
    assert run(sandbox).code == 0
    run(sandbox, "check", "--wait").expect(0)
    for pod in sandbox.pods:
        assert send_request(sandbox, pod, "/orders/since").ok
        assert send_request(sandbox, pod, "/late/d7").ok


@pytest.fixture(params=["simulated", pytest.param("real", marks=pytest.mark.real)])
def releases(request):
    """CouchDB 3.3 and 3.5, once simulated and once real."""
    if request.param == "simulated":
        return OLD, NEW
    return real_3_3(request.config), real_3_5()


def on_release(make, nodes, release, **options):
    if isinstance(release, str):
        return make(nodes, version=release, **options)
    return make(nodes, real=release, password=REAL_PASSWORD, **options)


@pytest.mark.parametrize(
    ("releases", "nodes"),
    [("simulated", 1), ("simulated", 3), pytest.param("real", 3, marks=pytest.mark.real)],
    indirect=["releases"],
)
def test_a_rollback_stops_at_its_first_pod(make_sandbox, releases, nodes):
    old, new = releases
    sandbox = upgraded(on_release(make_sandbox, nodes, old), new)
    *peers, last = sandbox.pods
    sandbox.upgrade(last, old)
    for words in (["run"], ["run", "--no-wait-for-copies"], ["run", "--timeout=0"]):
        assert_refused(run(sandbox, *words, pod=last))
    for command in ("run", "plan", "check", "check --wait", "adopt"):
        assert_refused(run(sandbox, *command.split()))
    moved = run(sandbox, "rebalance")  # it takes its lease in the memory of the first node
    moved.expect(6, reason="release_rolled_back", steps=[])
    for peer in peers[:1]:
        sandbox.restart(peer)
        ended = run(sandbox, pod=peer).expect(0)
        assert "start the newer release again" in ended.err
        assert last not in ended.written
    sandbox.upgrade(last, new)
    assert run(sandbox, pod=last).code == 0
    assert_nothing_is_missing(sandbox)


@pytest.mark.in_ci
def test_no_file_of_a_rolled_back_node_is_opened(make_sandbox):
    """CouchDB 3.3 empties a file for good if it finds no header there that it can verify."""
    sandbox = upgraded(make_sandbox(1, version=OLD))
    sandbox.upgrade("couchdb-0", OLD)
    for command in ("run", "check", "adopt"):
        paths = {request.path for request in run(sandbox, command).requests}
        assert paths == {"/_up", "/_node/_local/_all_dbs"}
    assert not send_request(sandbox, "couchdb-0", "/orders/since").ok


def test_all_pods_go_forward_again(make_sandbox):
    """With a Job, nothing stops the rollback. The checkpoints of 3.3 can lose the shard maps."""
    sandbox = upgraded(make_sandbox(3, version=OLD))
    for pod in sandbox.pods:
        sandbox.stop(pod)
    for pod in sandbox.pods:
        sandbox.upgrade(pod, OLD)
        sandbox.start(pod)
    assert_refused(run(sandbox))
    roll(sandbox, NEW)
    for command in ("adopt", "run", "check --wait"):
        run(sandbox, *command.split()).expect(0)
    assert send_request(sandbox, LAST, "/late/d7").ok


def test_a_release_that_reads_both_checksums_passes(make_sandbox):
    sandbox = upgraded(make_sandbox(3, version=OLD))
    roll(sandbox, BETWEEN)
    assert_nothing_is_missing(sandbox)
    sandbox.upgrade(LAST, OLD)
    assert_refused(run(sandbox, pod=LAST))


@pytest.mark.parametrize(
    ("version", "setting", "is_marked"),
    [(NEW, "", True), (NEW, "false", False), (BETWEEN, "", False), (BETWEEN, "true", True)],
)
def test_a_job_marks_the_volumes_once(make_sandbox, version, setting, is_marked):
    sandbox = form_cluster(make_sandbox(2, version=version, ini=checksums(setting)))
    assert marked(sandbox) == (sandbox.pods if is_marked else [])
    assert run(sandbox).written == set()


def test_commands_that_only_read_mark_nothing(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    ask(sandbox, "couchdb-0", MARKER, "DELETE")
    for command in ("plan", "check", "check --wait", "run --timeout=0"):
        run(sandbox, *command.split()).expect(0, written=set())


@pytest.mark.parametrize("pod", [None, LAST])
def test_a_run_that_fails_has_marked_the_volume(make_sandbox, pod):
    """The marker is needed most after a failed run, because that failure makes Helm roll back."""
    sandbox = form_cluster(make_sandbox(3, version=OLD))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.pause_replication(LAST)
    sandbox.lose_volume(LAST)
    sandbox.upgrade(LAST, NEW)
    assert run(sandbox, *QUICK, pod=pod).code == 4
    assert marked(sandbox) == [LAST]


def test_a_marker_that_cannot_be_written_is_a_warning(make_sandbox):
    sandbox = make_sandbox(1)
    intercept(sandbox, fail_requests("couchdb-0", path=MARKER))
    ended = run(sandbox)
    assert ended.code == 0
    assert "Failed to create the checksum marker of couchdb-0" in ended.err


def test_without_the_kubernetes_api(make_sandbox, monkeypatch):
    sandbox = form_cluster(make_sandbox(3, version=OLD))
    credentials = {
        "COUCHDB_USER": sandbox.deployment.user,
        "COUCHDB_PASSWORD": sandbox.deployment.password,
    }
    intercept(sandbox, fail_requests(API, path="/", status=503))
    sandbox.upgrade(LAST, NEW)
    resolve_node_names(sandbox, monkeypatch, LAST)
    ended = run(sandbox, pod=LAST, **credentials).expect(0)
    assert marked(sandbox) == [LAST], ended.err
    assert run(sandbox, *QUICK, pod=LAST, **credentials).written == set()
    sandbox.upgrade(LAST, OLD)
    resolve_node_names(sandbox, monkeypatch, LAST)
    assert_refused(run(sandbox, *QUICK, pod=LAST, **credentials))


def test_a_node_that_hides_its_version_in_the_headers(make_sandbox):
    def hide_version(pod, request, proceed):
        answer = proceed()
        if pod == API or not isinstance(answer, Response):
            return answer
        return Response(answer.status, answer.body, {**answer.headers, "server": "CouchDB"})

    sandbox = make_sandbox(1)
    sandbox.intercept = hide_version
    form_cluster(sandbox).upgrade("couchdb-0", OLD)
    assert_refused(run(sandbox, "check"))


@pytest.mark.real
def test_an_old_node_finds_the_marker_until_it_is_deleted(make_sandbox, pytestconfig):
    """The marker is only a name, so the test creates it by hand and needs only CouchDB 3.3.

    Releases after 3.3 can read the files of 3.5.
    """
    sandbox = form_cluster(on_release(make_sandbox, 1, real_3_3(pytestconfig)))
    put(sandbox, "couchdb-0", MARKER)
    assert_refused(run(sandbox, pod="couchdb-0"))
    ask(sandbox, "couchdb-0", MARKER, "DELETE")
    assert run(sandbox, "check").code == 0


def follow(sandbox, start, release, ini):
    """Runs the commands of a block of the page until one fails, and returns whether none has.

    The sandbox stands in for Kubernetes, so that two real releases can take part. Helm's rollout
    starts ``release`` with the block's settings, which it adds to the sandbox's ``ini``.
    tests/e2e/test_upgrades.py runs the same blocks with the real Helm and kubectl.
    """
    block = block_of(ROOT / PAGE, start).replace("\\\n", "").replace("db-couchdb", "couchdb")
    for command in block.split("&&"):
        match shlex.split(command):
            case ["couchdiscover", *words]:
                if run(sandbox, *words).code != 0:
                    return False
            case ["helm", *_]:
                for section, key, value in re.findall(r"config\.(\w+)\.(\w+)=(\w+)", command):
                    ini.setdefault(section, {})[key] = value
                sandbox.rotate()  # writes the ini files again
                roll(sandbox, release)
            case _:
                pytest.fail(f"no stand-in for {command}")
    return True


def can_log_in(sandbox):
    url = "http://{}:{}/_session".format(*sandbox.address("couchdb-0"))
    return requests.post(url, json={"name": "ann", "password": "her-password"}, timeout=60).ok


@pytest.mark.runs(PAGE, UPGRADE_FROM_33, GO_BACK)
def test_both_settings_keep_the_way_back_open(make_sandbox, releases):
    old, new = releases
    is_real = isinstance(old, Path)  # simulated nodes let only administrators log in
    ini = {"couchdb": {}}
    sandbox = form_cluster(on_release(make_sandbox, 2, old, ini=ini))
    put(sandbox, "couchdb-0", "/orders")
    user = {"name": "ann", "password": "her-password", "roles": [], "type": "user"}
    put(sandbox, "couchdb-0", "/_users/org.couchdb.user:ann", user)
    assert follow(sandbox, UPGRADE_FROM_33, new, ini=ini)
    assert not is_real or can_log_in(sandbox)  # 3.5 could now rewrite the hash
    write_since_upgrade(sandbox)
    assert follow(sandbox, GO_BACK, old, ini=ini)
    assert_nothing_is_missing(sandbox)
    assert not is_real or can_log_in(sandbox)


def on_a_rolled_back_node(sandbox, block, new):
    """Does to the only node what a block of "After a rollback", or of a linked section, would do.

    A block that sends a request reads ``orders``, the database that matters most to the reader.
    """
    if re.search(r"\b(?:curl(?:_as|_at)?|couch) ", block):
        send_request(sandbox, "couchdb-0", "/orders")
    elif "--replicas=0" in block:
        sandbox.stop("couchdb-0")
    elif block.startswith("helm upgrade"):
        sandbox.upgrade("couchdb-0", new)
        sandbox.start("couchdb-0")
    else:
        assert block.startswith(TAKE_SNAPSHOTS), f"no stand-in for {block}"


def compact(sandbox, database):
    """Compacts a database with one shard on the only real node, and waits for its new file."""
    node = sandbox.nodes["couchdb-0"]
    assert isinstance(node, RealNode)
    (file,) = node.data.glob(f"shards/*/{database}.*.couch")
    inode = file.stat().st_ino
    ask(sandbox, "couchdb-0", f"/{database}/_compact", "POST", {})
    wait_until(lambda: not ask(sandbox, "couchdb-0", f"/{database}")["compact_running"])
    wait_until(lambda: file.exists() and file.stat().st_ino != inode)


@pytest.mark.in_ci
@pytest.mark.runs(PAGE, STOP_PODS, TAKE_SNAPSHOTS, GO_FORWARD)
def test_the_steps_after_a_rollback_keep_a_compacted_database(make_sandbox, releases):
    """All documents are from before the upgrade. On real nodes, ``control`` shows that one read
    would have lost them. Simulated nodes do not compact, so there the test only runs the steps."""
    old, new = releases
    is_real, count = isinstance(old, Path), 20
    sandbox = form_cluster(on_release(make_sandbox, 1, old))
    for database in ("orders", "control"):
        put(sandbox, "couchdb-0", f"/{database}?q=1")
        for number in range(count):
            put(sandbox, "couchdb-0", f"/{database}/d{number}", {})
    roll(sandbox, new)
    if is_real:
        compact(sandbox, "orders")
        compact(sandbox, "control")
    sandbox.upgrade("couchdb-0", old)
    assert_refused(run(sandbox, pod="couchdb-0"))
    if is_real:
        time.sleep(15)  # in this time, the nodes of a cluster empty their files by themselves
        assert ask(sandbox, "couchdb-0", "/control")["doc_count"] == 0

    steps, *linked = linked_sections(ROOT / PAGE, "after-a-rollback").values()
    own_blocks = shell_blocks(steps)
    starts = STOP_PODS, TAKE_SNAPSHOTS, GO_FORWARD
    assert own_blocks == [block_of(ROOT / PAGE, start) for start in starts]
    for block in shell_blocks("".join(linked)) + own_blocks:  # at worst, each link comes first
        on_a_rolled_back_node(sandbox, block, new)

    run(sandbox).expect(0)
    run(sandbox, "check", "--wait").expect(0)
    for number in range(count):
        assert send_request(sandbox, "couchdb-0", f"/orders/d{number}").ok
    assert not is_real or ask(sandbox, "couchdb-0", "/control")["doc_count"] == 0
