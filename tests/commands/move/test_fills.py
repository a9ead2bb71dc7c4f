"""How a fill gets CouchDB to replicate to a file that no shard map lists, and cleans up after."""

from itertools import count

import pytest

from couchdiscover.commands.move.apply import placeholders, pushes
from couchdiscover.couch.releases import NEWEST
from couchdiscover_sandbox.couchdb import replication
from couchdiscover_sandbox.couchdb.documents import Document
from couchdiscover_sandbox.http import Response
from tests.support.checks.guard import Guard, run_and_kill
from tests.support.running.runs import form_cluster, run
from tests.support.setups.move_trouble import act_once, answer_with, kill_when
from tests.support.setups.nodes import ask, put
from tests.support.setups.scaling import add_late_writes, with_data
from tests.support.setups.situations import configure

SOURCE, TARGET = "couchdb-0", "couchdb-1"
PROPS = {"partitioned": True}
DOCUMENTS = 6000
"""More than two pushes send with CouchDB's defaults."""

USERS_COUNT = {"mem3": {"sync_batch_count": "2"}}


def file_on(sandbox, pod):
    (file,) = [file for path, file in sandbox.node(pod).volume.shards.items() if "/orders." in path]
    return file


def before_a_fill(make, documents=DOCUMENTS, props=None, **options):
    """Returns two nodes, of which the second needs a copy of ``orders``."""
    sandbox = form_cluster(make(1, **options))
    put(sandbox, SOURCE, "/orders?q=1")
    file = file_on(sandbox, SOURCE)
    for number in range(documents):
        file.put(Document.of(f"d{number}", f"1-{'a' * 32}", {}))
    if props:
        path, file.props = "/_node/_local/_dbs/orders", props
        put(sandbox, SOURCE, path, ask(sandbox, SOURCE, path) | {"props": props})
    sandbox.scale(2)
    return form_cluster(sandbox)


def starts(ended):
    """Returns how often a placeholder was listed."""
    return sum("/mem3.redirects/fill" in request.path for request in ended.requests)


def batch_count(sandbox):
    return sandbox.node(SOURCE).config.get("mem3", "sync_batch_count")


def temporary_maps(sandbox):
    return [name for pod in sandbox.pods for name in sandbox.node(pod).dbs.live if "." in name]


@pytest.mark.parametrize("versions", [(NEWEST, NEWEST), ("3.5.2", NEWEST), (NEWEST, "3.5.2")])
def test_a_large_file_is_filled_with_one_start_and_its_properties(make_sandbox, versions):
    sandbox = before_a_fill(make_sandbox, props=PROPS, version=versions[0], ini=USERS_COUNT)
    sandbox.node(TARGET).version = versions[1]
    guard = Guard(sandbox)
    assert starts(run(sandbox, "rebalance").expect(0)) == 1
    assert (len(file_on(sandbox, TARGET).docs), file_on(sandbox, TARGET).props) == (
        DOCUMENTS,
        PROPS,
    )
    assert (batch_count(sandbox), temporary_maps(sandbox), guard.harmful) == ("2", [], [])


def test_the_simulator_fills_no_file_that_does_not_exist(make_sandbox, monkeypatch):
    monkeypatch.setattr(pushes, "create_targets", lambda *_: None)
    monkeypatch.setattr(placeholders, "_file_sizes", lambda _, copies: dict.fromkeys(copies, 0))
    sandbox = before_a_fill(make_sandbox, 600)
    run(sandbox, "rebalance").expect(3, "does not begin to replicate")
    run(before_a_fill(make_sandbox, 600, version="3.5.2"), "rebalance").expect(0)


def test_a_push_that_has_ended_early_is_started_again(make_sandbox, monkeypatch):
    monkeypatch.setattr(placeholders, "MOST_CHANGES", 0)
    sandbox = before_a_fill(make_sandbox)
    assert starts(run(sandbox, "rebalance").expect(0)) == 3
    assert len(file_on(sandbox, TARGET).docs) == DOCUMENTS


@pytest.mark.parametrize(
    ("version", "advice"), [(NEWEST, "Read CouchDB's log"), ("3.5.99", f"Use CouchDB {NEWEST}")]
)
@pytest.mark.parametrize(("timeout", "code"), [("5m", 3), ("20s", 4)])
def test_a_fill_that_never_begins_ends_with_the_release(
    make_sandbox, version, advice, timeout, code
):
    sandbox = before_a_fill(make_sandbox, 600, version=version)
    answer_with(sandbox, Response(202, {"ok": True}), lambda sent: "_sync_shards" in sent.path)
    ended = run(sandbox, "rebalance", f"--timeout={timeout}")
    ended.expect(code, f"CouchDB {version} on {SOURCE} does not begin to replicate orders", advice)
    assert "again" not in ended.last_line
    assert ended.json["elapsed_seconds"] < 60, "in simulated time"
    assert "255.255.255.255" not in str(ask(sandbox, SOURCE, "/orders/_shards"))


def test_a_push_that_waits_long_in_the_queue_gets_its_turn(make_sandbox, monkeypatch):
    sandbox = before_a_fill(make_sandbox, 600)
    monkeypatch.setattr(replication, "SYNC_SHARDS", 10 / sandbox.network.pace)
    assert starts(run(sandbox, "rebalance").expect(0)) > 1


def test_a_source_that_is_busy_with_other_pushes_is_waited_for(make_sandbox, monkeypatch):
    sandbox = before_a_fill(make_sandbox, 600)
    network, free_at = sandbox.network, sandbox.network.now() + 150
    monkeypatch.setattr(network.replication, "backlog", lambda _: int(network.now() < free_at))
    is_queued = lambda sent: "_sync_shards" in sent.path and network.now() < free_at  # noqa: E731
    answer_with(sandbox, Response(202, {"ok": True}), is_queued)
    run(sandbox, "rebalance").expect(0)


@pytest.mark.parametrize("command", ["run", "rebalance", "drain --cancel"])
@pytest.mark.parametrize(("ini", "usual"), [({}, None), (USERS_COUNT, "2")])
def test_the_batch_count_is_restored_after_a_kill(make_sandbox, command, ini, usual):
    sandbox = before_a_fill(make_sandbox, ini=ini)
    kill_when(sandbox, lambda sent: "_sync_shards" in sent.path, "rebalance", timeout="5s")
    assert batch_count(sandbox) != usual
    assert "settings_differ" not in run(sandbox, "check").problems
    run(sandbox, *command.split()).expect(0)
    assert batch_count(sandbox) == usual


def test_a_batch_count_that_the_user_has_set_since_stays(make_sandbox):
    sandbox = before_a_fill(make_sandbox)
    kill_when(sandbox, lambda sent: "_sync_shards" in sent.path, "rebalance", timeout="5s")
    configure(sandbox, sandbox.pods, "mem3/sync_batch_count", "7")
    run(sandbox, "rebalance").expect(0)
    assert batch_count(sandbox) == "7"


@pytest.mark.parametrize("command", ["run", "rebalance", "drain --cancel"])
def test_a_temporary_map_is_deleted_after_a_kill(make_sandbox, command):
    sandbox = before_a_fill(make_sandbox, 10, PROPS)
    kill_when(sandbox, lambda _: temporary_maps(sandbox), "rebalance", timeout="5s")
    assert temporary_maps(sandbox)
    assert "moves_unfinished" in run(sandbox, "check").expect(0).problems
    run(sandbox, *command.split()).expect(0)
    assert temporary_maps(sandbox) == []


def test_a_database_can_be_deleted_while_its_file_is_created(make_sandbox):
    sandbox = before_a_fill(make_sandbox, 10, PROPS)
    done = act_once(
        sandbox,
        lambda sent: b"couchdiscover_temporary" in sent.body,
        lambda: sandbox.ask(SOURCE, "DELETE", "/orders"),
    )
    run(sandbox, "rebalance").expect(0)
    files = [path for pod in sandbox.pods for path in sandbox.node(pod).volume.shards]
    assert done
    assert ([path for path in files if "/orders." in path], temporary_maps(sandbox)) == ([], [])


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_fill_can_be_killed_at_each_write(make_sandbox):
    for write in count(1):
        sandbox = before_a_fill(make_sandbox, 1100, PROPS, ini=USERS_COUNT)
        guard = run_and_kill(sandbox, write, "rebalance")
        run(sandbox, "rebalance").expect(0)
        file = file_on(sandbox, TARGET)
        assert (len(file.docs), file.props, guard.harmful) == (1100, PROPS, []), write
        assert (batch_count(sandbox), temporary_maps(sandbox)) == ("2", []), write
        if guard.ended:
            break
    assert write > 10


def test_a_rebalance_copies_a_write_that_has_reached_only_an_old_file(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    run(sandbox, "scale", "--replicas=4").expect(0)
    pod = next(
        pod
        for pod, node in sandbox.nodes.items()
        for path, file in node.volume.shards.items()
        if "/orders." in path and file.docs and not node.lists(node.name, path)
    )
    path = add_late_writes(sandbox, pod, 1)
    (late,) = [name for name in sandbox.node(pod).volume.shards[path].docs if "late" in name]
    run(sandbox, "rebalance").expect(0)
    copies = [each for each in map(sandbox.node, sandbox.pods) if each.lists(each.name, path)]
    assert [late in each.volume.shards[path].docs for each in copies] == [True] * 3
