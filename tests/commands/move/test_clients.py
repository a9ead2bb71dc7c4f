"""A move must not lose or undo what clients write, delete or purge while it runs.

These tests use simulated nodes. After each command that exits with 0,
``tests/support/checks/move_promises.py`` checks that clients still read everything that CouchDB has
acknowledged.
"""

import itertools
import re
from functools import partial

import pytest

from couchdiscover.commands.move.apply import copies, file_settings, fills, links
from couchdiscover.commands.move.old_files import FILL_MARKER
from couchdiscover_sandbox.couchdb.documents import Document, Revision
from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.move_trouble import VIEW, act_once, answer_with, kill_when
from tests.support.setups.nodes import ask, create_database_on, intercept, put
from tests.support.setups.places import place
from tests.support.setups.situations import configure, make_cluster, pass_time

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]

OLD, FIRST = "couchdb-3", "couchdb-0"
DRAIN = "drain", f"--pod={OLD}"


class Database:
    """A database of one range with a copy on ``OLD``. With four copies, a drain drops that one."""

    def __init__(self, make, copies, documents=5):
        self.sandbox = sandbox = form_cluster(make(4))
        names = {sandbox.nodes[pod].name for pod in sandbox.pods[-copies:]}
        configure(sandbox, sandbox.pods, "cluster/n", "4")
        self.name = create_database_on(sandbox, names)
        configure(sandbox, sandbox.pods, "cluster/n", "3")
        for name in ("_local/edited", "_local/counted", "_local/deleted"):
            self.send("PUT", name, {})
        for number in range(documents):
            self.send("PUT", f"d{number}", {})
        self.send("PUT", "_design/app", VIEW)
        pass_time(sandbox)

    def send(self, method, path, body=None):
        return self.sandbox.ask(FIRST, method, f"/{self.name}/{path}", body)

    def revision(self, name):
        return str(self.send("GET", name)["_rev"])

    def change_everything(self):
        self.send("PUT", "_local/new", {"new": True})
        self.send("PUT", "_local/edited", {"new": True})  # this keeps its revision
        self.send("PUT", "_local/counted", {"new": True, "_rev": "0-1"})
        self.send("DELETE", "_local/deleted?rev=0-1")
        self.send("PUT", "_security", {"members": {"names": ["ann"]}})
        self.send("PUT", "_revs_limit", 77)
        self.send("PUT", "_purged_infos_limit", 5000)
        self.send("PUT", "new", {})
        self.send("DELETE", f"d1?rev={self.revision('d1')}")
        self.send("POST", "_purge", {"d2": [self.revision("d2")]})

    @property
    def is_filled(self):
        """Whether a node that the shard map does not name has a file with the documents."""
        (owners,) = self.sandbox.ask(FIRST, "GET", f"/{self.name}/_shards")["shards"].values()
        others = (node for node in map(self.sandbox.node, self.sandbox.pods))
        return any(
            f"/{self.name}." in path and "d1" in file.docs and node.name not in owners
            for node in others
            for path, file in node.volume.shards.items()
        )

    @property
    def is_named(self):
        moves = str(
            self.sandbox.node(FIRST).dbs.docs[self.name].winner.body.get("couchdiscover", "")
        )
        return bool(moves) and "255.255.255.255" not in moves

    @property
    def is_restarting(self):
        return not self.sandbox.node(OLD).running


CASES = [
    *((copies, "is_filled") for copies in (1, 3)),
    *itertools.product((1, 2, 3, 4), ("is_named", "is_restarting")),
]


@pytest.mark.parametrize(("copies", "phase"), CASES)
def test_each_write_in_each_phase(make_sandbox, copies, phase):
    database = Database(make_sandbox, copies)
    done = act_once(
        database.sandbox, lambda _: getattr(database, phase), database.change_everything
    )
    run(database.sandbox, *DRAIN).expect(0)
    assert done
    assert database.send("GET", "_local/edited")["new"]


@pytest.mark.parametrize("copies", [1, 3, 4])
def test_writes_during_the_restart_outlast_a_killed_run(make_sandbox, copies):
    database = Database(make_sandbox, copies)

    def write_and_die(_request):
        if is_due := database.is_restarting and database.is_named:
            database.change_everything()
        return is_due

    kill_when(database.sandbox, write_and_die, *DRAIN).expect(4)
    assert run(database.sandbox, *DRAIN).code == 0
    assert database.send("GET", "_local/edited")["new"]
    assert database.send("GET", "_local/deleted")["error"] == "not_found"


@pytest.mark.parametrize("phase", ["is_filled", "is_named"])
@pytest.mark.parametrize("limit", [200, 7000])
def test_a_second_change_of_the_purge_limit(make_sandbox, phase, limit):
    database = Database(make_sandbox, 1)
    set_limit = partial(database.send, "PUT", "_purged_infos_limit")
    set_limit(5000)
    act_once(database.sandbox, lambda _: getattr(database, phase), lambda: set_limit(limit))
    run(database.sandbox, *DRAIN).expect(0)
    assert database.send("GET", "_purged_infos_limit") == limit


def test_the_purge_limit_outlasts_a_kill_after_the_last_edit(make_sandbox):
    database = Database(make_sandbox, 1)
    database.send("PUT", "_purged_infos_limit", 5000)
    kill_when(
        database.sandbox, lambda _: OLD not in str(database.send("GET", "_shards")), *DRAIN
    ).expect(4)
    run(database.sandbox, *DRAIN).expect(0)
    assert database.send("GET", "_purged_infos_limit") == 5000


def test_an_unconfirmed_purge_limit_is_set_again(make_sandbox):
    database = Database(make_sandbox, 1)
    database.send("PUT", "_purged_infos_limit", 5000)

    def sets_limit(request):
        return request.method == "PUT" and request.path.endswith("/_purged_infos_limit")

    answer_with(database.sandbox, Wire(reset=True), lambda r: sets_limit(r) and database.is_named)
    run(database.sandbox, *DRAIN).expect(0)
    assert database.send("GET", "_purged_infos_limit") == 5000


PURGED = "Documents were purged while these databases moved"


@pytest.mark.parametrize("phase", ["is_named", "is_restarting"])
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_purge_during_a_move_gets_a_warning(make_sandbox, phase, is_killed):
    """Real nodes can undo it. The shard map tells a later run which purges are new."""
    database = Database(make_sandbox, 1)
    purge = {"d2": [database.revision("d2")]}

    def is_due(_request):
        return bool(getattr(database, phase))

    if is_killed:
        kill_when(database.sandbox, is_due, *DRAIN).expect(4)
        database.send("POST", "_purge", purge)
    else:
        act_once(database.sandbox, is_due, lambda: database.send("POST", "_purge", purge))
    ended = run(database.sandbox, *DRAIN).expect(0)
    assert ended.err.count(f"{PURGED}: {database.name}.") == 1
    assert "only the same revisions again, and skip documents that" in ended.err


def test_a_purge_before_a_move_gets_no_warning(make_sandbox):
    database = Database(make_sandbox, 3)
    database.send("POST", "_purge", {"d2": [database.revision("d2")]})
    act_once(database.sandbox, lambda _: database.is_named, lambda: database.send("PUT", "new", {}))
    ended = run(database.sandbox, *DRAIN).expect(0)
    assert PURGED not in ended.err


def test_the_check_objects_if_the_source_always_wins(make_sandbox, monkeypatch):
    def differs(_name, pair, *_, **__):
        return bool(pair.source != pair.target)

    monkeypatch.setattr(file_settings, "is_source_newer", differs)
    database = Database(make_sandbox, 1)
    act_once(database.sandbox, lambda _: database.is_restarting, database.change_everything)
    monkeypatch.setattr("couchdiscover.commands.move.journal.Copied.includes", lambda *_: False)
    with pytest.raises(AssertionError, match=r"_local/edited is .* was acknowledged"):
        run(database.sandbox, *DRAIN)


@pytest.mark.parametrize("is_last_moment", [False, True])
def test_a_lock_that_is_released_during_the_restart_stays_deleted(make_sandbox, is_last_moment):
    """The old copy receives the creation of this local document, but not its deletion. After a
    creation in the last moment, the new copy looks as if it had missed a write."""
    database, answers, named_at = Database(make_sandbox, 1), [], []

    def lock(_pod, request):
        if database.is_named:
            named_at.append(database.sandbox.network.now())
        is_waiting = named_at and named_at[-1] > named_at[0] + 20
        is_due = request.path.endswith("/_restart") if is_last_moment else is_waiting
        if is_due and not answers:
            answers.append(database.send("PUT", "_local/lock", {}))
        elif database.is_restarting and len(answers) == 1:
            answers.append(database.send("DELETE", "_local/lock?rev=0-1"))

    intercept(database.sandbox, lock)
    run(database.sandbox, *DRAIN).expect(0)
    assert [answer["ok"] for answer in answers] == [True, True]
    assert any("lock" in file.local for file in database.sandbox.node(OLD).volume.shards.values())
    assert database.send("GET", "_local/lock")["error"] == "not_found"


def test_a_local_document_begins_again_at_its_first_revision(make_sandbox):
    """This happens right before the shard map lists the new copy, which has the higher revision."""
    database = Database(make_sandbox, 1)
    database.send("PUT", "_local/counted", {"_rev": "0-6"})
    done = act_once(
        database.sandbox,
        lambda request: request.path.endswith("/_dbs/_bulk_docs") and database.is_filled,
        lambda: database.send("PUT", "_local/counted", {"new": True}),
    )
    run(database.sandbox, *DRAIN).expect(0)
    assert done
    assert database.send("GET", "_local/counted")["new"]


def test_deletions_during_each_restart_of_a_scale_down_below_three(make_sandbox):
    """A pod restarts for its moves, and its other copies are dropped in a later round."""
    sandbox = form_cluster(make_sandbox(5))
    put(sandbox, FIRST, "/orders?q=8")
    left = {pod: [f"/orders/_local/{pod}-{n}" for n in range(16)] for pod in sandbox.pods[2:]}
    deleted = [*itertools.chain(*left.values())]
    for path in deleted:
        put(sandbox, FIRST, path, {})

    def delete(_pod, _request):
        for pod in [pod for pod in left if not sandbox.node(pod).running]:
            for path in left.pop(pod):
                sandbox.ask(FIRST, "DELETE", f"{path}?rev=0-1")

    configure(sandbox, sandbox.pods, "cluster/n", "2")
    intercept(sandbox, delete)
    ended = run(sandbox, "drain", "--replicas=2").expect(0)
    assert left == {}, ended.last_line
    assert {sandbox.ask(FIRST, "GET", path).get("error") for path in deleted} == {"not_found"}


def test_dropping_copies_keeps_the_newest_local_document(make_sandbox):
    """Two of three copies have acknowledged the second write. CouchDB never replicates it."""
    sandbox, path = make_cluster(make_sandbox), "/orders/_local/cursor"
    first = ask(sandbox, FIRST, path, "PUT", {"at": 1})
    sandbox.stop(FIRST)
    put(sandbox, "couchdb-1", path, {"at": 2, "_rev": first["rev"]})
    sandbox.start(FIRST)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "1")
    ended = run(sandbox, "scale", "--replicas=1", "--allow-one-copy").expect(0)
    assert ask(sandbox, FIRST, path)["at"] == 2, ended.last_line
    assert "differ in local documents" not in ended.err


@pytest.mark.parametrize("absent", [FIRST, "couchdb-2"])
@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", "_local/c?rev=0-1", None),
        ("PUT", "_local/c", {"at": 2}),
        ("PUT", "_revs_limit", 7),
    ],
)
def test_dropping_copies_warns_if_no_revision_decides(make_sandbox, absent, method, path, body):
    sandbox, names = make_cluster(make_sandbox), [f"shop-{number}" for number in range(5)]
    for name in names:
        put(sandbox, FIRST, f"/{name}")
        put(sandbox, FIRST, f"/{name}/_local/c", {"at": 1})
    sandbox.stop(absent)
    for name in names:
        ask(sandbox, "couchdb-1", f"/{name}/{path}", method, body)
    sandbox.start(absent)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "1")
    ended = run(sandbox, "scale", "--replicas=1", "--allow-one-copy").expect(0)
    warned = re.findall(r"differ in local documents or `_revs_limit`: (.*?)\.", ended.err)
    assert {*", ".join(warned).split(", ")} == {*names}


# --- revisions that the source has lost ---


def delete_after_many_updates(database, position=1011):
    """The history of the deletion no longer reaches back to the first revision."""
    sandbox = database.sandbox
    shard_map = sandbox.node(FIRST).map_of(database.name)
    assert shard_map is not None
    ((range_, names),) = shard_map.by_range.items()
    for node in (sandbox.network.nodes[name] for name in names if name in sandbox.network.nodes):
        file = node.volume.shards[shard_map.path(range_)]
        file.put(Document("d1", (Revision(position, "f" * 32, ("e" * 32,), {}, deleted=True),)))
    sandbox.network.acknowledged[database.name, shard_map.suffix, "d1"] = None


def with_index_wait(make, monkeypatch):
    monkeypatch.setattr("couchdiscover.commands.move.apply.copies.index_now", lambda *_: False)
    return Database(make, 3, documents=30)


def is_marked(database):
    nodes = map(database.sandbox.node, database.sandbox.pods)
    files = (f for n in nodes for p, f in n.volume.shards.items() if f"/{database.name}." in p)
    return any(FILL_MARKER.partition("/")[2] in file.local for file in files)


def is_waiting(database):
    """Returns whether the filled copy has waited for its indexes for 20 s."""
    now, since = database.sandbox.network.now, list[float]()

    def is_due(_request):
        if database.is_filled and not since:
            since.append(now())
        return bool(since) and now() > since[0] + 20

    return is_due


@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_busy_document_stays_deleted(make_sandbox, monkeypatch, is_replaced):
    database = with_index_wait(make_sandbox, monkeypatch)
    act_once(database.sandbox, is_waiting(database), lambda: delete_after_many_updates(database))
    if is_replaced:
        ended = run(database.sandbox, *DRAIN).expect(0)
        assert not [one for one in ended.requests if one.path.endswith("/_purge")]
        assert database.send("GET", "d1")["reason"] == "deleted"
    else:
        monkeypatch.setattr(fills, "replace_outdated", lambda *_: None)
        with pytest.raises(AssertionError, match=r"d1 is \{\}, but None was acknowledged"):
            run(database.sandbox, *DRAIN)


@pytest.mark.parametrize(("refusals", "code"), [(1, 0), (100, 3)])
def test_a_copy_that_keeps_an_outdated_revision_begins_again(
    make_sandbox, monkeypatch, refusals, code
):
    """As if ``validate_doc_update`` refused our write, while the document is busy in each fill."""
    database, worn = with_index_wait(make_sandbox, monkeypatch), list[int]()
    monkeypatch.setattr(links, "LONGEST_LINK", 0)
    add_to_maps = copies._add_to_maps

    def wear_out_first(*arguments):
        if len(worn) < refusals:
            worn.append(1011 * (len(worn) + 1))
            database.sandbox.network.sleep(10)  # the new copy replicates back 5 s after a change
            delete_after_many_updates(database, worn[-1])
        return add_to_maps(*arguments)

    monkeypatch.setattr(copies, "_add_to_maps", wear_out_first)
    ended = run(database.sandbox, *DRAIN).expect(code)
    assert ("Raise that limit" in ended.last_line) is bool(code)
    assert database.send("GET", "d1")["reason"] == "deleted"


def test_a_document_that_becomes_busy_during_a_long_fill_stays_deleted(make_sandbox):
    database = Database(make_sandbox, 3, documents=600)
    replication = database.sandbox.network.replication
    replication.batch, replication.fill_rate = 1, 1
    done = act_once(
        database.sandbox, is_waiting(database), lambda: delete_after_many_updates(database)
    )
    run(database.sandbox, *DRAIN).expect(0)
    assert done
    assert database.send("GET", "d1")["reason"] == "deleted"


def test_a_busy_document_stays_deleted_if_an_old_file_is_filled(make_sandbox, monkeypatch):
    """As in a scale-down after a scale-up."""
    database = with_index_wait(make_sandbox, monkeypatch)
    sandbox = database.sandbox
    assert [run(sandbox, *words).code for words in (DRAIN, ("drain", "--cancel"))] == [0, 0]
    done = act_once(sandbox, is_waiting(database), lambda: delete_after_many_updates(database))
    run(sandbox, "drain", "--pod=couchdb-1").expect(0)
    assert done
    assert database.send("GET", "d1")["reason"] == "deleted"


@pytest.mark.parametrize("has_fill_marker", [True, False])
def test_clients_purge_and_update_between_two_runs(make_sandbox, monkeypatch, has_fill_marker):
    """The purge makes the file start over.

    Without the fill marker, it could be an old copy with documents of its own.
    """
    database = with_index_wait(make_sandbox, monkeypatch)
    kill_when(database.sandbox, is_waiting(database), *DRAIN).expect(4)
    assert is_marked(database)
    for file in () if has_fill_marker else database.sandbox.node(FIRST).volume.shards.values():
        file.local.pop(FILL_MARKER.partition("/")[2], None)
    delete_after_many_updates(database)
    database.send("POST", "_purge", {"d2": [database.revision("d2")]})
    ended = run(database.sandbox, *DRAIN)
    assert ended.code == (0 if has_fill_marker else 6)
    # A client could create d2 again, so we must not repeat its purge.
    purges = [one.request.json() for one in ended.requests if one.path.endswith("/_purge")]
    assert [purge for purge in purges if any(purge.values())] == []
    assert [database.send("GET", name)["error"] for name in ("d1", "d2")] == ["not_found"] * 2
    assert not is_marked(database)


# --- each move ends ---


def test_a_move_ends_while_clients_keep_writing_local_documents(make_sandbox):
    """About twenty new checkpoints a second in one range, as from many replicating devices."""
    database, numbers, last = Database(make_sandbox, 3, documents=40), itertools.count(), [0.0]
    now = database.sandbox.network.now

    def write(_pod, request):
        is_naming = request.path.endswith("/_dbs/_bulk_docs")  # between the copy and the new map
        for _ in range(8 if is_naming else now() - last[0] >= 0.05):
            last[0] = now()
            database.send("PUT", f"_local/device{next(numbers)}", {})
            database.send("PUT", "_local/busy", {"at": now()})

    intercept(database.sandbox, write)
    assert run(database.sandbox, *DRAIN, "--timeout=90s").code == 0


def test_a_rebalance_ends_while_clients_create_databases(make_sandbox):
    """CouchDB ignores zones, so there is always a new database that could be spread further."""
    sandbox, created = make_cluster(make_sandbox, 5), list[float]()
    place(sandbox, "abcab")
    now = sandbox.network.now
    clients_stop_at = now() + 480

    def sign_up(_pod, _request):
        if (created[-1] + 15 if created else 0) <= now() < clients_stop_at:
            created.append(now())
            sandbox.ask(FIRST, "PUT", f"/user{len(created)}")

    intercept(sandbox, sign_up)
    assert run(sandbox, "rebalance").code == 0
    assert now() < clients_stop_at


def test_a_long_index_build_after_one_failed_request(make_sandbox, monkeypatch):
    """The build takes ten minutes, and advances."""
    database, began, failed = with_index_wait(make_sandbox, monkeypatch), list[float](), [False]
    node, now = database.sandbox.node(FIRST), database.sandbox.network.now

    def build(_pod, request):
        if request.path != "/_active_tasks" or not database.is_filled:
            return None
        began.append(now())
        if now() > began[0] + 100 and not failed[0]:
            failed[0] = True
            return Response(500, {"error": "unknown_error"})
        (path,) = (path for path in node.volume.shards if f"/{database.name}." in path)
        task = {"type": "indexer", "node": node.name, "database": path, "updated_on": 9}
        task |= {"total_changes": 600, "changes_done": int(now() - began[0])}
        return Response(200, [task] if now() < began[0] + 600 else [])

    intercept(database.sandbox, build)
    ended = run(database.sandbox, *DRAIN).expect(0)
    assert failed == [True], ended.last_line
    assert re.search(r"phase 1 of \d, building indexes: \d+ changes? left", ended.err)


def test_the_disk_monitor_refuses_writes(make_sandbox):
    sandbox = Database(make_sandbox, 3).sandbox
    rows = Response(201, [{"id": "any", "error": "insufficient_storage", "reason": "too full"}])

    def refuse(pod, request):
        return rows if pod != OLD and request.path.endswith("/_dbs/_bulk_docs") else None

    intercept(sandbox, refuse)
    ended = run(sandbox, *DRAIN).expect(3)
    assert "`insufficient_storage` on couchdb-0, couchdb-1, couchdb-2. Enlarge" in ended.last_line
