"""The workarounds that a move needs on older releases of CouchDB, and its warning on newer ones.

Before 3.5.1, CouchDB endlessly retries a failed internal replication to a placeholder, a made-up
node name in a shard map (``REDIRECTS``). Before 3.4, users' replications also do not follow a
change of the shard map (``REPLICATIONS_FOLLOW_MAPS``).
"""

import pytest

from couchdiscover.commands.move import observe
from couchdiscover.couch.shards import PLACEHOLDER_SUFFIX
from couchdiscover_sandbox.couchdb.volume import checkpoint_id
from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, intercept, put

pytestmark = pytest.mark.slow

OLD = "3.3.3"


@pytest.fixture(autouse=True)
def large_files(monkeypatch):
    """Lets CouchDB push all files."""
    monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)


def grown(make, nodes, query, version=OLD):
    """Returns a cluster with data, and two nodes that joined later."""
    sandbox = form_cluster(make(nodes, version=version))
    put(sandbox, "couchdb-0", f"/orders?{query}")
    for number in range(12):
        put(sandbox, "couchdb-0", f"/orders/d{number}", {})
    sandbox.scale(nodes + 2)
    return form_cluster(sandbox)


def pushes_to_placeholders(sandbox):
    """Returns each push that ``_sync_shards`` would start to a placeholder of ``orders``, and
    whether it would succeed without creating a file that no move wants."""
    nodes = {sandbox.nodes[pod].name: sandbox.node(pod) for pod in sandbox.pods}
    editor = sandbox.node("couchdb-0")
    shards, document = editor.map_of("orders"), editor.dbs.get("orders")
    assert shards is not None
    assert document is not None
    moves, pushes = document.winner.body.get("couchdiscover", {}).get("moves", {}), {}
    for range_, names in shards.by_range.items():
        for placeholder in (name for name in names if name.endswith(PLACEHOLDER_SUFFIX)):
            for name in nodes.keys() & names:
                to = nodes[name].config.get("mem3.redirects", placeholder)
                file = nodes[name].volume.shards[shards.path(range_)]
                if placeholder.startswith("fill") and name == moves[range_]["source"]:
                    is_right = to in nodes.keys() - names
                elif to == name:
                    is_right = checkpoint_id(file.uuid, file.uuid) in file.local
                else:
                    is_right = to in nodes.keys() & names
                pushes[f"{placeholder} {range_} {name} to {to}"] = is_right
    return pushes


def watch_pushes(sandbox, is_due):
    """Collects ``pushes_to_placeholders`` before some requests."""
    pushes = dict[str, bool]()

    def watch(_, request):
        if is_due(request):
            with sandbox.network.lock:
                pushes.update(pushes_to_placeholders(sandbox))

    intercept(sandbox, watch)
    return pushes


def is_sync(request):
    return request.path == "/orders/_sync_shards"


def edits_map(request):
    return request.path.endswith("/_dbs/_bulk_docs") and b'"orders"' in request.body


def files_and_copies(sandbox):
    nodes = [sandbox.node(pod) for pod in sandbox.pods]
    return {(node.name, path) for node in nodes for path in node.volume.shards}, {
        (name, shards.path(range_))
        for shards in nodes[0].volume.maps()
        for range_, names in shards.by_range.items()
        for name in names
    }


@pytest.mark.parametrize(("nodes", "query"), [(3, "q=8"), (1, "q=2")])
def test_each_push_to_a_placeholder_is_redirected(make_sandbox, nodes, query):
    sandbox = grown(make_sandbox, nodes, query)
    pushes = watch_pushes(sandbox, is_sync)
    assert run(sandbox, "rebalance").code == 0
    assert set(pushes.values()) == {True}, pushes


@pytest.mark.parametrize("copies", [1, 2])
def test_a_restarted_node_gets_its_redirects_again(make_sandbox, copies):
    """The drain restarts a node. The range with the quorum's placeholder does not move."""
    sandbox = form_cluster(make_sandbox(4, version=OLD))
    put(sandbox, "couchdb-0", f"/orders?q=4&n={copies}")
    staying = ask(sandbox, "couchdb-0", "/orders/_shards")["shards"]["c0000000-ffffffff"]
    pod = next(pod for pod in reversed(sandbox.pods) if sandbox.nodes[pod].name not in staying)
    _, before = files_and_copies(sandbox)
    pushes = watch_pushes(sandbox, edits_map)
    assert run(sandbox, "drain", f"--pod={pod}").code == 0
    assert any(push.startswith("quorum") for push in pushes)
    assert set(pushes.values()) == {True}, pushes
    files, after = files_and_copies(sandbox)
    assert files == before | after


def test_a_repeated_run_redirects_the_placeholders_of_a_killed_fill(make_sandbox):
    sandbox = grown(make_sandbox, 3, "q=8")

    def lose_answers(_, __):
        return Wire(reset=True) if pushes_to_placeholders(sandbox) else None

    intercept(sandbox, lose_answers)
    assert run(sandbox, "rebalance", "--timeout=3s").code == 4
    assert set(pushes_to_placeholders(sandbox).values()) == {False}
    pushes = watch_pushes(sandbox, edits_map)
    assert run(sandbox, "rebalance").code == 0
    assert set(pushes.values()) == {True}, pushes


@pytest.mark.parametrize(("version", "moves"), [(OLD, False), ("3.4.3", True)])
def test_replications_of_an_old_release_do_not_move_for_balance(make_sandbox, version, moves):
    sandbox = form_cluster(make_sandbox(3, version=version))
    put(sandbox, "couchdb-0", "/team%2F_replicator?q=16")
    sandbox.scale(4)
    planned = run(form_cluster(sandbox), "rebalance", "--dry-run")
    assert ("_replicator" in str(planned.json["steps"])) is moves


def test_replications_get_more_copies_only_when_the_nodes_are_stable(make_sandbox):
    sandbox = form_cluster(make_sandbox(1, version=OLD))
    put(sandbox, "couchdb-0", "/_replicator/job", {})  # ``run`` adds copies to an empty one
    sandbox.scale(3)
    form_cluster(sandbox)
    unstable = Response(200, {"value": 0})
    intercept(sandbox, lambda _, request: unstable if "is_stable" in request.path else None)
    run(sandbox, "rebalance", "--timeout=20s").expect(4, "to choose its replications")
    assert "couchdb-1" not in str(ask(sandbox, "couchdb-0", "/_replicator/_shards"))


def test_a_member_that_replication_does_not_reach_gets_the_shard_maps_directly(
    make_sandbox, monkeypatch
):
    sandbox = grown(make_sandbox, 3, "q=4")
    monkeypatch.setattr(sandbox.node("couchdb-2").dbs, "absorb", lambda *_: set())
    monkeypatch.setattr(sandbox.network.replication, "ring", lambda _: None)
    run(sandbox, "rebalance").expect(0)
    path = "/_node/_local/_dbs/orders?conflicts=true"
    first, *others = (ask(sandbox, pod, path) for pod in sandbox.pods)
    assert len(first["by_node"]) == 5
    assert "_conflicts" not in first
    assert all(other == first for other in others)


@pytest.mark.parametrize("command", ["scale --replicas=5", "rebalance", "drain --pod=couchdb-0"])
@pytest.mark.parametrize("version", ["3.6.0", "3.5.99"])
def test_a_move_on_an_untested_release_warns_once_before_it_begins(make_sandbox, version, command):
    sandbox = form_cluster(make_sandbox(3, version=version))
    put(sandbox, "couchdb-0", "/orders?q=4")
    sandbox.scale(4)
    moved = run(form_cluster(sandbox), *command.split()).expect(0)
    assert any(step["step"] == "copy_shards" for step in moved.json["steps"])
    assert moved.err.count("This release of CouchDB is untested") == 1
    before, _ = moved.err.split("This release of CouchDB is untested")
    assert "POST /_node/_local/_dbs/_bulk_docs" not in before, "a shard map was edited first"
