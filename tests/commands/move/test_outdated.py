"""Whether a document stays deleted if a client updates it often and deletes it during a move.

Lock and heartbeat documents are used like this. The mapped copies then forget the revision with
which the new copy was filled, and CouchDB would bring it back as a conflict. Each test lets the
client act at another moment at which the new copy is not in the shard map yet.
"""

import json
import math

import pytest

from couchdiscover.commands.move.apply.fills import TINY_FILES_PER_BATCH
from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from couchdiscover.couch.records import MOVES_KEY
from couchdiscover_sandbox.http import Request, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod, write
from tests.support.setups.move_trouble import ERROR
from tests.support.setups.nodes import ask, intercept, put
from tests.support.setups.situations import configure

OLD, NEW = "couchdb-0", "couchdb-2"

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]

REVS_LIMIT = 10
"""The default of 1000 behaves in the same way, but needs a hundred times as many updates."""

SETTLED_SECONDS = 15
"""How long after the fill of its copy the client begins. About 5 s after a write, the new copy
replicates to the old ones, and a document can then come back as with any replication."""

OUTAGE_SECONDS = 30


class Locks:
    """Two nodes with a small and a large database, and an empty third node that needs copies."""

    def __init__(self, make, *, is_tiny=True):
        self.sandbox = sandbox = form_cluster(make(2))
        configure(sandbox, sandbox.pods, "cluster/n", "2")
        for name in ("locks", "large"):
            put(sandbox, OLD, f"/{name}?q=1")
        put(sandbox, OLD, "/locks/_revs_limit", REVS_LIMIT)
        put(sandbox, OLD, "/locks/busy", {})
        if not is_tiny:  # a file with purges is filled by internal replication
            purged = ask(sandbox, OLD, "/locks/purged", "PUT", {})["rev"]
            ask(sandbox, OLD, "/locks/_purge", "POST", {"purged": [purged]})
        write(sandbox, "large", range(TINY_FILE_DOCUMENTS + 10))
        sandbox.scale(3)
        configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "3")
        sandbox.network.replication.fill_rate = 1.0
        self.file = paths_by_pod(sandbox, "locks")[0][1]
        self.deleted_at = math.inf
        self._filled_at = math.inf

    def is_filled(self):
        return "_rev" in self.sandbox.ask(NEW, "GET", f"{self.file}/busy")

    def is_settled(self):
        """Whether the copy was filled a while ago, and the client has not acted yet."""
        now = self.sandbox.network.now()
        if self._filled_at == math.inf and self.is_filled():
            self._filled_at = now
        return self._filled_at + SETTLED_SECONDS <= now and self.deleted_at == math.inf

    def update_often_and_delete(self):
        send = self.sandbox.ask
        assert NEW not in str(send(OLD, "GET", "/locks/_shards")), "the client is too late"
        revision = send(OLD, "GET", "/locks/busy")["_rev"]
        for _ in range(REVS_LIMIT + 2):
            revision = send(OLD, "PUT", "/locks/busy", {"_rev": revision})["rev"]
        assert send(OLD, "DELETE", f"/locks/busy?rev={revision}")["ok"]
        self.deleted_at = self.sandbox.network.now()

    def rebalance(self, is_moment, outage=0):
        """Moves the copies. The client acts at the first suitable request, and the new node is then
        unreachable for ``outage`` seconds."""

        def act(pod, request):
            if self.is_settled() and is_moment(pod, request):
                self.update_often_and_delete()
            is_out = 0 <= self.sandbox.network.now() - self.deleted_at < outage
            return Wire(reset=True) if pod == NEW and is_out else None

        intercept(self.sandbox, act)
        run(self.sandbox, "rebalance").expect(0)

    def assert_stays_deleted(self):
        sandbox = self.sandbox
        sandbox.network.skip(60)
        found = [sandbox.ask(pod, "GET", "/locks/busy?r=3") for pod in sandbox.pods]
        assert [answer.get("reason") for answer in found] == ["deleted"] * 3, found
        assert NEW in dict(paths_by_pod(sandbox, "locks"))


@pytest.mark.parametrize("outage", [0, OUTAGE_SECONDS])
@pytest.mark.parametrize("is_tiny", [True, False])
def test_a_document_stays_deleted_while_its_copy_waits_for_another(make_sandbox, is_tiny, outage):
    """After an outage, the fill is repeated. The tiny copy has no fill marker yet, so only this run
    knows where it has come from."""
    locks = Locks(make_sandbox, is_tiny=is_tiny)
    locks.rebalance(lambda *_: True, outage)
    locks.assert_stays_deleted()


@pytest.mark.parametrize("outage", [0, OUTAGE_SECONDS])
def test_a_document_stays_deleted_just_before_its_copy_enters_the_shard_map(make_sandbox, outage):
    """The copy has been topped up, and is now getting its settings, which deletes its marker."""
    locks = Locks(make_sandbox, is_tiny=False)

    def sets_the_limit(pod, request):
        is_limit = "locks" in request.path and request.path.endswith("/_revs_limit")
        return pod == NEW and is_limit and request.body == b"%d" % REVS_LIMIT

    locks.rebalance(sets_the_limit, outage)
    locks.assert_stays_deleted()


def test_a_document_stays_deleted_if_a_stuck_push_is_started_again(make_sandbox):
    """The first push is lost after it has copied the document, but not the rest."""
    locks = Locks(make_sandbox, is_tiny=False)
    sandbox, replication = locks.sandbox, locks.sandbox.network.replication
    write(sandbox, "locks", range(5))
    replication.hold(sandbox.nodes[NEW].name, documents=2)

    def lose_the_push(_pod, _request):
        replication._paused.clear()
        replication._queued.clear()
        replication.release(sandbox.nodes[NEW].name)
        return True

    locks.rebalance(lose_the_push)
    locks.assert_stays_deleted()


def test_a_repeated_fill_checks_a_tiny_file_that_waits_behind_others(make_sandbox):
    """The client acts while the first batch of tiny files is being copied for the second time."""
    locks = Locks(make_sandbox)
    sandbox, failed = locks.sandbox, list[Request]()
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    put(sandbox, OLD, f"/earlier?q={TINY_FILES_PER_BATCH + 2}")
    configure(sandbox, sandbox.pods, "cluster/n", "3")
    write(sandbox, "earlier", range(400))

    def fail_and_then_act(_pod, request):
        if not locks.is_settled():
            return None
        if not failed and "/_dbs/" in request.path:
            failed.append(request)
            return ERROR
        if failed and "earlier" in request.path and request.path.endswith("/_bulk_docs"):
            locks.update_often_and_delete()
        return None

    intercept(sandbox, fail_and_then_act)
    run(sandbox, "rebalance").expect(0)
    locks.assert_stays_deleted()


@pytest.mark.parametrize(("is_purged", "code"), [(True, 0), (False, 6)])
def test_after_a_failed_map_edit_only_an_outdated_revision_blocks_the_move(
    make_sandbox, is_purged, code
):
    """Clients could have written to the new copy, so the run must no longer purge it."""
    locks = Locks(make_sandbox, is_tiny=False)
    sandbox, failed = locks.sandbox, list[Request]()

    def fail_the_edit(_pod, request):
        if failed or not request.path.endswith("/_dbs/_bulk_docs"):
            return None
        shard_maps = json.loads(request.body)["docs"]
        moves = {shard_map["_id"]: shard_map.get(MOVES_KEY) for shard_map in shard_maps}
        if NEW not in str(moves.get("locks")):
            return None
        failed.append(request)
        if is_purged:
            revision = sandbox.ask(OLD, "GET", "/locks/busy")["_rev"]
            sandbox.ask(OLD, "POST", "/locks/_purge", {"busy": [revision]})
        else:
            locks.update_often_and_delete()
        return ERROR

    intercept(sandbox, fail_the_edit)
    run(sandbox, "rebalance").expect(code)
    sandbox.network.skip(60)
    assert failed
    assert all("_rev" not in sandbox.ask(pod, "GET", "/locks/busy?r=3") for pod in sandbox.pods)


def test_a_long_check_counts_as_progress_and_ends_although_clients_write(make_sandbox, monkeypatch):
    """Small, slow pages stand for a source with very many recent changes."""
    monkeypatch.setattr("couchdiscover.commands.move.apply.outdated.REVISIONS_PAGE", 2)
    locks = Locks(make_sandbox, is_tiny=False)
    sandbox, pages = locks.sandbox, list[Request]()

    def write_much(_pod, request):
        if locks.is_settled():
            locks.update_often_and_delete()
            write(sandbox, "locks", range(120))
        if "locks" in request.path and request.query.get("limit") == "2":
            pages.append(request)
            assert len(pages) < 1000, "the check does not end"
            sandbox.network.skip(3)
            for _ in range(2):
                sandbox.ask(OLD, "POST", "/locks", {})

    intercept(sandbox, write_much)
    run(sandbox, "rebalance", "--timeout=150s").expect(0)
    assert len(pages) >= 60
    locks.assert_stays_deleted()


def test_a_source_may_change_before_its_target_has_a_file(make_sandbox):
    locks = Locks(make_sandbox, is_tiny=False)

    def write_before_the_push(_pod, request):
        if request.path == "/locks/_purged_infos_limit" and not locks.is_filled():
            locks.sandbox.ask(OLD, "POST", "/locks", {})

    intercept(locks.sandbox, write_before_the_push)
    assert "Failed" not in run(locks.sandbox, "rebalance").expect(0).err


def test_a_replaced_source_does_not_purge_what_only_the_target_has(make_sandbox):
    """The source's file has another UUID, and lacks the document that the target got from it."""
    locks = Locks(make_sandbox)
    sandbox = locks.sandbox

    def replace_the_sources(_pod, _request):
        if locks.is_settled():
            locks.deleted_at = sandbox.network.now()
            for source in ("couchdb-0", "couchdb-1"):
                sandbox.ask(source, "DELETE", locks.file)
                sandbox.ask(source, "PUT", locks.file)
                other = {"_id": "busy", "_rev": f"9-{'a' * 32}"}
                body = {"docs": [other], "new_edits": False}
                sandbox.ask(source, "POST", f"{locks.file}/_bulk_docs", body)

    intercept(sandbox, replace_the_sources)
    ended = run(sandbox, "rebalance")
    assert "was replaced during its move" in ended.err
    assert not [request for request in ended.requests if request.path.endswith("/_purge")]
    assert locks.is_filled()
