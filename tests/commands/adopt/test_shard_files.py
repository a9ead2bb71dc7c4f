"""Shard maps that disagree with the files on the volumes, and databases that only some nodes split.

The files decide which data exists. These tests guard against two opposite mistakes: overlooking a
file that holds the only copy of some documents, and reusing an outdated file, which would bring
back documents that clients have deleted or purged.
"""

import pytest

from couchdiscover.observe.copies import comparison
from couchdiscover_sandbox.couchdb.volume import File, Volume, has_hash
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.documents import write
from tests.support.setups.move_trouble import act_once
from tests.support.setups.nodes import (
    DEAD,
    DOCUMENTS,
    ask,
    create_database_on,
    create_documents,
    intercept,
    put,
    send_request,
)
from tests.support.setups.orders import with_settled_orders
from tests.support.setups.shard_files import (
    HIGH,
    LOW,
    WHOLE,
    count,
    edit_map,
    files_of,
    name_owners,
    name_wrong_node,
    split,
    split_on_one_node,
    start_on_volumes,
    without_maps,
)

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


@pytest.fixture
def uneven(make_sandbox):
    return split_on_one_node(make_sandbox)


def purge(sandbox, path):
    database, document = path.rsplit("/", 1)
    revision = ask(sandbox, "couchdb-0", path)["_rev"]
    ask(sandbox, "couchdb-0", f"{database}/_purge", "POST", {document: [revision]})
    sandbox.network.skip(60)


def delete(sandbox, path):
    ask(sandbox, "couchdb-0", f"{path}?rev={ask(sandbox, 'couchdb-0', path)['_rev']}", "DELETE")


def with_big(make):
    """Returns a cluster that also has the database ``big``, with one range."""
    sandbox = with_settled_orders(make)
    put(sandbox, "couchdb-0", "/big?q=1")
    write(sandbox, "big", range(DOCUMENTS))
    sandbox.network.skip(60)
    return sandbox


def with_unfilled_copy(make):
    """Returns a cluster, and a database whose shard map lists only a copy without documents."""
    sandbox = with_settled_orders(make)
    return sandbox, name_wrong_node(sandbox, sandbox.nodes["couchdb-2"].name)


# --- split shards ---


def test_a_split_copy_is_no_problem_and_is_refilled_after_its_volume_was_lost(uneven):
    for words in (["check"], ["check", "--wait"], ["run"], ["rebalance"]):
        assert run(uneven, *words).expect(0).json["warnings"] == []
    uneven.lose_volume("couchdb-2")
    assert run(uneven).code == 0
    files = files_of(uneven, "couchdb-2", "big")
    assert sum(len(file.live) for file in files.values()) == DOCUMENTS
    assert run(uneven, "check").problems == {}


def test_whole_copies_are_refilled_from_a_split_one(uneven):
    for pod in ("couchdb-0", "couchdb-1"):
        uneven.stop(pod)
        uneven.wipe(pod)
    for pod in ("couchdb-0", "couchdb-1"):
        uneven.start(pod)
    assert run(uneven).code == 0
    for pod in ("couchdb-0", "couchdb-1"):
        assert [len(file.live) for file in files_of(uneven, pod, "big").values()] == [DOCUMENTS]


def test_an_empty_half_of_a_copy_with_many_updates(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    put(sandbox, "couchdb-0", "/counters?q=1")
    for pod in sandbox.pods:
        for file in files_of(sandbox, pod, "counters").values():
            file.update_seq += 1100
    put(sandbox, "couchdb-0", "/counters/one", {})
    sandbox.network.skip(60)
    split(sandbox, "counters", "couchdb-2")
    ask(sandbox, "couchdb-0", "/counters/_sync_shards", "POST")
    sandbox.network.skip(60)
    assert run(sandbox, "check").problems == {}
    sandbox.lose_volume("couchdb-2")
    assert run(sandbox).code == 0


def test_an_empty_half_next_to_more_documents_than_are_compared(make_sandbox, monkeypatch):
    """Without ``--wait``, ``check`` needs the checkpoint of a synchronization."""
    monkeypatch.setattr(comparison, "REVISIONS_PAGE", 3)
    monkeypatch.setattr(comparison, "MAX_PAGES", 2)
    sandbox = form_cluster(make_sandbox(3))
    put(sandbox, "couchdb-0", "/big?q=1")
    names = [f"d{number}" for number in range(60)]
    for name in [name for name in names if has_hash(LOW, name)][:20]:
        put(sandbox, "couchdb-0", f"/big/{name}", {})
    sandbox.network.skip(60)
    split(sandbox, "big", "couchdb-2")
    run(sandbox).expect(0)
    run(sandbox, "check", "--wait").expect(0)
    ask(sandbox, "couchdb-0", "/big/_sync_shards", "POST")  # as docs/reference/problems.md advises
    sandbox.network.skip(120)
    assert run(sandbox, "check").problems == {}


def test_drain_moves_all_databases_that_can_be_moved(uneven):
    uneven.scale(4)
    form_cluster(uneven)

    def restart(pod, request):
        if not request.path.endswith("/_restart"):
            return None
        uneven.node(pod).started_at = uneven.network.now()
        return Response(200, {"ok": True})

    intercept(uneven, restart)
    ended = run(uneven, "drain", "--pod=couchdb-2").expect(3)
    assert "big" in ended.json["message"]
    assert files_of(uneven, "couchdb-3", "orders")
    assert not any("orders" in path for path in _named_files(uneven, "couchdb-2"))


def _named_files(sandbox, pod):
    name = sandbox.nodes[pod].name
    return [
        shard_map.path(range_)
        for shard_map in sandbox.node(pod).volume.maps()
        for range_, names in shard_map.by_range.items()
        if name in names
    ]


@pytest.mark.parametrize("state", ["running", "failed"])
def test_shards_are_being_split(make_sandbox, state):
    """The database stays where it is. All other databases can be moved."""
    sandbox = with_settled_orders(make_sandbox)
    put(sandbox, "couchdb-0", "/big?q=1")
    (path,) = {path for pod in sandbox.pods for path in files_of(sandbox, pod, "big")}
    jobs = {"jobs": [{"id": "001-a", "source": path, "job_state": state}]}
    sandbox.scale(4)
    form_cluster(sandbox)
    intercept(sandbox, lambda _, r: Response(200, jobs) if r.path == "/_reshard/jobs" else None)
    for words in (["check"], ["check", "--wait"], ["rebalance"]):
        ended = run(sandbox, *words).expect(0)
        assert len(ended.json["warnings"]) == 1, ended.err
        assert f"{state}, job 001-a" in ended.json["warnings"][0]
    assert files_of(sandbox, "couchdb-3", "orders")
    assert not files_of(sandbox, "couchdb-3", "big")


@pytest.mark.parametrize(("kind", "activity"), [("move", "moving"), ("merge", "changing")])
def test_another_resharding_job_is_not_called_a_split(make_sandbox, kind, activity):
    """CouchDB's development branch can move shards itself. That database must stay where it is."""
    sandbox = with_settled_orders(make_sandbox)
    sandbox.scale(4)
    form_cluster(sandbox)
    path = min(files_of(sandbox, "couchdb-0", "orders"))
    jobs = {"jobs": [{"id": "001-a", "type": kind, "source": path, "job_state": "running"}]}
    intercept(sandbox, lambda _, r: Response(200, jobs) if r.path == "/_reshard/jobs" else None)
    checked = run(sandbox, "check").expect(0)
    drained = run(sandbox, "drain", "--pod=couchdb-0").expect(3)
    assert f"CouchDB has not finished {activity} its shards" in drained.last_line
    assert "split" not in checked.err + drained.err
    assert not files_of(sandbox, "couchdb-3", "orders")


@pytest.mark.parametrize(("documents", "purged"), [(0, False), (1, False), (1, True)])
def test_a_split_half_has_lost_its_documents(make_sandbox, documents, purged):
    """The documents are still in the unsplit file that the split has left behind."""
    sandbox = with_big(make_sandbox)
    for number in range(4 if purged else 0):
        purge(sandbox, f"/big/d{number}")
    for pod in sandbox.pods:
        split(sandbox, "big", pod, keep=pod == "couchdb-1")
    for pod in sandbox.pods:
        path, former = next(i for i in files_of(sandbox, pod, "big").items() if HIGH in i[0])
        file = sandbox.node(pod).volume.shards[path] = File()
        file.purges = former.purges
        for document in [*former.docs.values()][:documents]:
            file.merge(document)
    assert run(sandbox, "check").problems["files_obsolete"] == "warning"


def test_whole_files_that_a_split_has_left(make_sandbox):
    """The unsplit files are not reused, even without shard maps, so purges stay in effect."""
    sandbox = with_big(make_sandbox)
    for pod in sandbox.pods:
        split(sandbox, "big", pod, keep=True)
    delete(sandbox, "/big/d0")
    purge(sandbox, "/big/d1")
    assert run(sandbox, "check").problems == {}
    assert run(sandbox, "adopt").written == set()
    restored = without_maps(make_sandbox, sandbox)
    for command in ("run", "check"):
        ended = run(restored, command).expect(3, reason="files_unmapped")
        assert "finish_cluster" not in ended.step_kinds
    assert run(restored, "adopt").code == 0
    restored.network.skip(60)
    assert count(restored) == {DOCUMENTS}
    assert count(restored, "big") == {DOCUMENTS - 2}


# --- files without a shard map ---


def test_files_that_moved_data_left_behind(make_sandbox):
    """The old files are not reused, even if the shard maps are lost, so purges stay in effect."""
    sandbox = with_settled_orders(make_sandbox)
    old, new = (sandbox.nodes[pod].name for pod in ("couchdb-0", "couchdb-1"))
    for owners in ([old], [old, new], [new]):
        name_owners(sandbox, "orders", owners)
    delete(sandbox, "/orders/d1")
    purge(sandbox, "/orders/d0")
    assert run(sandbox, "adopt").written == set()
    restored = without_maps(make_sandbox, sandbox)
    assert run(restored, "adopt").code == 0
    restored.network.skip(60)
    assert count(restored) == {DOCUMENTS - 2}
    for name in ("d0", "d1"):
        assert send_request(restored, "couchdb-0", f"/orders/{name}").status_code == 404


def test_an_incomplete_backup_is_named_and_not_changed(make_sandbox):
    sandbox = without_maps(make_sandbox, with_settled_orders(make_sandbox))
    for pod in sandbox.pods:
        for path in [path for path in files_of(sandbox, pod, "orders") if LOW in path]:
            del sandbox.node(pod).volume.shards[path]
    assert run(sandbox, "adopt").code == 0
    assert count(sandbox) == {404}
    assert any("orders" in warning for warning in run(sandbox, "adopt").json["warnings"])
    run(sandbox).expect(0)
    assert run(sandbox, "check").problems == {"files_obsolete": "info"}


def test_documents_were_purged_before_the_database_was_deleted(make_sandbox):
    """A purge raises the update sequence, although it leaves CouchDB no change to replicate."""
    sandbox = with_settled_orders(make_sandbox)
    purge(sandbox, "/orders/d0")
    sandbox.stop("couchdb-2")
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(60)
    sandbox.start("couchdb-2")
    sandbox.network.skip(60)
    assert run(sandbox, "check").problems == {"files_obsolete": "info"}


@pytest.mark.parametrize("recreated", [False, True])
def test_documents_written_after_the_deletion(make_sandbox, recreated):
    """A node that was away still has the files, and a client has written a document there. If the
    database was not created again, `check` reports the files without a warning."""
    sandbox = with_settled_orders(make_sandbox)
    sandbox.stop("couchdb-2")
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(60)
    if recreated:
        create_documents(sandbox, "couchdb-0", "orders")
    sandbox.start("couchdb-2")
    sandbox.network.skip(60)
    ended = run(sandbox).expect(0)
    assert ended.json["warnings"] == []
    assert run(sandbox, "check").problems == {"files_obsolete": "info"}
    for path, file in files_of(sandbox, "couchdb-2", "orders").items():
        if path not in _named_files(sandbox, "couchdb-2"):
            file.put(next(iter(file.docs.values())))
    ended = run(sandbox).expect(0)
    assert any("orders" in warning for warning in ended.json["warnings"]) == recreated
    level = "warning" if recreated else "info"
    assert run(sandbox, "check").problems == {"files_obsolete": level}
    assert count(sandbox) == {DOCUMENTS if recreated else 404}
    assert run(sandbox, "adopt").written == set()


def test_shard_maps_are_older_than_the_files(make_sandbox):
    """The database was deleted and created again between the two backups."""
    sandbox = with_settled_orders(make_sandbox)
    volumes = {pod: sandbox.volume(pod) for pod in sandbox.pods}
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(60)
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    for pod, volume in volumes.items():
        assert isinstance(volume, Volume)
        volume.shards.update(sandbox.node(pod).volume.shards)
    restored = form_cluster(make_sandbox(3, volumes=volumes))
    assert run(restored, "check").problems == {"files_obsolete": "warning"}
    assert run(restored, "adopt").written == set()


# --- shard maps that name the wrong nodes ---


def test_a_script_removed_a_running_node_from_the_maps(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    name = name_wrong_node(sandbox)
    run(sandbox, "check").expect(3, reason="files_unmapped")
    assert run(sandbox, "adopt").code == 0
    assert count(sandbox, name) == {DOCUMENTS}
    assert run(sandbox, "check").code == 0


@pytest.mark.parametrize("had_loss", [False, True])
def test_a_map_names_a_copy_that_was_never_filled(make_sandbox, had_loss):
    """Somebody has moved a shard by hand, and has edited the map before copying the file.

    The node could have lost its volume before the database was created.
    """
    sandbox = with_settled_orders(make_sandbox)
    if had_loss:
        sandbox.lose_volume("couchdb-2")
        form_cluster(sandbox)
        sandbox.network.skip(60)
    name = name_wrong_node(sandbox, sandbox.nodes["couchdb-2"].name)
    assert count(sandbox, name) == {0}
    for command in ("check", "run"):
        run(sandbox, command).expect(3, reason="files_unmapped")
    assert run(sandbox, "adopt").code == 0
    assert count(sandbox, name) == {DOCUMENTS}
    assert run(sandbox, "check").code == 0


@pytest.mark.parametrize("copies", [1, 2])
def test_documents_are_written_to_a_copy_that_was_never_filled(make_sandbox, copies, monkeypatch):
    """We cannot tell which documents are right, so a person must save those in the other files."""
    sandbox = with_settled_orders(make_sandbox, 4)
    pods = sandbox.pods[:copies]
    name = create_database_on(sandbox, {sandbox.nodes[pod].name for pod in pods})
    write(sandbox, name, range(DOCUMENTS))
    sandbox.network.skip(60)
    name_owners(sandbox, name, [sandbox.nodes["couchdb-3"].name])
    put(sandbox, "couchdb-0", f"/{name}/new", {})
    for command in ("run", "adopt"):
        ended = run(sandbox, command).expect(0)
        assert any("no other copy" in warning for warning in ended.json["warnings"])
    assert run(sandbox, "check").problems["files_obsolete"] == "warning"
    assert count(sandbox, name) == {1}
    monkeypatch.setattr(comparison, "REVISIONS_PAGE", 1)  # it compares the documents in many parts
    documents = [
        (path, document)
        for path, file in files_of(sandbox, "couchdb-0", name).items()
        for document in file.docs.values()
    ]
    for path, document in documents:
        assert run(sandbox, "check").problems["files_obsolete"] == "warning"
        sandbox.node("couchdb-3").volume.shards[path].merge(document)
    assert count(sandbox, name) == {DOCUMENTS + 1}
    assert "files_obsolete" not in run(sandbox, "check").problems


def test_documents_were_purged_from_a_copy_that_was_never_filled(make_sandbox):
    sandbox, name = with_unfilled_copy(make_sandbox)
    revision = ask(sandbox, "couchdb-0", f"/{name}/purged", "PUT", {})["rev"]
    ask(sandbox, "couchdb-0", f"/{name}/_purge", "POST", {"purged": [revision]})
    assert run(sandbox, "check").problems["files_obsolete"] == "warning"


@pytest.mark.parametrize("command", ["run", "check --wait", "adopt"])
def test_the_node_with_an_empty_copy_starts_late(make_sandbox, command):
    """While it is away, its copy could have the documents."""
    sandbox, name = with_unfilled_copy(make_sandbox)
    sandbox.stop("couchdb-2")
    call_after_requests(sandbox, "_membership", lambda: sandbox.start("couchdb-2"), times=8)
    ended = run(sandbox, *command.split(), "--timeout=20s")
    if command == "adopt":
        ended.expect(0)
        assert count(sandbox, name) == {DOCUMENTS}, ended.err
    else:
        assert "Shard maps do not name the files" in ended.json["message"], ended.err


def test_a_volume_is_lost_after_its_data_was_moved_there(make_sandbox):
    """The file from before the move is not used, because deleted documents would come back.

    That still holds after the nodes that remember the lost volume have lost their own volumes. The
    first node has only seen the lost volume before the database was created.
    """
    sandbox = form_cluster(make_sandbox(4))
    sandbox.stop("couchdb-1")
    put(sandbox, "couchdb-0", "/older")
    sandbox.network.skip(60)
    sandbox.start("couchdb-1")
    sandbox.network.skip(3600)
    put(sandbox, "couchdb-0", "/orders?n=4")
    write(sandbox, "orders", range(DOCUMENTS))
    sandbox.network.skip(60)
    old, new = (sandbox.nodes[pod].name for pod in ("couchdb-0", "couchdb-2"))
    for owners in ([old], [old, new], [new]):
        name_owners(sandbox, "orders", owners)
    delete(sandbox, "/orders/d1")
    for pod in ("couchdb-2", "couchdb-1", "couchdb-3"):
        sandbox.network.skip(60)
        sandbox.lose_volume(pod)
        for words in (["run"], ["adopt"], ["run", "--accept-data-loss"], ["adopt"]):
            ended = run(sandbox, *words)
            is_unaccepted = (pod, words) == ("couchdb-2", ["run"])
            assert ended.code == (3 if is_unaccepted else 0), ended.err
            assert any("no other copy" in warning for warning in ended.json["warnings"])
            assert count(sandbox) == {0}
    assert run(sandbox, "check").problems["files_obsolete"] == "warning"


def test_nodes_get_new_names_after_a_volume_was_lost(make_sandbox):
    """If a database had moved to the lost volume, its earlier file is still not used."""
    sandbox, name = with_unfilled_copy(make_sandbox)
    sandbox.lose_volume("couchdb-2")
    sandbox.network.skip(60)
    assert run(sandbox, "run", "--accept-data-loss").code == 0
    volumes = [sandbox.volume(pod) for pod in sandbox.pods]
    renamed = start_on_volumes(make_sandbox, volumes, range(3))
    assert run(renamed, "adopt").code == 0
    assert count(renamed, name) == {0}
    assert run(renamed, "check").problems["files_obsolete"] == "warning"


def test_nodes_get_new_names_while_a_volume_is_missing(make_sandbox):
    """The missing volume had the last copy of a moved database.

    Only a person can choose to use the file from before the move.
    """
    sandbox, name = with_unfilled_copy(make_sandbox)
    volumes = [sandbox.volume(pod) for pod in sandbox.pods]
    renamed = start_on_volumes(make_sandbox, volumes, [0, 1, None])
    run(renamed, "adopt").expect(3, reason="shards_lost", written=set())
    assert run(renamed, "adopt", f"--undelete={name}").code == 0
    assert count(renamed, name) == {DOCUMENTS}


def test_documents_were_purged_after_a_split(make_sandbox):
    """``check`` accepts that the unsplit file has more documents than the split copies.

    The purges explain the difference, although each split copy records only the purges of its own
    range.
    """
    sandbox = with_big(make_sandbox)
    names = [f"d{number}" for number in range(DOCUMENTS)]
    low, high = ([name for name in names if has_hash(half, name)] for half in (LOW, HIGH))
    for name in high[:2]:
        purge(sandbox, f"/big/{name}")
    for pod in sandbox.pods:
        split(sandbox, "big", pod, keep=pod == "couchdb-1")
    purge(sandbox, f"/big/{low[0]}")
    assert run(sandbox, "check").problems == {}


def test_thousands_of_old_files(make_sandbox):
    """``rebalance`` leaves them until the nodes were restarted. ``run`` reads only some of them."""
    sandbox, name = with_unfilled_copy(make_sandbox)
    for number in range(20):
        put(sandbox, "couchdb-0", f"/orders{number}?q=1")
    for number in range(3000):
        path = f"shards/{WHOLE}/orders{number % 20}.{number:010}"
        sandbox.node(sandbox.pods[number % 3]).volume.shards[path] = File()
    assert len(run(sandbox).requests) < 2000
    run(sandbox, "check").expect(3, reason="files_unmapped")
    assert run(sandbox, "adopt").code == 0
    assert count(sandbox, name) == {DOCUMENTS}


def test_a_database_is_deleted_while_its_map_is_corrected(make_sandbox):
    sandbox, name = with_unfilled_copy(make_sandbox)
    done = act_once(
        sandbox,
        lambda request: request.method == "POST" and "include_docs" in request.target,
        lambda: ask(sandbox, "couchdb-0", f"/{name}", "DELETE"),
    )
    run(sandbox, "adopt")
    assert done
    assert count(sandbox, name) == {404}


def test_a_name_that_no_node_has(make_sandbox):
    """Only ``rebalance`` and ``drain`` remove it. A database without another copy blocks only
    itself."""
    sandbox = with_settled_orders(make_sandbox)
    edit_map(sandbox, "orders", lambda by_range: {r: [*n, DEAD] for r, n in by_range.items()})
    name = create_database_on(sandbox, {sandbox.nodes["couchdb-1"].name})
    for path in files_of(sandbox, "couchdb-1", name):
        del sandbox.node("couchdb-1").volume.shards[path]
    name_owners(sandbox, name, [DEAD])
    for command in ("run", "check"):
        assert any("not members" in warning for warning in run(sandbox, command).json["warnings"])
        assert DEAD in ask(sandbox, "couchdb-0", "/_node/_local/_dbs/orders")["by_node"]
    run(sandbox, "rebalance").expect(3, reason="shards_lost")
    assert DEAD not in ask(sandbox, "couchdb-0", "/_node/_local/_dbs/orders")["by_node"]
    assert DEAD in ask(sandbox, "couchdb-0", f"/_node/_local/_dbs/{name}")["by_node"]


def test_volumes_whose_pods_are_numbered_from_1(make_sandbox):
    old = with_settled_orders(make_sandbox)
    alone = create_database_on(old, {old.nodes["couchdb-1"].name})
    put(old, "couchdb-0", f"/{alone}/a", {})
    old.network.skip(60)
    volumes = [old.volume(pod) for pod in old.pods]
    old.close()
    sandbox = make_sandbox(3, ordinals_start=1)
    for pod, volume in zip(sandbox.pods, volumes, strict=True):
        sandbox.restore(pod, volume)
    sandbox.network.skip(60)
    run(sandbox).expect(6, reason="shard_maps_outdated")
    run(sandbox, "adopt").expect(0)
    assert (count(sandbox), count(sandbox, alone)) == ({DOCUMENTS}, {1})
    assert run(sandbox).code == run(sandbox, "check").code == 0


def test_a_lost_answer_does_not_mean_that_databases_were_deleted(make_sandbox):
    sandbox = without_maps(make_sandbox, with_settled_orders(make_sandbox))
    path, error = "/_node/_local/_dbs/_all_docs", {"error": "timeout", "reason": "test"}
    lost = list[str]()

    def lose_first_answer(pod, request):
        if lost or pod != "couchdb-1" or (request.method, request.path) != ("POST", path):
            return None
        lost.append(pod)
        return Response(500, error)

    put(sandbox, "couchdb-1", "/new")  # a node without any shard map has deleted none
    intercept(sandbox, lose_first_answer)
    assert run(sandbox, "adopt").code == 0
    assert (lost, count(sandbox)) == (["couchdb-1"], {DOCUMENTS})
