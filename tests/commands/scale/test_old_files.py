"""A drain saves the late writes from old shard files, without bringing back deleted documents.

An old file is one that no shard map lists, and a late write is one that reached the file through an
outdated map. Such a write can look like a revision that the current copies have purged or
forgotten, and if the two cannot be told apart, the command must refuse.
"""

import pytest

from couchdiscover.commands.move import observe, phases
from couchdiscover_sandbox.couchdb.documents import Document, edit
from couchdiscover_sandbox.couchdb.volume import checkpoint_id
from couchdiscover_sandbox.http import Response
from tests.support.histories.limits import said
from tests.support.histories.scaling.actions import OLD_FILE
from tests.support.histories.scaling.generator import SCALING
from tests.support.histories.scaling.ledger import COUNTER, REVS_LIMIT
from tests.support.pairs import pairs
from tests.support.running.runs import run
from tests.support.setups.move_trouble import answer_with
from tests.support.setups.scaling import add_late_writes, assert_data_on, with_data

TWICE_MOVED = "large=1: create a q=2; upgrade 6; add a; before 3"
REFUSED = "Do not remove the drained pods: cannot copy all writes from 1 old file."
FORGETTING = ["purge a", "wear a"]

pytestmark = pytest.mark.slow


def mapped(actions, name):
    shards = actions.cluster.node("couchdb-0").map_of("a")
    assert shards
    return [*actions.ledger.files(shards, *shards.ranges_of(name)).values()]


def write_late(actions, *, also_to=0):
    """Writes to each drained file, and to so many mapped copies. CouchDB pushes none of it."""
    actions.late("a")
    names = [*actions.ledger.databases["a"].late_writes]
    for name in names:
        for file in mapped(actions, name)[:also_to]:
            file.put(Document.of(name, f"1-{'a' * 32}", {"value": "late"}))
    assert names
    return names


def are_saved(actions, names):
    return all(name in file.live for name in names for file in mapped(actions, name))


def drain_again(actions):
    """Fails if a deleted document is back, or if a failure is not a refusal that names files."""
    actions.play("scale 3")
    actions.cluster.network.skip(60)
    actions.ledger.judge_copies()
    if actions.last.code:
        assert (actions.last.code, bool(OLD_FILE.search(said(actions.last)))) == (6, True)
    return actions.last.code


# --- late writes ---


@pytest.mark.parametrize(("replicas", "also_to"), [(4, 0), (5, 0), (5, 1), (4, 2)])
def test_a_write_in_the_last_moment_is_saved(replicas, also_to, monkeypatch):
    """The write arrives right before the search for late writes.

    If it came earlier, the drain would see that the copies in the shard map differ.
    """
    with SCALING.after(f"replicas={replicas}: before 3") as actions:
        late, find = list[str](), observe.find_late_writes

        def write_and_find(*arguments):
            late[:] = late or write_late(actions, also_to=also_to)
            return find(*arguments)

        monkeypatch.setattr(observe, "find_late_writes", write_and_find)
        actions.play("before 3")
        assert are_saved(actions, late)


def test_a_checkpoint_with_a_lost_copy_proves_nothing():
    with SCALING.after("replicas=4: before 3") as actions:
        late = write_late(actions)
        for file in actions.cluster.node("couchdb-3").volume.shards.values():
            file.put_local(checkpoint_id(file.uuid, "0" * 32), {"seq": file.update_seq})
        assert drain_again(actions) == 0
        assert are_saved(actions, late)


@pytest.mark.parametrize(("updates", "code"), [(REVS_LIMIT, 0), (REVS_LIMIT + 1, 6)])
@pytest.mark.in_ci
def test_a_late_update_of_a_document_that_clients_keep_editing(updates, code):
    """It can be saved only while the current copies remember the revision with its number."""
    with SCALING.after("replicas=4: create a q=1; upgrade 5; before 3") as actions:
        nodes = map(actions.cluster.node, actions.cluster.pods[3:])
        old, *_ = (f for n in nodes for path, f in n.volume.shards.items() if "/a." in path)
        old.put(edit(old.docs["d0"], "d0", {"value": "late"}, old.docs["d0"].winner.name))
        actions.ledger.write("a", "d0", times=updates)
        actions.could_revive = code != 0
        assert drain_again(actions) == code
        late = old.docs["d0"]
        assert [file.lacks(late) for file in mapped(actions, "d0")] == [bool(code)] * 3


@pytest.mark.in_ci
def test_refused_late_writes_end_the_drain_at_once(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    run(sandbox, "drain", "--replicas=3").expect(0)
    path = add_late_writes(sandbox, "couchdb-3", 2)
    refusal = Response(201, [{"id": "late", "error": "forbidden"}])
    answer_with(sandbox, refusal, lambda r: r.path.endswith("/_bulk_docs") and b'"late' in r.body)
    began = sandbox.network.now()
    ended = run(sandbox, "scale", "--replicas=3", "--timeout=1h").expect(6, REFUSED)
    assert sandbox.network.now() - began < 120, "it has waited for the timeout"
    assert OLD_FILE.findall(said(ended)) == [("couchdb-3", path)]
    assert sandbox.replicas == 4
    sandbox.intercept = None
    run(sandbox, "scale", "--replicas=3").expect(0)
    assert_data_on(sandbox, 3, late_writes=2)


@pytest.mark.in_ci
def test_a_late_write_is_saved_if_all_purges_were_earlier():
    with SCALING.after("replicas=4: purge a; wait; before 3") as actions:
        late = write_late(actions)
        assert drain_again(actions) == 0
        assert are_saved(actions, late)


@pytest.mark.in_ci
def test_a_late_write_that_was_purged_after_those_does_not_return():
    with SCALING.after("replicas=4: purge a; wait; before 3") as actions:
        late = write_late(actions, also_to=3)
        for name in late:
            actions.ledger.ask("couchdb-0", "POST", "/a/_purge", {name: [f"1-{'a' * 32}"]})
        assert drain_again(actions) == 6
        assert not any(name in file.docs for name in late for file in mapped(actions, name))


# --- what the copies have forgotten ---


@pytest.mark.parametrize("large", [0, 1])
@pytest.mark.parametrize("forget", FORGETTING)
@pytest.mark.in_ci
def test_nothing_returns_if_a_range_was_only_on_drained_pods(forget, large):
    with SCALING.after(f"replicas=6 large={large}:") as actions:
        last = {*map(actions.cluster.name_of, actions.cluster.pods[3:])}
        ask = actions.ledger.ask
        while last not in map(set, ask("couchdb-0", "GET", "/a/_shards")["shards"].values()):
            actions.create("a", "q=2")
        actions.play("before 3")
        actions.play(forget)
        assert drain_again(actions) == 0


@pytest.mark.parametrize(("forget", "n", "lost"), pairs(FORGETTING, [2, 3], "012"))
def test_nothing_returns_after_a_volume_is_lost(forget, n, lost):
    with SCALING.after(f"n={n} {TWICE_MOVED}; lose {lost}; wait; {forget}") as actions:
        drain_again(actions)


@pytest.mark.parametrize(("forget", "n", "drain"), pairs(FORGETTING, "123", ["wait", "before 3"]))
def test_nothing_returns_from_the_files_of_a_scale_up(forget, n, drain):
    history = f"create a q=8; upgrade 4; add a; upgrade 7; {drain}; {forget}"
    with SCALING.after(f"large=1 n={n}: {history}") as actions:
        drain_again(actions)


@pytest.mark.parametrize("forget", FORGETTING)
def test_a_late_write_beside_forgotten_revisions_is_saved(forget):
    """After a purge, the late write cannot be distinguished from a purged document."""
    with SCALING.after(f"{TWICE_MOVED}; {forget}") as actions:
        late = write_late(actions)
        assert drain_again(actions) == (6 if forget == "purge a" else 0)
        actions.play("settle 3")
        assert are_saved(actions, late)


@pytest.mark.parametrize("forget", FORGETTING)
@pytest.mark.in_ci
def test_a_late_write_is_saved_and_then_deleted(forget):
    with SCALING.after(f"replicas=4: before 3; late a; before 3; {forget}") as actions:
        assert drain_again(actions) == 6


@pytest.mark.parametrize("replicas", [4, 6])
def test_clients_edit_one_document_all_the_time(replicas):
    with SCALING.after(f"replicas={replicas} busy=1 slow=1: before 3") as actions:
        assert actions.last.code == 0
        assert mapped(actions, COUNTER)[0].docs[COUNTER].winner.position > 2 * REVS_LIMIT
        assert drain_again(actions) == 0


# --- old files on the pods that get copies ---


def is_moving(actions):
    maps = actions.cluster.node("couchdb-0").dbs.docs.values()
    return any("couchdiscover" in document.winner.body for document in maps)


def test_all_blocking_files_are_named_before_a_move_begins():
    with SCALING.after("large=1: create a q=8; upgrade 6; wear a; before 3") as actions:
        files = OLD_FILE.findall(said(actions.last))
        actions.last.expect(6, f"could come back from {len(files)} old files.", steps=[])
        assert len({path for _, path in files}) > 1
        assert "drain --cancel" not in said(actions.last)
        actions.play("follow")
        assert drain_again(actions) == 0


def test_the_refusal_names_the_way_out_of_begun_moves():
    """A killed drain has begun moves, and then the files for other moves become outdated."""
    with SCALING.after("large=1: create a q=8; upgrade 6") as actions:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(phases, "wait_for_requests", lambda _: actions.commands.signal(9))
            actions.play("drain 5")
        assert is_moving(actions)
        actions.play("wear a")
        actions.play("before 3")
        actions.last.expect(6, "`couchdiscover drain --cancel`")
        actions.play("drain cancel")
        assert (actions.last.code, is_moving(actions)) == (0, False)


def test_a_mapped_copy_is_never_a_blocking_file(monkeypatch):
    """A scale-up is taken back while the shard maps name four copies. A write that is on its way
    to the new copy would look like a forgotten revision."""
    with SCALING.after(": apply 4") as actions:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(phases, "wait_for_requests", lambda _: actions.commands.signal(9))
            actions.play("rebalance")
        assert is_moving(actions)

        def blocks_if_mapped(readers, transfer, _):
            return transfer.file in readers.observation.mapped_on(transfer.target.node)

        monkeypatch.setattr(observe, "blocks_move", blocks_if_mapped)
        assert drain_again(actions) == 0


def test_a_blocked_share_gets_a_warning_whose_advice_helps():
    with SCALING.after("replicas=4 large=1 feed=1: upgrade 3; purge a; upgrade 4") as actions:
        assert "old files block moves" in said(actions.last.expect(0))
        assert "cannot move there: couchdb-3." in said(actions.last)
        for pod, path in OLD_FILE.findall(said(actions.last)):
            actions.delete_old_file(pod, path)
        actions.play("rebalance")
        assert "The data is balanced," in said(actions.last.expect(0))


def test_a_missing_copy_moves_no_other_database():
    with SCALING.after("replicas=5 large=1: create a q=1") as actions:
        for name in "cdef":  # CouchDB happens to put them on the same nodes
            actions.cluster.network.random.seed(0)
            actions.ledger.create(name)
        for action in ("drop a", "create b q=1&n=2", "upgrade 5"):
            actions.play(action)
        assert actions.last.step_kinds.count("copy_shards") == 1
        assert "not evened out" in said(actions.last)


@pytest.mark.in_ci
def test_a_drained_pod_that_restarts_is_not_told_to_rebalance(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    run(sandbox, "drain", "--replicas=3").expect(0)
    sandbox.restart("couchdb-3")
    sandbox.network.skip(60)
    for pod in ("couchdb-3", None):
        assert "rebalance" not in said(run(sandbox, pod=pod).expect(0))
