"""A range forgets its purges before it moves, so that no purge is ever applied twice.

What could go wrong: a copy repeats a purge and loses a document that was created again, a new copy
misses a purge, a move says that the purges are forgotten when they are not, or it never ends.
``scale/test_real_histories.py`` has such cases on real nodes.
"""

import json
from functools import partial
from itertools import count

import pytest
from msgspec import convert

from couchdiscover.cluster.copy_states import checkpoint_name
from couchdiscover.couch.records import MOVES_KEY
from couchdiscover.couch.shards import FileInfo
from couchdiscover_sandbox.http import Request, Response
from tests.support.checks.guard import run_and_kill
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod, write
from tests.support.setups.move_trouble import ERROR, act_once, answer_with
from tests.support.setups.nodes import ask, intercept, put
from tests.support.setups.situations import configure

pytestmark = pytest.mark.in_ci


FIRST, SECOND, NEW = (f"couchdb-{ordinal}" for ordinal in range(3))
LIMIT = 10


def purge(sandbox, name):
    revision = ask(sandbox, FIRST, f"/orders/{name}")["_rev"]
    ask(sandbox, FIRST, "/orders/_purge", "POST", {name: [revision]})


def before_a_third_copy(make, purges=1):
    """Returns three nodes, two of which store ``orders``. Its first documents were purged."""
    sandbox = form_cluster(make(2))
    put(sandbox, FIRST, "/orders?q=1&n=2")
    put(sandbox, FIRST, "/orders/_purged_infos_limit", LIMIT)
    write(sandbox, "orders", range(30))
    for number in range(purges):
        purge(sandbox, f"d{number}")
    sandbox.network.skip(60)
    sandbox.scale(3)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "3")
    return sandbox


def files_of(sandbox):
    """Returns each pod's file of ``orders``, whether or not the shard map lists it."""
    shards = ((pod, sandbox.node(pod).volume.shards) for pod in sandbox.pods)
    return {pod: files[path] for pod, files in shards for path in files if "/orders." in path}


def replicate(sandbox):
    ask(sandbox, FIRST, "/orders/_sync_shards", "POST")
    sandbox.network.skip(60)


def lists_new_copy(request):
    maps = json.loads(request.body)["docs"] if request.path.endswith("/_dbs/_bulk_docs") else ()
    return any(each["_id"] == "orders" and NEW in str(each.get(MOVES_KEY)) for each in maps)


def real_purges(sandbox):
    files = files_of(sandbox).values()
    return {purge.doc_id for file in files for purge in file.purges if purge.revisions}


def assert_all_copies_have(sandbox, documents):
    replicate(sandbox)
    counts = [ask(sandbox, *copy)["doc_count"] for copy in paths_by_pod(sandbox, "orders")]
    assert counts == [documents] * 3
    run(sandbox, "check", "--all-copies").expect(0)


def with_different_memories(make, forgetful):
    """d0 was purged and created again, and one of the two copies has forgotten that purge."""
    sandbox = before_a_third_copy(make, purges=LIMIT + 2)
    write(sandbox, "orders", [0])
    replicate(sandbox)
    files_of(sandbox)[forgetful].compact()
    return sandbox


def is_copying_values(pod, request):
    return pod == NEW and "orders" in request.path and "_security" in request.path


@pytest.mark.parametrize("forgetful", [FIRST, SECOND])
def test_no_copy_ever_loses_a_document_that_was_created_again(make_sandbox, forgetful):
    sandbox = with_different_memories(make_sandbox, forgetful)

    def audit(_pod, _request):
        assert all("d0" in files_of(sandbox)[pod].live for pod in (FIRST, SECOND))

    plan = run(sandbox, "rebalance", "--dry-run")
    assert "compacted first, and then replicated by CouchDB: orders." in plan.out + plan.err
    intercept(sandbox, audit)
    assert "Compacting the copies of shards/" in run(sandbox, "rebalance").expect(0).err
    assert not real_purges(sandbox)
    assert_all_copies_have(sandbox, 19)


@pytest.mark.slow
def test_a_kill_at_any_write_loses_no_document(make_sandbox):
    for at in count(1):
        sandbox = with_different_memories(make_sandbox, SECOND)
        guard = run_and_kill(sandbox, at, "rebalance")
        replicate(sandbox)
        assert all("d0" in files_of(sandbox)[pod].live for pod in (FIRST, SECOND))
        run(sandbox, "rebalance").expect(0)
        assert guard.harmful == []
        assert_all_copies_have(sandbox, 19)
        if guard.ended:
            break


def test_a_range_without_purges_is_not_compacted(make_sandbox):
    requests = run(before_a_third_copy(make_sandbox, purges=0), "rebalance").expect(0).requests
    assert not [each for each in requests if each.path.endswith(("/_compact", "/_purge"))]


def test_a_copy_gets_the_purges_that_it_has_missed_before_they_are_forgotten(make_sandbox):
    sandbox = before_a_third_copy(make_sandbox)
    sandbox.pause_replication(SECOND)
    sandbox.stop(SECOND)
    purge(sandbox, "d5")
    sandbox.start(SECOND)
    assert "d5" in files_of(sandbox)[SECOND].live
    sandbox.network.later(5, lambda: sandbox.resume_replication(SECOND))
    run(sandbox, "rebalance").expect(0)
    assert_all_copies_have(sandbox, 28)


@pytest.mark.parametrize("ending", ["-couchdiscover0a1b2c3d00012345678", f"-{'a' * 32}"])
def test_an_old_hold_or_the_checkpoint_of_a_lost_volume_keeps_no_purge(make_sandbox, ending):
    sandbox = before_a_third_copy(make_sandbox)
    for file in files_of(sandbox).values():
        body = {"purge_seq": 0, "target": sandbox.node(FIRST).name}
        file.put_local(f"purge-mem3-{file.uuid}{ending}", body)
    run(sandbox, "rebalance").expect(0)
    assert not real_purges(sandbox)


def test_an_index_that_holds_the_purges_back_is_named(make_sandbox):
    sandbox = before_a_third_copy(make_sandbox)
    put(sandbox, FIRST, "/orders/_design/lazy", {"views": {"v": {"map": ""}}, "autoupdate": False})
    checkpoint = {"ddoc_id": "_design/lazy", "type": "mrview", "purge_seq": 0}
    files_of(sandbox)[SECOND].put_local("purge-mrview-a", checkpoint)
    ended = run(sandbox, "rebalance", "--timeout=30s").expect(4, "_design/lazy")
    assert "Query these indexes once" in ended.json["message"]
    assert NEW not in files_of(sandbox)
    files_of(sandbox)[SECOND].put_local("purge-mrview-a", checkpoint | {"purge_seq": 10**6})
    run(sandbox, "rebalance").expect(0)


def test_a_compaction_that_fails_silently_ends_the_move(make_sandbox):
    sandbox = before_a_third_copy(make_sandbox)
    answer_with(sandbox, Response(202, {"ok": True}), lambda r: r.path.endswith("/_compact"))
    run(sandbox, "rebalance").expect(3, "Enlarge the volume")
    assert NEW not in files_of(sandbox)


def test_purges_that_survive_the_compaction_are_noticed(make_sandbox):
    sandbox = before_a_third_copy(make_sandbox)
    files_of(sandbox)[SECOND].put_local("purge-of-a-plugin", {"purge_seq": 0})
    assert "still remembers old purges" in run(sandbox, "rebalance").expect(3).err
    assert NEW not in files_of(sandbox)


def test_a_purge_among_the_blank_ones_makes_the_range_forget_again(make_sandbox):
    sandbox = before_a_third_copy(make_sandbox)
    act_once(sandbox, lambda r: r.path == "/orders/_purge", lambda: purge(sandbox, "d5"))
    assert run(sandbox, "rebalance").expect(0).err.count("Compacting the copies") == 2
    assert not real_purges(sandbox)


@pytest.mark.slow
@pytest.mark.parametrize("has_missed_a_purge", [False, True])
def test_the_next_run_reuses_a_file_unless_it_has_missed_a_purge(make_sandbox, has_missed_a_purge):
    """The first run leaves a filled, unmapped file with its fill marker."""
    sandbox = before_a_third_copy(make_sandbox)
    intercept(sandbox, lambda pod, request: ERROR if is_copying_values(pod, request) else None)
    run(sandbox, "rebalance", "--timeout=30s").expect(4)
    sandbox.intercept = None
    unfinished = files_of(sandbox)[NEW].uuid
    if has_missed_a_purge:
        purge(sandbox, "d10")
    assert ("Compacting" in run(sandbox, "rebalance").expect(0).err) is has_missed_a_purge
    assert (files_of(sandbox)[NEW].uuid != unfinished) is has_missed_a_purge
    assert_all_copies_have(sandbox, 28 if has_missed_a_purge else 29)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "burst", "keep_coming"), [(0, 1, False), (1, 1, False), (1, LIMIT, True)]
)
def test_a_purge_makes_a_fill_begin_again(make_sandbox, before, burst, keep_coming):
    sandbox, bursts = before_a_third_copy(make_sandbox, before), list[str]()

    def purge_many(pod, request):
        if is_copying_values(pod, request) and (keep_coming or not bursts):
            bursts.append(files_of(sandbox)[NEW].uuid)
            for number in range(burst):
                purge(sandbox, f"d{10 + number}")
            write(sandbox, "orders", range(10, 10 + burst))

    intercept(sandbox, purge_many)
    ended = run(sandbox, "rebalance")
    sandbox.intercept = None
    if keep_coming:
        ended.expect(3, "Pause the purges")
        ended = run(sandbox, "rebalance")
    ended.expect(0)
    assert files_of(sandbox)[NEW].uuid not in bursts
    assert_all_copies_have(sandbox, 30 - before)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("real", "blank", "listing", "begins_again"),
    [
        (0, 1, None, False),
        (1, 1, None, True),
        (1, LIMIT, None, True),  # the compaction then forgets the real purge
        pytest.param(1, 0, Response(200, {"purged_infos": []}), True, id="no copy has responded"),
    ],
)
def test_only_a_purge_that_is_known_to_be_blank_lets_a_fill_go_on(
    make_sandbox, real, blank, listing, begins_again
):
    """CouchDB 3.5.2 can drop a blank purge in a compaction, and then gets it from the new copy."""
    sandbox, first_file = before_a_third_copy(make_sandbox), list[str]()

    def purge_and_compact(pod, request):
        if is_copying_values(pod, request) and not first_file:
            first_file.append(files_of(sandbox)[NEW].uuid)
            for number in range(real):
                purge(sandbox, f"d{10 + number}")
            for file in (files_of(sandbox)[FIRST], files_of(sandbox)[SECOND]):
                for number in range(blank):
                    file.purge(f"_design/couchdiscover-blank-{number}", [], f"{number:032}")
                del file.purges[:-LIMIT]
        return listing if request.path.endswith("/_purged_infos") else None

    intercept(sandbox, purge_and_compact)
    ended = run(sandbox, "rebalance").expect(0)
    assert (files_of(sandbox)[NEW].uuid not in first_file) is begins_again
    assert "Documents were purged" in ended.err or not real
    assert_all_copies_have(sandbox, 29 - real)


def test_a_document_that_a_purge_has_overtaken_in_the_fill_reaches_the_new_copy(make_sandbox):
    """The new copy gets the document that was created again first, and its purge afterwards."""
    sandbox = before_a_third_copy(make_sandbox)

    def overtake():
        purge(sandbox, "d5")
        write(sandbox, "orders", [5])
        files, path = files_of(sandbox), paths_by_pod(sandbox, "orders")[0][1]
        late = files[FIRST].purges[-1]
        files[NEW].purge(late.doc_id, late.revisions, late.uuid)
        for pod in (FIRST, SECOND):  # all checkpoints are past the document
            infos = (convert(ask(sandbox, each, path), FileInfo) for each in (pod, NEW))
            name = checkpoint_name(*infos).removeprefix("_local/")
            for file in (files[pod], files[NEW]):
                file.put_local(name, {"seq": files[pod].update_seq, "history": {}})

    act_once(sandbox, lists_new_copy, overtake)
    assert "Documents were purged" in run(sandbox, "rebalance").expect(0).err
    assert "d5" in files_of(sandbox)[NEW].live


@pytest.mark.slow
def test_an_old_file_sends_no_purge_to_a_later_copy(make_sandbox):
    """A slow request writes to the file of a dropped copy, when the range has moved on.

    Only releases before 3.5.4 replicate from such a file.
    """
    sandbox = before_a_third_copy(partial(make_sandbox, version="3.5.2"), purges=0)
    run(sandbox, "rebalance").expect(0)
    purge(sandbox, "d0")
    write(sandbox, "orders", [0])
    replicate(sandbox)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    run(sandbox, "drain", f"--pod={NEW}").expect(0)
    sandbox.scale(4)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "2")
    run(sandbox, "drain", f"--pod={SECOND}").expect(0)
    put(sandbox, NEW, f"{paths_by_pod(sandbox, 'orders')[0][1]}/late", {})
    sandbox.network.skip(60)
    for pod, _ in paths_by_pod(sandbox, "orders"):
        assert {"d0", "late"} <= files_of(sandbox)[pod].live


@pytest.mark.parametrize("before", [0, 1])
def test_an_older_revision_of_a_purged_document_does_not_return(make_sandbox, before):
    """The purge names a revision that the new copy has never had, so it removes nothing there."""
    sandbox, done = before_a_third_copy(make_sandbox, before), list[Request]()

    def create_again(pod, request):
        if not done and is_copying_values(pod, request):
            done.append(request)
            put(sandbox, FIRST, "/orders/d5", ask(sandbox, FIRST, "/orders/d5"))
            purge(sandbox, "d5")
            put(sandbox, FIRST, "/orders/d5", {"again": True})

    intercept(sandbox, create_again)
    run(sandbox, "rebalance").expect(0)
    replicate(sandbox)
    for file in files_of(sandbox).values():
        assert [leaf.body for leaf in file.docs["d5"].leaves] == [{"again": True}]


@pytest.mark.slow
def test_a_fill_that_keeps_failing_times_out(make_sandbox):
    """Each attempt leaves its placeholder in the shard map, and the next round removes that."""
    sandbox, attempts = before_a_third_copy(make_sandbox), list[Request]()
    is_failing = False

    def fail_until_the_next_plan(_pod, request):
        nonlocal is_failing
        if request.path == "/orders/_sync_shards":
            attempts.append(request)
            assert len(attempts) < 100, "the move does not time out"
            is_failing = True
        is_failing &= request.path != "/_membership"
        return ERROR if is_failing and request.is_write else None

    intercept(sandbox, fail_until_the_next_plan)
    assert "Finished the moves" in run(sandbox, "rebalance", "--timeout=30s").expect(4).err


def test_a_compaction_that_keeps_all_purges_does_not_use_up_an_attempt(make_sandbox):
    """CouchDB 3.5.2 keeps them if a replication has just overwritten one of our checkpoints."""
    sandbox, compacted = before_a_third_copy(make_sandbox), set[str]()

    def keep_purges_once(pod, request, proceed):
        if not request.path.endswith("/_compact") or pod in compacted:
            return proceed()
        compacted.add(pod)
        purges = [*files_of(sandbox)[pod].purges]
        answer = proceed()
        files_of(sandbox)[pod].purges = purges
        return answer

    sandbox.intercept = keep_purges_once
    assert run(sandbox, "rebalance").expect(0).err.count("Compacting the copies") == 1
    assert not real_purges(sandbox)
