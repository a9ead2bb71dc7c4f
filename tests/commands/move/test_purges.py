"""What a move does in a range that has had purges.

The simulator never compacts, so these tests plant the damage that a repeated purge does on real
nodes (``scale/test_real_histories.py``).
"""

import json

import pytest

from couchdiscover.commands.move.phases import REQUEST_SECONDS
from couchdiscover.couch.answers import MOVES_KEY
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Request, Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod, write
from tests.support.setups.move_trouble import fill_volume
from tests.support.setups.nodes import Make, ask, intercept, put
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.situations import configure
from tests.support.setups.storage import Storage

FIRST, SECOND, NEW = (f"couchdb-{ordinal}" for ordinal in range(3))
ERROR = Response(500, {"error": "error", "reason": "of the test"})


def purge(sandbox: Sandbox, name: str) -> None:
    revision = ask(sandbox, FIRST, f"/orders/{name}")["_rev"]
    ask(sandbox, FIRST, "/orders/_purge", "POST", {name: [revision]})


def before_a_third_copy(make: Make, purges: int = 1) -> Sandbox:
    """Returns three nodes, two of which store ``orders``. Its first documents were purged."""
    sandbox = form_cluster(make(2))
    put(sandbox, FIRST, "/orders?q=1&n=2")
    write(sandbox, "orders", range(10))
    for number in range(purges):
        purge(sandbox, f"d{number}")
    sandbox.network.skip(60)
    sandbox.scale(3)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "3")
    return sandbox


def files_of(sandbox: Sandbox) -> dict[str, File]:
    """Returns each pod's file of ``orders``, whether or not the shard map lists it."""
    shards = ((pod, sandbox.node(pod).volume.shards) for pod in sandbox.pods)
    return {pod: files[path] for pod, files in shards for path in files if "/orders." in path}


def pods_with_holds(sandbox: Sandbox) -> set[str]:
    return {
        pod for pod, file in files_of(sandbox).items() if "-couchdiscover" in str([*file.local])
    }


def replicate(sandbox: Sandbox) -> None:
    ask(sandbox, FIRST, "/orders/_sync_shards", "POST")
    sandbox.network.skip(60)


def lists_new_copy(request: Request) -> bool:
    maps = json.loads(request.body)["docs"] if request.path.endswith("/_dbs/_bulk_docs") else ()
    return any(each["_id"] == "orders" and NEW in str(each.get(MOVES_KEY)) for each in maps)


@pytest.mark.parametrize("is_killed", [False, True], ids=["one run", "killed at the edit"])
@pytest.mark.parametrize("keeper", [FIRST, SECOND, NEW])
def test_a_document_that_only_one_copy_has_kept_returns_to_all(
    make_sandbox: Make, keeper: str, is_killed: bool
) -> None:
    sandbox, held = before_a_third_copy(make_sandbox), list[set[str]]()

    def lose_a_document(_pod: str, request: Request) -> Wire | None:
        if held:
            return Wire(reset=True) if is_killed else None
        if lists_new_copy(request):
            sandbox.network.skip(60)  # all checkpoints are past the document now
            held.append(pods_with_holds(sandbox))
            for pod, file in files_of(sandbox).items():
                if pod != keeper:
                    file._forget("d5")
        return None

    intercept(sandbox, lose_a_document)
    if is_killed:
        run(sandbox, "rebalance", "--timeout=200s").expect(4)
        sandbox.intercept = None
    run(sandbox, "rebalance").expect(0)
    assert held == [{FIRST, SECOND, NEW}]
    assert [len(file.live) for file in files_of(sandbox).values()] == [9, 9, 9]
    assert not pods_with_holds(sandbox)


def test_a_purge_that_the_new_copy_has_repeated_is_no_sign_of_a_restore(make_sandbox: Make) -> None:
    """The old copies then have one purge fewer, and one document more, as after a snapshot."""
    sandbox, is_listed = before_a_third_copy(make_sandbox), list[bool]()

    def die_after_the_edit(_pod: str, request: Request) -> Wire | None:
        if is_listed:
            return Wire(reset=True)
        is_listed.extend([True] * lists_new_copy(request))
        return None

    intercept(sandbox, die_after_the_edit)
    run(sandbox, "rebalance", "--timeout=200s").expect(4)
    sandbox.intercept = None
    replicate(sandbox)
    new = files_of(sandbox)[NEW]
    new._forget("d5")
    new.purges.append(new.purges[-1]._replace(seq=2))
    replicate(sandbox)
    run(sandbox, "rebalance", "--timeout=200s").expect(0)
    assert [len(file.live) for file in files_of(sandbox).values()] == [9, 9, 9]


@pytest.mark.parametrize("command", ["rebalance", "drain --cancel"])
def test_a_purge_that_was_repeated_during_a_fill_is_reported_and_repaired(
    make_sandbox: Make, command: str
) -> None:
    sandbox = before_a_third_copy(make_sandbox)
    intercept(sandbox, lambda _, request: ERROR if lists_new_copy(request) else None)
    run(sandbox, "rebalance", "--timeout=30s").expect(4)
    sandbox.intercept = None
    replicate(sandbox)
    for pod in (SECOND, NEW):
        file = files_of(sandbox)[pod]
        file._forget("d5")
        file.purges.append(file.purges[-1]._replace(seq=2))
    replicate(sandbox)
    run(sandbox, "check").expect(3, "replace no volume", reason="moves_unfinished")
    run(sandbox, "check", "--wait", "--timeout=30s").expect(4, "replace no volume")
    Storage(sandbox)
    run(sandbox, "volume", "replace", FIRST, "--yes").expect(6, "repeat purges")

    run(sandbox, *command.split()).expect(0)
    assert {ask(sandbox, *copy)["doc_count"] for copy in paths_by_pod(sandbox, "orders")} == {9}
    assert bool(pods_with_holds(sandbox)) is ("cancel" in command), "a fill could still be running"
    run(sandbox, "check", "--all-copies").expect(0)


@pytest.mark.parametrize("is_killed", [False, True], ids=["one failure", "killed"])
def test_holds_do_not_outlast_a_failure_to_delete_them(make_sandbox: Make, is_killed: bool) -> None:
    sandbox, failed = before_a_third_copy(make_sandbox), list[Request]()
    configure(sandbox, sandbox.pods, "cluster/n", "2")

    def fail(_pod: str, request: Request) -> Response | None:
        is_release = request.method == "DELETE" and "-couchdiscover" in request.path
        if is_release and (is_killed or not failed):
            failed.append(request)
            return ERROR
        return None

    intercept(sandbox, fail)
    drain = "drain", f"--pod={SECOND}"
    if is_killed:
        run(sandbox, *drain).expect(4)
        sandbox.intercept = None
    run(sandbox, *drain).expect(0)
    assert failed
    assert not pods_with_holds(sandbox)


def test_holds_last_as_long_as_old_requests(make_sandbox: Make) -> None:
    sandbox, times = before_a_third_copy(make_sandbox), dict[str, float]()
    configure(sandbox, sandbox.pods, "cluster/n", "2")

    def note(_pod: str, request: Request) -> None:
        if request.path.endswith("/_dbs/_bulk_docs"):
            times["last edit"] = sandbox.network.now()
        if request.method == "DELETE" and "-couchdiscover" in request.path:
            times.setdefault("release", sandbox.network.now())

    intercept(sandbox, note)
    result = run(sandbox, "rebalance", "--timeout=15s").expect(0)
    assert result.err.count("Phase 2 of 3") == 1
    assert times["release"] - times["last edit"] >= REQUEST_SECONDS


def test_a_full_volume_keeps_the_file_that_leads_to_the_holds(make_sandbox: Make) -> None:
    sandbox = before_a_third_copy(make_sandbox)
    fill_volume(sandbox, NEW, lambda: NEW in pods_with_holds(sandbox))
    run(sandbox, "rebalance").expect(3, "stay there, because of purges")
    sandbox.intercept = None
    assert NEW in files_of(sandbox)
    assert "release_purges" in run(sandbox, "drain", "--cancel").expect(0).step_kinds


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True], ids=["one run", "killed"])
def test_ending_many_holds_is_progress(
    make_sandbox: Make, monkeypatch: pytest.MonkeyPatch, is_killed: bool
) -> None:
    monkeypatch.setattr("couchdiscover.commands.move.apply.finish.DATABASES", 2)
    sandbox = form_cluster(make_sandbox(3))
    for name in (f"db{number}" for number in range(16)):
        put(sandbox, FIRST, f"/{name}?q=1&n=3")
        revision = ask(sandbox, FIRST, f"/{name}/gone", "PUT", {})["rev"]
        ask(sandbox, FIRST, f"/{name}/_purge", "POST", {"gone": [revision]})
    sandbox.network.skip(60)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    drain = "drain", f"--pod={NEW}", "--timeout=30s"

    def fail_the_release(_pod: str, request: Request) -> Response | None:
        return ERROR if request.method == "DELETE" and "-couchdiscover" in request.path else None

    def delete_slowly(_pod: str, request: Request) -> None:
        if request.method == "DELETE" and "purge-mem3" in request.path:
            sandbox.network.skip(0.7)

    if is_killed:  # then the next run also has to compare all ranges again
        intercept(sandbox, fail_the_release)
        run(sandbox, *drain).expect(4)
    intercept(sandbox, delete_slowly)
    run(sandbox, *drain).expect(0)


def test_a_purge_during_the_comparison_is_no_gap(make_sandbox: Make) -> None:
    """Otherwise CouchDB would have to start from the beginning after each purge."""
    sandbox, is_comparing = before_a_third_copy(make_sandbox), False
    names = ["d5"]

    def purge_after_the_page(_pod: str, request: Request) -> None:
        nonlocal is_comparing
        is_comparing |= request.method == "DELETE" and "purge-mem3" in request.path
        if is_comparing and names and request.path.endswith("/_revs_diff"):
            purge(sandbox, names.pop())

    intercept(sandbox, purge_after_the_page)
    requests = run(sandbox, "rebalance").expect(0).requests
    assert not names
    assert not [each for each in requests if each.method == "DELETE" and "shard-sync" in each.path]


@pytest.mark.parametrize("purges", [0, 1])
def test_a_forgotten_purge_still_counts(make_sandbox: Make, purges: int) -> None:
    sandbox = before_a_third_copy(make_sandbox, purges)
    for file in files_of(sandbox).values():
        file.purges.clear()
    requests = run(sandbox, "rebalance").expect(0).requests
    assert any("-couchdiscover" in request.path for request in requests) is bool(purges)


def test_a_clients_purge_is_not_repeated(make_sandbox: Make) -> None:
    """The client purges a document, creates it again and updates it, while its copy is unmapped."""
    sandbox, done = before_a_third_copy(make_sandbox), list[Request]()

    def create_again(pod: str, request: Request) -> None:
        if not done and pod == NEW and "orders" in request.path and "_security" in request.path:
            done.append(request)
            purge(sandbox, "d5")
            revision = ask(sandbox, FIRST, "/orders/d5", "PUT", {"again": True})["rev"]
            put(sandbox, FIRST, "/orders/d5", {"_rev": revision})

    intercept(sandbox, create_again)
    run(sandbox, "rebalance").expect(0)
    assert done
    assert [len(file.purges) for file in files_of(sandbox).values()] == [2, 2, 2]


def test_a_file_that_is_older_than_the_purges_is_filled_anew(make_sandbox: Make) -> None:
    sandbox = before_a_third_copy(make_sandbox, purges=0)
    intercept(sandbox, lambda _, request: ERROR if lists_new_copy(request) else None)
    run(sandbox, "rebalance", "--timeout=30s").expect(4)
    sandbox.intercept = None
    unfinished = files_of(sandbox)[NEW].uuid
    write(sandbox, "orders", [10])
    purge(sandbox, "d10")
    run(sandbox, "rebalance").expect(0)
    assert files_of(sandbox)[NEW].uuid != unfinished
    assert NEW in dict(paths_by_pod(sandbox, "orders"))


@pytest.mark.parametrize(("purges", "warns"), [(2, False), (3, True)])
def test_a_move_warns_of_more_purges_than_are_remembered(
    make_sandbox: Make, purges: int, warns: bool
) -> None:
    sandbox = before_a_third_copy(make_sandbox, purges)
    put(sandbox, FIRST, "/orders/_purged_infos_limit", 2)
    assert ("#rebuild-views-after-purges" in run(sandbox, "rebalance").expect(0).err) is warns


def test_a_drain_that_only_drops_a_copy_warns_too(make_sandbox: Make) -> None:
    sandbox = before_a_third_copy(make_sandbox, purges=3)
    run(sandbox, "rebalance").expect(0)
    put(sandbox, FIRST, "/orders/_purged_infos_limit", 2)
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    assert "#rebuild-views-after-purges" in run(sandbox, "drain", f"--pod={NEW}").expect(0).err


def test_a_fill_that_keeps_failing_times_out(make_sandbox: Make) -> None:
    """Each attempt leaves its placeholder in the shard map, and the next round removes that."""
    sandbox, attempts = before_a_third_copy(make_sandbox), list[Request]()
    is_failing = False

    def fail_until_the_next_plan(_pod: str, request: Request) -> Response | None:
        nonlocal is_failing
        if request.path == "/orders/_sync_shards":
            attempts.append(request)
            assert len(attempts) < 100, "the move does not time out"
            is_failing = True
        is_failing &= request.path != "/_membership"
        return ERROR if is_failing and request.is_write else None

    intercept(sandbox, fail_until_the_next_plan)
    assert "Finished the moves" in run(sandbox, "rebalance", "--timeout=30s").expect(4).err
