"""``check`` reports the state of a cluster without changing it.

It must fail if a node has not joined, is down, or has an incomplete or unreadable copy, but it must
not raise a false alarm because a client writes during the check.
"""

import pytest

from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.nodes import (
    ask,
    create_database_on,
    create_documents,
    put,
)


def test_a_complete_cluster_passes_without_a_write(simulated_sandbox):
    sandbox = form_cluster(simulated_sandbox(3))
    for words in ((), ("--wait",)):
        ended = run(sandbox, "check", *words).expect(0, result="done", problems={}, written=set())
        assert ended.connections == [3, 3, 3]


def test_nodes_that_have_not_joined_fail_the_check(make_sandbox):
    ended = run(make_sandbox(3), "check").expect(3, result="incomplete", written=set())
    assert "couchdb-1 and couchdb-2 have not joined the cluster." in ended.last_line


def test_a_node_that_is_down(sandbox):
    """``check`` fails while a node cannot be read. ``check --wait`` ends when the node is back."""
    sandbox.stop("couchdb-1")
    for words, code in ((), 3), (("--wait", "--timeout", "2s"), 4):
        ended = run(sandbox, "check", *words).expect(code, written=set())
        assert ended.connections == [2, None, 2]
        assert "couchdb-1" in ended.json["message"]
    call_after_requests(
        sandbox, "/statefulsets/couchdb", lambda: sandbox.start("couchdb-1"), times=2
    )
    assert run(sandbox, "check", "--wait").code == 0


def test_documents_that_are_written_during_the_check(sandbox):
    """A client writes between the reads of two copies. The copy that was read first must not count
    as an older, restored one."""
    create_documents(sandbox, "couchdb-0", "orders")

    def write():
        for number in range(9):
            put(sandbox, "couchdb-0", f"/orders/new-{number}", {})
        ask(sandbox, "couchdb-0", "/orders/_sync_shards", "POST")
        sandbox.network.skip(10)

    call_after_requests(sandbox, "orders", write, times=2)
    assert run(sandbox, "check").problems == {}


def test_a_copy_that_lacks_an_edit_is_incomplete(sandbox):
    """The copy has as many documents as the other copies."""
    put(sandbox, "couchdb-0", "/orders?q=1")
    put(sandbox, "couchdb-0", "/orders/a", {})
    sandbox.network.skip(60)
    assert run(sandbox, "check").code == 0
    sandbox.pause_replication("couchdb-1")
    sandbox.stop("couchdb-1")
    put(sandbox, "couchdb-0", "/orders/a", {"_rev": ask(sandbox, "couchdb-0", "/orders/a")["_rev"]})
    sandbox.start("couchdb-1")
    sandbox.network.skip(60)
    assert run(sandbox, "check").code == 3


def without_a_range(sandbox):
    """Removes a range from the shard map. CouchDB accepts such a map."""
    document = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/orders")
    gone = max(document["by_range"])
    document["by_range"].pop(gone)
    by_node = {
        name: [range_ for range_ in ranges if range_ != gone]
        for name, ranges in document["by_node"].items()
    }
    put(sandbox, "couchdb-0", "/_node/_local/_dbs/orders", {**document, "by_node": by_node})


def without_the_only_copy(sandbox):
    name = create_database_on(sandbox, {sandbox.nodes["couchdb-1"].name})
    shards = sandbox.node("couchdb-1").volume.shards
    del shards[next(path for path in shards if f"/{name}." in path)]


@pytest.mark.parametrize(
    ("damage", "reason"),
    [(without_a_range, "files_unmapped"), (without_the_only_copy, "shards_lost")],
)
def test_data_that_cannot_be_read_fails_the_check(sandbox, damage, reason):
    create_documents(sandbox, "couchdb-0", "orders")
    damage(sandbox)
    sandbox.network.skip(60)
    run(sandbox, "check").expect(3, reason=reason)
