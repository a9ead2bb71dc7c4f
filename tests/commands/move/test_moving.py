"""``rebalance`` and ``drain`` move shard copies to the right nodes, and bad input changes nothing.

These tests guard against calling a pod safe to remove too early, against deleting an old file that
is still needed, and against a move that breaks when it is interrupted, or when somebody else
changes a database or the cluster meanwhile.
"""

import re
from collections import Counter

import pytest

from couchdiscover.commands.move import observe
from couchdiscover_sandbox.couchdb.documents import Document, edit
from couchdiscover_sandbox.couchdb.volume import File
from couchdiscover_sandbox.http import Request, Response, Wire
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.move_trouble import (
    ERROR,
    answer_with,
    interrupt_when_named,
)
from tests.support.setups.nodes import (
    DOCUMENTS,
    ask,
    count_documents,
    create_database_on,
    create_documents,
    intercept,
    pretend_uptime,
    put,
    remove_member,
    send_request,
    separate,
)
from tests.support.setups.orders import grown
from tests.support.setups.scaling import edit_member

MAP = "/_node/_local/_dbs/orders"
THREE = {"couchdb-0", "couchdb-1", "couchdb-2"}

pytestmark = pytest.mark.slow


@pytest.fixture(params=[observe.TINY_FILE_DOCUMENTS, -1], ids=["small", "large"])
def file_size(request, monkeypatch):
    """Runs a test twice: couchdiscover copies small files itself, and CouchDB the others."""
    monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", request.param)


each_size = pytest.mark.usefixtures("file_size")


def holders(sandbox):
    """The pods that the shard map names. Each range must have three copies, all of them filled."""
    shards = ask(sandbox, "couchdb-0", "/orders/_shards")["shards"]
    documents = count_documents(sandbox, "orders")
    pods = {node.name: pod for pod, node in sandbox.nodes.items()}
    counts = [[documents[range_][pods[name]] for name in names] for range_, names in shards.items()]
    assert [len(copies) for copies in counts] == [3, 3]
    assert sum(max(copies) for copies in counts) == DOCUMENTS
    assert all(len(set(copies)) == 1 for copies in counts)
    return {pods[name] for names in shards.values() for name in names}


@pytest.mark.in_ci
@each_size
def test_a_scale_up_and_a_scale_down_by_commands_alone(make_sandbox):
    sandbox = grown(make_sandbox)
    assert run(sandbox, "check").problems == {"nodes_empty": "info"}
    planned = run(sandbox, "rebalance", "--dry-run").expect(3, written=set())
    assert "copy_shards" in planned.step_kinds
    moved = run(sandbox, "rebalance").expect(0)
    assert holders(sandbox) > {"couchdb-3"}
    progress = r"Moving (\d+) shard copies \(\d+ kB\), phase \d of 3, (\w+).*: .* left"
    copies, phases = map(set, zip(*re.findall(progress, moved.err), strict=True))
    assert copies == {str(moved.step_kinds.count("copy_shards"))}
    assert {"copying", "finishing"} <= phases
    run(sandbox, "rebalance").expect(0, changed=set(), steps=[])
    assert "copy_shards" in run(sandbox, "drain", "--replicas", "3", "--dry-run").step_kinds
    # The waits for old requests take longer than this timeout, and count as progress.
    drained = run(sandbox, "drain", "--replicas", "3", "--timeout", "10s")
    drained.expect(0, "safe to scale StatefulSet couchdb to 3")
    assert holders(sandbox) == THREE
    put(sandbox, "couchdb-0", "/new")
    assert "couchdb-3" not in str(ask(sandbox, "couchdb-0", "/new/_shards"))
    sandbox.scale(3)
    assert run(sandbox, "check").code == 3
    assert run(sandbox, "check", "--wait", "--timeout", "3s").code == 0
    assert run(sandbox, "rebalance").code == 3
    assert run(sandbox, pod="couchdb-1").expect(0).steps == []  # it leaves the member to a Job
    assert set(run(sandbox).step_kinds) == {"remove_old_name"}
    sandbox.network.skip(5)
    assert run(sandbox, "check").problems == {}
    assert run(sandbox).steps == []


def test_a_set_was_scaled_down_before_its_pod_was_drained(make_sandbox):
    """Scaling up, draining and scaling down again repairs the cluster, even if the volume
    was deleted with the pod."""
    sandbox = grown(make_sandbox)
    assert run(sandbox, "rebalance").code == 0
    sandbox.scale(3)
    sandbox.network.skip(60)
    for command in ("run", "check", "rebalance"):
        run(sandbox, command, COUCHDISCOVER_TIMEOUT="3s").expect(3, "drain")
    sandbox.scale(4, running=False)
    sandbox.start("couchdb-3")
    assert run(sandbox).code == 0
    assert run(sandbox, "drain", "--replicas", "3").code == 0
    sandbox.scale(3)
    assert run(sandbox).code == 0
    assert run(sandbox, "check").problems == {}
    assert holders(sandbox) == THREE


def test_former_copies_stay_where_their_deletion_would_be_told(make_sandbox):
    sandbox = grown(make_sandbox)
    put(sandbox, "couchdb-0", "/_global_changes")
    ended = run(sandbox, "drain", "--pod", "couchdb-0").expect(0)
    assert "delete_unused_copies" not in ended.step_kinds
    assert "couchdb-0" not in str(ask(sandbox, "couchdb-1", "/orders/_shards"))
    assert {len(there) for there in count_documents(sandbox, "orders").values()} == {4}
    run(sandbox, "drain", "--pod", "couchdb-0", "--dry-run").expect(0, written=set())


def copied_by_hand(sandbox, pod, uuid):
    """Returns the path of a file that somebody has copied to a pod. Both were written to since."""
    name = create_database_on(sandbox, {sandbox.nodes["couchdb-0"].name})
    put(sandbox, "couchdb-0", f"/{name}/old", {})
    sandbox.network.skip(60)
    named, other = (sandbox.node(owner).volume.shards for owner in ("couchdb-0", pod))
    path = next(path for path in named if f"/{name}." in path)
    other[path] = named[path].copy()
    other[path].uuid = uuid or other[path].uuid
    other[path].put(Document.of("own", f"1-{'a' * 32}", {}))
    put(sandbox, "couchdb-0", f"/{name}/new", {})
    return path


@pytest.mark.in_ci
@each_size
@pytest.mark.parametrize("uuid", ["", "f" * 32])
def test_a_drain_is_not_safe_while_a_file_has_a_document_of_its_own(make_sandbox, uuid):
    sandbox = grown(make_sandbox)
    path = copied_by_hand(sandbox, "couchdb-3", uuid)
    ended = run(sandbox, "drain", "--replicas", "3")
    named = sandbox.node("couchdb-0").volume.shards[path]
    ended.expect(6, "Do not remove the drained pods")
    assert named.get("own") is None
    assert path in str(ended.json["warnings"])


@pytest.mark.in_ci
def test_a_rebalance_keeps_a_file_with_a_document_of_its_own(make_sandbox):
    sandbox = grown(make_sandbox)
    path = copied_by_hand(sandbox, "couchdb-1", "f" * 32)
    for pod in sandbox.pods:
        sandbox.restart(pod)
    sandbox.network.skip(60)
    assert run(sandbox, "rebalance").code == 0
    assert path in sandbox.node("couchdb-1").volume.shards


@pytest.mark.in_ci
def test_old_files_are_deleted_only_after_a_restart_and_never_late(make_sandbox, monkeypatch):
    """Until the restart, a request could still write to them. Only large files are mentioned.

    If the command is paused right before the deletion, another run could use the file again.
    """
    sandbox, late = grown(make_sandbox), list[tuple[str, Request]]()
    pretend_uptime(sandbox, THREE)  # a lower uptime shows the restart
    assert "Old files" not in run(sandbox, "rebalance").expect(0).err
    monkeypatch.setattr("couchdiscover.commands.move.results.NOTABLE_BYTES", 1)
    files = {pod: set(sandbox.node(pod).volume.shards) for pod in sandbox.pods}
    ended = run(sandbox, "rebalance").expect(0, "Old files still take")
    assert "restart these pods" in ended.json["warnings"][0]
    assert "delete_unused_copies" not in ended.step_kinds
    for pod in THREE:
        sandbox.restart(pod)
    sandbox.network.skip(60)

    def hold(pod, request):
        if request.method == "DELETE" and "shards" in request.path:
            late.append((pod, request))
            return Wire(reset=True)
        return None

    intercept(form_cluster(sandbox), hold)
    run(sandbox, "rebalance", "--timeout", "3s")
    sandbox.network.skip(26)
    answers = [sandbox.node(pod).handle(request) for pod, request in late]
    assert {answer.status for answer in answers if isinstance(answer, Response)} == {401}

    sandbox.intercept = None
    assert set(run(sandbox, "rebalance").expect(0).step_kinds) == {"delete_unused_copies"}
    assert any(set(sandbox.node(pod).volume.shards) < files[pod] for pod in THREE)
    assert holders(sandbox) > {"couchdb-3"}


def test_to_take_one_drain_back_moves_nothing(make_sandbox):
    sandbox = grown(make_sandbox)
    for pod in ("couchdb-2", "couchdb-3"):
        edit_member(sandbox, pod, decom=True)
    run(sandbox, "drain", "--cancel", "--pod", "couchdb-3").expect(0, step_kinds=["uncordon_node"])
    assert holders(sandbox) == THREE


@each_size
def test_a_database_deleted_during_a_drain_leaves_no_files(make_sandbox):
    """An internal replication from the new copy can create the deleted source file again."""
    sandbox = grown(make_sandbox)
    create_documents(sandbox, "couchdb-0", "more")

    def delete():
        shards = sandbox.node("couchdb-0").volume.shards
        files = {path: file for path, file in shards.items() if "/more." in path}
        ask(sandbox, "couchdb-0", "/more", "DELETE")
        for path, old in files.items():
            shards[path] = File()
            for document in old.docs.values():
                shards[path].merge(document)

    call_after_requests(sandbox, "/_revs_limit", delete)
    assert run(sandbox, "drain", "--pod", "couchdb-0").code == 0
    assert "couchdb-0" not in holders(sandbox)
    assert send_request(sandbox, "couchdb-0", "/more").status_code == 404
    for pod in sandbox.pods:
        assert not [path for path in sandbox.node(pod).volume.shards if "/more." in path], pod


@pytest.mark.in_ci
@each_size
def test_a_database_recreated_during_a_drain_is_kept(make_sandbox):
    """Its deletion conflicts with a change of its shard map, which is deleted, too. The new
    database with the same name stays."""
    sandbox = grown(make_sandbox)
    create_documents(sandbox, "couchdb-0", "more")
    sandbox.network.skip(60)
    known = sandbox.node("couchdb-1").volume.dbs.get("more")
    assert known is not None
    deletion = edit(known, "more", {}, known.winner.name, deleted=True)
    state = "old"

    def delete_and_replace(_, request, proceed):
        nonlocal state
        if state == "deleted":
            state = "new"
            sandbox.network.skip(2)  # the time in seconds is a part of the file names
            put(sandbox, "couchdb-1", "/more")
            put(sandbox, "couchdb-1", "/more/new", {})
        answer = proceed()
        if state == "old" and b'"_id": "more"' in request.body:
            state = "deleted on another node"
            for pod in sandbox.pods:
                volume = sandbox.node(pod).volume
                volume.dbs.merge(deletion)
                for path in [path for path in volume.shards if "/more." in path]:
                    del volume.shards[path]
        elif request.method == "DELETE" and request.path == "/_node/_local/_dbs/more":
            state = "deleted"
        return answer

    sandbox.intercept = delete_and_replace
    assert run(sandbox, "drain", "--pod", "couchdb-0").code == 0
    assert state == "new"
    assert ask(sandbox, "couchdb-1", "/more")["doc_count"] == 1


@each_size
def test_somebody_edits_a_shard_map_meanwhile_and_takes_it_back(make_sandbox):
    """That leaves a deleted revision of the map. It does not mean that the database was deleted."""
    sandbox = grown(make_sandbox)
    create_documents(sandbox, "couchdb-0", "more")
    sandbox.network.skip(60)
    known = sandbox.node("couchdb-1").volume.dbs.get("more")
    assert known is not None
    edited = edit(known, "more", {**known.winner.body, "by": "hand"}, known.winner.name)
    deletion = edit(edited, "more", {}, edited.winner.name, deleted=True)
    merged = False

    def merge(_, request, proceed):
        nonlocal merged
        answer = proceed()
        if b'"_id": "more"' in request.body and not merged:
            merged = True
            for pod in sandbox.pods:
                sandbox.node(pod).volume.dbs.merge(deletion)
        return answer

    sandbox.intercept = merge
    assert run(sandbox, "drain", "--pod", "couchdb-0").code == 0
    assert merged
    assert ask(sandbox, "couchdb-1", "/more")["doc_count"] == DOCUMENTS


@each_size
def test_finish_a_move_whose_source_is_gone(make_sandbox):
    """The StatefulSet was scaled down before an interrupted drain had ended."""
    sandbox = grown(make_sandbox)
    assert run(sandbox, "rebalance").code == 0
    interrupt_when_named(sandbox, "drain", "--replicas", "3", timeout="3s")
    for words in ("drain --replicas 3", "drain --cancel", "rebalance"):
        run(sandbox, *words.split(), "--dry-run").expect(3, written=set())
    gone = sandbox.nodes["couchdb-3"].name
    sandbox.scale(3)
    remove_member(sandbox, "couchdb-0", gone)
    sandbox.network.skip(60)
    run(sandbox, "rebalance").expect(0)
    assert holders(sandbox) == THREE


def test_where_copies_are_stuck_is_said_in_time(make_sandbox, monkeypatch):
    """The last line names the pod whose copies make no progress, as on a full disk.

    It must not name only the other member, which was down at first.
    """
    monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
    sandbox = grown(make_sandbox)
    sandbox.stop("couchdb-1")
    sandbox.pause_replication("couchdb-3")
    call_after_requests(sandbox, "/", lambda: sandbox.start("couchdb-1"), 40)
    ended = run(sandbox, "rebalance").expect(3, "does not begin to replicate")
    assert ended.json["elapsed_seconds"] < 120
    assert "couchdb-3" in ended.last_line
    assert "255.255.255.255" not in str(ask(sandbox, "couchdb-0", MAP))
    signs = [each.time for each in sandbox.writes() if each.path.endswith("/couchdiscover/moving")]
    assert max(map(float.__sub__, signs[1:], signs)) < 10, "another one might have begun"


@each_size
def test_a_password_that_was_changed_is_not_tried_for_each_file(make_sandbox):
    sandbox = grown(make_sandbox)
    refused = Counter[str]()
    for number in range(15):
        put(sandbox, "couchdb-0", f"/more-{number}")

    def intercept(pod, request, proceed):
        if "shards/" in request.path:
            for each in sandbox.pods:
                sandbox.node(each).config.set("admins", "admin", "another", persist=True)
        answer = proceed()
        refused[pod] += isinstance(answer, Response) and answer.status in (401, 403)
        return answer

    sandbox.intercept = intercept
    assert run(sandbox, "rebalance").code == 5
    assert refused.pop("couchdb-0") <= 7, "the lease needs one more"
    assert max(refused.values()) <= 6


def test_another_node_has_its_address_by_now(make_sandbox):
    sandbox = grown(make_sandbox)

    def intercept(pod, request, proceed):
        moved = pod == "couchdb-0" and request.method == "DELETE"
        return sandbox.node("couchdb-1").handle(request) if moved else proceed()

    sandbox.intercept = intercept
    assert run(sandbox, "drain", "--pod", "couchdb-0").code == 0
    assert holders(sandbox) == {"couchdb-1", "couchdb-2", "couchdb-3"}


def conflict(sandbox):
    """Two members change a map while they do not see each other."""
    separate(sandbox, "couchdb-1")
    for pod in ("couchdb-0", "couchdb-1"):
        put(sandbox, pod, MAP, {**ask(sandbox, pod, MAP), "of": pod})
    for pod in THREE | {"couchdb-3"}:
        sandbox.network.heal(sandbox.node("couchdb-1").name, sandbox.node(pod).name)
    sandbox.network.skip(60)


def sets(pod, setting, value):
    return lambda sandbox: put(sandbox, pod, f"/_node/_local/_config/{setting}", value)


def local_database(sandbox):
    """One that is not sharded, as CouchDB 1.x made them."""

    def intercept(pod, request, proceed):
        answer = proceed()
        is_listing = (pod, request.path) == ("couchdb-3", "/_node/_local/_all_dbs")
        return Response(200, [*answer.body, "legacy"]) if is_listing else answer

    sandbox.intercept = intercept


REFUSED = {
    "no pod": ("drain --pod couchdb-9", 2, lambda _: None),
    "more than there are": ("drain --replicas 5", 2, lambda _: None),
    "nobody": ("drain", 2, lambda _: None),
    "no percentage": ("rebalance --tolerance 200%", 2, lambda _: None),
    "fewer nodes left than copies": ("drain --replicas 2", 6, lambda _: None),
    "a silent member": ("rebalance", 4, lambda sandbox: sandbox.stop("couchdb-1")),
    "maintenance mode": ("rebalance", 4, sets("couchdb-1", "couchdb/maintenance_mode", "true")),
    "maps in conflict": ("rebalance", 4, conflict),
    "one look only": ("rebalance --timeout 0", 4, lambda _: None),
    "a database of one node": ("drain --replicas 3 --dry-run", 3, local_database),
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_is_refused_writes_nothing(make_sandbox, name):
    words, code, happens = REFUSED[name]
    sandbox = grown(make_sandbox)
    happens(sandbox)
    run(sandbox, *words.split(), COUCHDISCOVER_TIMEOUT="6s").expect(code, changed=set())


def test_one_observation_is_not_enough_to_call_a_drain_safe(make_sandbox):
    """The deadline cuts the second observation short. The first one must not confirm itself."""
    sandbox = grown(make_sandbox)
    assert run(sandbox, "drain", "--replicas", "3").code == 0
    observations = 0

    def slow_down(pod, request, proceed):
        nonlocal observations
        observations += pod == "couchdb-0" and request.path == "/_membership"
        if observations > 1:
            sandbox.network.sleep(0.5)
        return proceed()

    sandbox.intercept = slow_down
    ended = run(sandbox, "drain", "--replicas", "3", "--timeout", "1s").expect(4)
    assert "safe" not in ended.last_line
    assert observations > 1


def test_a_member_learns_slowly_that_a_node_is_emptied(make_sandbox):
    """A member could place new databases on the node until it has seen the ``decom`` flag.

    We write the flag to one node, and must not mistake its slow replication for a failed write.
    """
    sandbox = grown(make_sandbox)
    answers = 0

    def forget(pod, request, proceed):
        nonlocal answers
        answer = proceed()
        if pod == "couchdb-1" and request.path.endswith("/_nodes/_all_docs") and answers < 40:
            answers += 1
            assert isinstance(answer, Response)
            for row in answer.body["rows"]:
                row["doc"].pop("decom", None)
        return answer

    sandbox.intercept = forget
    ended = run(sandbox, "drain", "--replicas", "3").expect(0)
    assert answers == 40, ended.last_line
    assert ended.step_kinds.count("cordon_node") == 1


@each_size
def test_a_joining_node_brings_the_deletion_of_its_own_users(make_sandbox):
    """``run`` has deleted the new node's empty ``_users``, not that of the cluster."""
    sandbox, shard_map = grown(make_sandbox), {"by_range": {"00000000-ffffffff": ["x@joining"]}}
    own = edit(None, "_users", shard_map, None)
    deletion = edit(own, "_users", {}, own.winner.name, deleted=True)

    def replicate():
        for pod in sandbox.pods:
            sandbox.node(pod).volume.dbs.merge(deletion)

    def join(_, request):
        if b'"_users"' in request.body and request.path.endswith("/_bulk_docs"):
            sandbox.network.later(0.5, replicate)

    intercept(sandbox, join)
    assert run(sandbox, "drain", "--pod", "couchdb-0").code == 0
    assert "db_name" in ask(sandbox, "couchdb-1", "/_users")


def test_a_replication_without_a_database_is_running(make_sandbox):
    """CouchDB lists replications of ``POST /_replicate`` like this."""
    sandbox = grown(make_sandbox)
    put(sandbox, "couchdb-0", "/orders/_design/v", {"views": {"a": {"map": "function(d){}"}}})
    tasks = Response(200, [{"type": "replication", "database": None, "doc_id": None}])
    answered = answer_with(sandbox, tasks, lambda request: request.path == "/_active_tasks")
    run(sandbox, "drain", "--pod=couchdb-0").expect(0)
    assert answered


@pytest.mark.parametrize(("kind", "activity"), [("split", "splitting"), ("move", "moving")])
def test_a_resharding_job_begins_during_the_wait_for_requests(make_sandbox, kind, activity):
    """The job could later write its new ranges on the drained node into the shard map."""
    sandbox = grown(make_sandbox)
    file = next(path for path in sandbox.node("couchdb-0").volume.shards if "/orders." in path)
    job = {"id": "1", "type": kind, "source": file, "job_state": "running"}
    jobs = Response(200, {"jobs": [job]})
    now = sandbox.network.now
    begins_at = now() + 40
    answer_with(sandbox, jobs, lambda r: now() > begins_at and r.path == "/_reshard/jobs")
    ended = run(sandbox, "drain", "--pod=couchdb-0", "--timeout=20s").expect(4)
    assert set(ended.step_kinds) == {"cordon_node", "copy_shards"}
    assert f"{activity} the shards of orders" in ended.last_line


def test_the_last_edit_fails_once(make_sandbox):
    """Then the wait for requests begins again, which takes longer than the timeout."""
    sandbox = grown(make_sandbox)
    fails_from = sandbox.network.now() + 50

    def is_late_edit(request):
        return sandbox.network.now() > fails_from and "_dbs/_bulk_docs" in request.path

    failed = answer_with(sandbox, ERROR, lambda request: not failed and is_late_edit(request))
    run(sandbox, "rebalance", "--timeout=45s").expect(0)
    assert failed


def test_progress_is_shown_before_all_copies_are_filled(make_sandbox, monkeypatch):
    """The copies for one of two new nodes do not arrive."""
    monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
    sandbox = form_cluster(make_sandbox(3))
    for number in range(5):  # before the scale-up, so that both new nodes certainly need copies
        create_documents(sandbox, "couchdb-0", f"orders-{number}")
    sandbox.scale(5)
    form_cluster(sandbox).pause_replication("couchdb-3")
    ended = run(sandbox, "rebalance").expect(3, "does not begin to replicate")
    lines = re.findall(r"copying: (\d+) kB left(, \d+ kB/s, about \d+ min)?", ended.err)
    (first, _), *_, (last, rate) = lines
    assert 0 < int(last) < int(first)
    assert rate
