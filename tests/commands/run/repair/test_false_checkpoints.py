"""``run`` deletes the purge checkpoints at 2**53 that earlier builds have left after a move."""

import pytest

from couchdiscover.commands.move.internals import purge_checkpoint
from couchdiscover.couch.shards import Copy, ShardFile
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.move_trouble import ERROR, answer_with
from tests.support.setups.nodes import ask, intercept, put, send_request
from tests.support.setups.scaling import with_data
from tests.support.setups.situations import configure
from tests.support.setups.starts import start_like_the_chart

FIRST, MARKER = "couchdb-0", "/_node/_local/_dbs/_local/couchdiscover"


def as_left_by_a_move(sandbox):
    """Adds the database ``moved`` with such checkpoints, and makes the volume markers older.

    The move has ended before its first edit of the shard map.
    """
    put(form_cluster(sandbox), FIRST, "/moved?q=1")
    for pod, path in paths_by_pod(sandbox, "moved"):
        info = ask(sandbox, pod, path)
        for number, node in enumerate(sandbox.nodes.values()):
            checkpoint = purge_checkpoint(Copy(node.name, ShardFile.of(info["db_name"])), 2**53)
            put(sandbox, pod, f"{path}/_local/purge-mem3-{info['uuid']}-{number:032}", checkpoint)
        marker = ask(sandbox, pod, MARKER)
        del marker["true_checkpoints"]
        put(sandbox, pod, MARKER, marker)
    return sandbox


def with_false_checkpoints(sandbox):
    """Returns the pods that have one."""
    return {
        pod
        for pod, node in sandbox.nodes.items()
        for file in node.volume.shards.values()
        if str(2**53) in str(file.local)
    }


def test_they_are_gone_on_all_nodes_before_a_starting_node_opens(make_sandbox):
    sandbox, at_opening = as_left_by_a_move(make_sandbox(3)), []
    start_like_the_chart(sandbox, "couchdb-2")

    def watch(_, request):
        if request.path.endswith("/maintenance_mode"):
            at_opening.append(with_false_checkpoints(sandbox))

    intercept(sandbox, watch)
    assert "delete_false_checkpoints" in run(sandbox, pod="couchdb-2").expect(0).step_kinds
    assert at_opening[0] == set()


def test_a_volume_is_searched_only_once(make_sandbox):
    def searches(ended):
        return sum("purge-mem3-~" in each.request.target for each in ended.requests)

    sandbox = as_left_by_a_move(make_sandbox(3))
    assert searches(run(sandbox).expect(0))
    assert with_false_checkpoints(sandbox) == set()
    assert searches(run(sandbox).expect(0, written=set())) == 0


def test_a_volume_without_a_marker_is_searched_where_a_shard_map_was_edited(make_sandbox):
    sandbox, path = as_left_by_a_move(make_sandbox(3)), "/_node/_local/_dbs/moved"
    put(sandbox, FIRST, path, ask(sandbox, FIRST, path))
    for pod in sandbox.pods:
        ask(sandbox, pod, MARKER, "DELETE")
    run(sandbox).expect(0)
    assert with_false_checkpoints(sandbox) == set()


def test_a_missed_request_is_repeated_at_once(make_sandbox):
    sandbox, failures = as_left_by_a_move(make_sandbox(3)), [ERROR] * 15

    def fail(_, request):
        is_search = "purge-mem3-~" in request.query.get("endkey", "")
        return failures.pop() if is_search and failures else None

    intercept(sandbox, fail)
    run(sandbox).expect(0)
    assert (failures, with_false_checkpoints(sandbox)) == ([], set())


def test_a_file_that_cannot_be_read_is_searched_by_the_next_run(make_sandbox):
    sandbox = as_left_by_a_move(make_sandbox(3))
    answer_with(sandbox, ERROR, lambda sent: "purge-mem3-~" in sent.query.get("endkey", ""))
    assert "could still have false purge checkpoints" in run(sandbox).expect(0).err
    sandbox.intercept = None
    run(sandbox).expect(0)
    assert with_false_checkpoints(sandbox) == set()


@pytest.mark.parametrize(("failing", "code"), [("couchdb-1", 0), ("couchdb-2", 4)])
def test_only_its_own_checkpoints_hold_a_pod_back(make_sandbox, failing, code):
    sandbox = as_left_by_a_move(make_sandbox(3))
    intercept(
        sandbox, lambda pod, sent: ERROR if (pod, sent.method) == (failing, "DELETE") else None
    )
    assert (
        "false purge checkpoints" in run(sandbox, "--timeout=20s", pod="couchdb-2").expect(code).err
    )
    assert with_false_checkpoints(sandbox) == {failing}


@pytest.mark.parametrize("version", ["3.5.4", "3.3.3"])
def test_a_move_leaves_no_checkpoint_that_claims_too_much(make_sandbox, version):
    sandbox = with_data(make_sandbox, 4, version=version)
    revisions = {f"d{n}": [ask(sandbox, FIRST, f"/orders/d{n}")["_rev"]] for n in range(6)}
    ask(sandbox, FIRST, "/orders/_purge", "POST", revisions)
    run(sandbox, "drain", "--replicas=3").expect(0)
    files = [file for node in sandbox.nodes.values() for file in node.volume.shards.values()]
    claims = [
        (name, body["purge_seq"] <= file.purge_seq, name[-32:] in {each.uuid for each in files})
        for file in files
        for name, body in file.local.items()
        if name.startswith("purge-mem3-")
    ]
    assert claims
    assert [claim for claim in claims if not all(claim)] == []


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_read_does_not_undo_a_purge_that_a_closed_node_has_missed(real_sandbox):
    sandbox, late = as_left_by_a_move(real_sandbox(3)), "couchdb-1"
    run(sandbox).expect(0)
    revision = ask(sandbox, FIRST, "/moved/order?w=3", "PUT", {})["rev"]
    configure(sandbox, [late], "couchdb/maintenance_mode", "true")
    ask(sandbox, FIRST, "/moved/_purge", "POST", {"order": [revision]})
    configure(sandbox, [late], "couchdb/maintenance_mode", "false")
    for pod in sandbox.pods:
        send_request(sandbox, pod, "/moved/order?r=3")
    for pod, path in paths_by_pod(sandbox, "moved"):
        assert pod == late or send_request(sandbox, pod, f"{path}/order").status_code == 404
