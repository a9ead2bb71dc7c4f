"""Starting pods on real nodes, in cases that depend on what the simulator does not model.

These are views, damaged files, and the speed of CouchDB's replication with many databases.
"""

import time
from functools import partial

import pytest

from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.documents import ANN_ONLY, of_copies, paths_by_pod
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.orders import FIRST, NEW, POD
from tests.support.setups.refills import (
    VIEWED,
    clone_databases,
    count_maps,
    create_viewed,
    find_behind,
    miss_documents,
    using_views,
    writing_to,
)
from tests.support.setups.starts import (
    all_behind,
    is_open,
    lacking,
    new_nodes,
    start_like_the_chart,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_killed_refill_hides_and_loses_nothing_that_clients_write(real_sandbox):
    sandbox = form_cluster(real_sandbox(3, ini={"chttpd_auth": {"iterations": "10"}}))
    clone_databases(sandbox, 60, ranges=1, documents=30)
    create_viewed(sandbox, 2000)
    sandbox.replace(POD, data=False)
    with using_views(sandbox, sandbox.pods[:2], writes=True) as clients:
        killed = start(sandbox, pod=POD)
        wait_until(
            lambda: f"maintenance mode of {POD}" in killed.read("err") or killed.poll() is not None
        )
        began_at = time.monotonic()
        killed.kill()
        assert run(sandbox, "check").reason == "node_closed"
        ended = run(sandbox, pod=POD)
    ended.expect(0)
    assert clients.wrong_after(began_at) == []
    for database in VIEWED:
        own = [path for pod, path in paths_by_pod(sandbox, database) if pod == POD]
        rows = [
            row
            for path in own
            for row in ask(sandbox, POD, f"{path}/_local_docs?include_docs=true")["rows"]
        ]
        assert [row["doc"]["at"] for row in rows if row["id"] == "_local/cursor"] == [
            clients.cursors[database]
        ]


def test_the_pods_of_our_chart_never_serve_a_new_or_lost_volume(real_sandbox):
    sandbox = new_nodes(partial(real_sandbox, running=False), 3)
    runs = [start(sandbox, pod=pod) for pod in sandbox.pods]
    # Like Budibase's image, which creates `_users` as soon as `/_up` succeeds.
    wait_until(lambda: any(is_open(sandbox, pod) for pod in sandbox.pods), 600)
    for pod in filter(partial(is_open, sandbox), sandbox.pods):
        assert send_request(sandbox, pod, "/_users", "PUT").status_code == 412
    for pod, running in zip(sandbox.pods, runs, strict=True):
        running.wait().expect(0)
        sandbox.end_initialization(pod)
    create_viewed(sandbox, 300)
    users = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_users")
    with using_views(sandbox, sandbox.pods[:2], writes=False) as clients:
        start_like_the_chart(sandbox, POD, empty=True)
        running = start(sandbox, pod=POD)
        wait_until(lambda: is_open(sandbox, POD), 600)
        assert send_request(sandbox, POD, "/_users", "PUT").status_code == 412
        running.wait().expect(0)
        sandbox.restart(POD)
        assert not is_open(sandbox, POD)
        run(sandbox, pod=POD).expect(0)
        assert is_open(sandbox, POD)
    assert clients.reads > 0
    assert clients.wrong == []
    assert ask(sandbox, POD, "/_node/_local/_dbs/_users?conflicts=true") == users


def test_a_damaged_file_on_a_peer_is_refilled(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    put(sandbox, "couchdb-0", "/orders?q=1")
    sandbox.stop(POD)
    documents = [{"text": "x" * 300}] * 1000
    for _ in range(4):
        ask(sandbox, "couchdb-0", "/orders/_bulk_docs", "POST", {"docs": documents})
    peer = sandbox.nodes["couchdb-1"]
    assert isinstance(peer, RealNode)
    sandbox.stop("couchdb-1")
    (file,) = peer.data.glob("shards/*/orders.*.couch")
    content = file.read_bytes()
    quarter = len(content) // 4
    file.write_bytes(content[:quarter] + bytes(2 * quarter) + content[3 * quarter :])
    sandbox.start("couchdb-1")
    sandbox.replace(POD)

    started = run(sandbox, pod=POD).expect(0)
    assert f"couchdb-1 (file {file.relative_to(peer.data)}" in str(started.json["warnings"])
    assert str(peer.data) not in str(started.json["warnings"])
    checked = run(sandbox, "check")
    assert checked.reason == "copies_unreadable"
    assert "before you treat a file as damaged" in checked.last_line

    file.rename(peer.data.parent / file.name)
    sandbox.replace("couchdb-1")
    assert [run(sandbox, word).code for word in ("run", "check")] == [0, 0]
    counts = [ask(sandbox, pod, path)["doc_count"] for pod, path in paths_by_pod(sandbox, "orders")]
    assert counts == [4000] * 3


def test_a_new_node_gets_the_shard_maps_of_many_databases(real_sandbox):
    sandbox = form_cluster(real_sandbox(3, ini={"chttpd_auth": {"iterations": "10"}}))
    names = clone_databases(sandbox, 2000, ranges=1, documents=1)
    sandbox.scale(4)
    ended = run(sandbox, pod=NEW)
    assert count_maps(sandbox, NEW) == count_maps(sandbox, "couchdb-0"), ended.last_line
    assert ended.code == 0
    assert send_request(sandbox, NEW, f"/{names[-1]}/d0").ok


def test_a_restarted_node_with_many_databases_opens_after_the_passes(real_sandbox):
    """One push at a time makes a pass slow enough for an early opening to show."""
    ini = {"chttpd_auth": {"iterations": "10"}, "mem3": {"sync_concurrency": "1"}}
    sandbox = form_cluster(real_sandbox(3, ini=ini))
    names = clone_databases(sandbox, 400, ranges=2, documents=8)
    changes = f"/{names[-2]}/_changes"
    position = ask(sandbox, POD, changes)["last_seq"]
    sandbox.stop(POD)
    counts = miss_documents(sandbox, names[-10:-4:2], backlog=6000)
    revoked = names[-40:-10:10]
    for name in revoked:
        put(sandbox, FIRST, f"/{name}/_security", ANN_ONLY)
    with writing_to(sandbox, names[1::2]):
        start_like_the_chart(sandbox, POD)
        running = start(sandbox, "--timeout=30m", pod=POD)
        mode = "/_node/_local/_config/couchdb/maintenance_mode"
        wait_until(lambda: ask(sandbox, POD, mode) != "true" or running.poll() is not None, 900)
        assert find_behind(sandbox, POD, counts) == []
        wait_until(lambda: is_open(sandbox, POD) or running.poll() is not None, 900)
        for name in revoked:
            assert of_copies(sandbox, name, "_security") == [ANN_ONLY] * 6
        running.wait().expect(0, "that CouchDB has synchronized by itself")
    sandbox.stop(FIRST)
    assert ask(sandbox, POD, f"{changes}?since={position}")["results"] == [], "the feed rewinds"


@pytest.mark.parametrize("copies", [pytest.param(3, marks=pytest.mark.in_ci), 2])
def test_closed_nodes_that_each_lack_a_write_all_open(real_sandbox, copies):
    sandbox = form_cluster(real_sandbox(3, ini={"chttpd_auth": {"iterations": "10"}}))
    written = all_behind(sandbox, copies)
    runs = {pod: start(sandbox, pod=pod) for pod in sandbox.pods}
    for pod, running in runs.items():
        running.wait().expect(0)
        assert is_open(sandbox, pod)
        assert lacking(sandbox, written, pod) == []
    assert any("to nolb" in running.read("err") for running in runs.values())
