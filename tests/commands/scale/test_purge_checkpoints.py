"""No purge checkpoint may keep the name of a node that has left the cluster.

The checkpoints must be corrected before the member is removed, even if the command is killed or a
node is unavailable. ``tests/support/checks/purges.py`` also checks after each command that no
member was removed too early.
"""

from collections import Counter

import pytest

from couchdiscover.actions import purge_checkpoints
from couchdiscover.commands.run import apply
from couchdiscover_sandbox.http import Response, Wire
from tests.support.checks.guard import Guard
from tests.support.pages.blocks import block_of
from tests.support.pages.remedies import REPAIRS, Operator, filled_in
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.move_trouble import (
    answer_with,
    interrupt_when_named,
)
from tests.support.setups.nodes import (
    DEAD,
    DOCUMENTS,
    ask,
    intercept,
    put,
    remove_member,
    send_request,
)
from tests.support.setups.scaling import with_data

FIRST, DRAINED = "couchdb-0", "couchdb-3"
PAGE = "docs/how-to/repairs.md"
LIST = "pod=POD\ncheckpoints="
DELETE = "while read"
PROBLEM = "purge_checkpoints_outdated"

slow = pytest.mark.slow


def purge_in_each_range(sandbox):
    rows = ask(sandbox, FIRST, "/orders/_all_docs")["rows"][: DOCUMENTS - 2]
    ask(sandbox, FIRST, "/orders/_purge", "POST", {r["id"]: [r["value"]["rev"]] for r in rows})
    sandbox.network.skip(60)


def targets(sandbox):
    """Counts the purge checkpoints in all files of all pods by their target."""
    return Counter(
        str(body["target"])
        for pod in sandbox.pods
        for file in sandbox.node(pod).volume.shards.values()
        for name, body in file.local.items()
        if name.startswith("purge-mem3-")
    )


def after_a_drain(make):
    """Returns a cluster whose drained pod is gone but still a member, and that member's name."""
    sandbox = with_data(make, 4)
    purge_in_each_range(sandbox)
    name = sandbox.nodes[DRAINED].name
    run(sandbox, "drain", f"--pod={DRAINED}").expect(0)
    sandbox.scale(3)
    sandbox.network.skip(60)
    assert targets(sandbox)[name]
    return sandbox, name


def after_a_rename(make):
    sandbox = with_data(make, 3)
    purge_in_each_range(sandbox)
    sandbox.rename(namespace="restored")
    return sandbox


def is_about_checkpoints(request):
    is_listing = request.path.endswith("/_local_docs") and "purge-mem3-~" in str(request.query)
    return is_listing or "purge-mem3-" in request.path


def kill_after(sandbox, requests):
    """Drops every request once the nodes have processed so many requests about checkpoints."""

    def drop(_pod, request, proceed):
        nonlocal requests
        if requests <= 0:
            return Wire(reset=True)
        requests -= is_about_checkpoints(request)
        return proceed()

    return Guard(sandbox, drop)


@pytest.mark.in_ci
@slow
def test_run_deletes_only_the_checkpoints_of_the_drained_node_and_check_reports_none(make_sandbox):
    sandbox, name = after_a_drain(make_sandbox)
    others = {target: count for target, count in targets(sandbox).items() if target != name}
    assert PROBLEM not in run(sandbox, "check").problems
    guard = Guard(sandbox)
    run(sandbox, "run").expect(0)
    assert PROBLEM not in run(sandbox, "check").expect(0).problems
    assert name not in sandbox.node(FIRST).members
    assert (targets(sandbox), guard.harmful) == (others, [])


def test_check_reports_a_checkpoint_of_a_former_node_in_a_single_copy(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    purge_in_each_range(sandbox)
    assert targets(sandbox)
    assert not run(sandbox, "check").expect(0).problems
    *_, (pod, path) = paths_by_pod(sandbox, "orders")
    checkpoint = f"_local/purge-mem3-{'0' * 32}-{'1' * 32}"
    put(sandbox, pod, f"{path}/{checkpoint}", {"target": DEAD, "purge_seq": 0})
    (problem,) = run(sandbox, "check").expect(0).json["problems"]
    assert (problem["reason"], problem["subjects"]) == (PROBLEM, ["orders"])


@pytest.mark.slow
@pytest.mark.in_ci
def test_check_does_not_report_the_checkpoints_of_an_unfinished_move(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    purge_in_each_range(sandbox)
    interrupt_when_named(sandbox, "drain", "--replicas=3")
    problems = run(sandbox, "check").problems
    assert problems.keys() & {PROBLEM, "moves_unfinished"} == {"moves_unfinished"}


def test_adopt_keeps_the_checkpoints_under_the_new_names_and_check_reports_none(make_sandbox):
    """They must be renamed, so the advice to delete them would do harm."""
    sandbox = after_a_rename(make_sandbox)
    before = targets(sandbox)
    assert PROBLEM not in run(sandbox, "check").problems
    ended = run(sandbox, "adopt").expect(0)
    assert PROBLEM not in run(sandbox, "check").expect(0).problems
    assert targets(sandbox) == {
        name.replace(".default.", ".restored."): count for name, count in before.items()
    }
    assert not [r for r in ended.requests if r.method == "DELETE" and "purge-mem3-" in r.path]


@slow
def test_adopt_corrects_names_that_somebody_has_removed_by_hand(make_sandbox):
    sandbox = after_a_rename(make_sandbox)
    for pod in sandbox.pods:
        for name in sandbox.node(pod).members - {sandbox.nodes[pod].name}:
            remove_member(sandbox, pod, name)
    assert PROBLEM not in run(sandbox, "check").problems
    run(sandbox, "adopt").expect(0)
    assert set() < targets(sandbox).keys() <= sandbox.node(FIRST).members


@slow
@pytest.mark.parametrize("command", ["run", "adopt"])
def test_a_killed_command_leaves_no_checkpoint_when_it_is_repeated(make_sandbox, command):
    """Each attempt is killed one request later than the previous one, until an attempt succeeds."""
    sandbox = after_a_drain(make_sandbox)[0] if command == "run" else after_a_rename(make_sandbox)
    for requests in range(1, 200):
        guard = kill_after(sandbox, requests)
        code = run(sandbox, command, "--timeout=10s").code
        assert not guard.harmful
        if code == 0:
            break
    assert (code, requests > 1) == (0, True)
    assert set() < targets(sandbox).keys() <= {sandbox.nodes[pod].name for pod in sandbox.pods}


@slow
def test_a_drained_member_does_not_block_the_removal_of_a_dead_pod(make_sandbox):
    """``run`` cannot remove the drained couchdb-4 first, because couchdb-3 never comes back."""
    sandbox = with_data(make_sandbox, 5)
    purge_in_each_range(sandbox)
    run(sandbox, "drain", "--pod=couchdb-4").expect(0)
    sandbox.scale(4)
    sandbox.stop("couchdb-3")
    run(sandbox, "scale", "--replicas=3", "--remove-unread=couchdb-3").expect(0)
    staying = {sandbox.nodes[pod].name for pod in sandbox.pods}
    assert set() < targets(sandbox).keys() <= sandbox.node(FIRST).members == staying


@slow
def test_a_drained_pod_that_returns_during_the_correction_stays_a_member(make_sandbox):
    sandbox, name = after_a_drain(make_sandbox)

    def scale_up(_pod, request):
        if is_about_checkpoints(request) and sandbox.replicas == 3:
            sandbox.scale(4)
            for pod in sandbox.pods:  # the new pod's own run makes the nodes connect in this way
                ask(sandbox, pod, f"/_node/{name}/_config/cluster")

    intercept(sandbox, scale_up)
    ended = run(sandbox, "run").expect(0)
    assert not [r for r in ended.requests if r.method == "DELETE" and "/_nodes/" in r.path]
    assert name in sandbox.node(FIRST).members


@slow
def test_a_drained_node_stays_a_member_until_all_files_can_be_corrected(make_sandbox):
    sandbox, name = after_a_drain(make_sandbox)

    def fail(_pod, request):
        if not is_about_checkpoints(request) or "orders" not in request.path:
            return None
        if failure == "an error":
            return Response(500, {"error": "unknown_error"})
        return Response(200, {"ok": True}) if request.method == "DELETE" else None

    intercept(sandbox, fail)
    for failure in ("an error", "a deletion without effect"):
        run(sandbox, "run", "--timeout=10s").expect(4, "Failed to remove old node name")
        assert name in sandbox.node(FIRST).members, failure
    sandbox.intercept = None
    sandbox.stop("couchdb-1")
    run(sandbox, "run", "--timeout=10s").expect(4, "couchdb-1")
    assert name in sandbox.node(FIRST).members
    sandbox.start("couchdb-1")
    run(sandbox, "run").expect(0)
    assert name not in sandbox.node(FIRST).members | targets(sandbox).keys()


@slow
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_pod_becomes_ready_and_leaves_the_drained_node_to_a_job(make_sandbox, is_lost):
    sandbox, name = after_a_drain(make_sandbox)
    sandbox.replace("couchdb-1", data=not is_lost)
    answer_with(sandbox, Wire(reset=True), is_about_checkpoints)
    run(sandbox, "run", "--ensure-db=new", pod="couchdb-1").expect(0, "is a member")
    assert name in sandbox.node(FIRST).members
    assert sandbox.node(FIRST).map_of("new")


@slow
def test_checking_many_files_can_take_longer_than_the_timeout(make_sandbox, monkeypatch):
    sandbox, name = after_a_drain(make_sandbox)
    put(sandbox, FIRST, "/many?q=32")
    monkeypatch.setattr(purge_checkpoints, "FILES_PER_REPORT", 2)
    intercept(sandbox, lambda _, r: sandbox.network.skip(1) if is_about_checkpoints(r) else None)
    run(sandbox, "run", "--timeout=30s").expect(0)
    assert name not in sandbox.node(FIRST).members


@slow
def test_a_move_corrects_an_old_file_before_it_uses_the_file_again(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    run(sandbox, "drain", f"--pod={DRAINED}").expect(0)
    for path, file in sandbox.node(DRAINED).volume.shards.items():
        if "/orders." in path:
            file.put_local(f"purge-mem3-{file.uuid}-{'0' * 32}", {"target": DEAD, "purge_seq": 0})
    run(sandbox, "drain", f"--pod={DRAINED}", "--cancel").expect(0)
    run(sandbox, "drain", f"--pod={FIRST}").expect(0)
    for pod, path in paths_by_pod(sandbox, "orders"):
        assert DEAD not in str(ask(sandbox, pod, f"{path}/_local_docs?include_docs=true"))


@slow
def test_the_checks_object_if_the_checkpoints_stay(make_sandbox, monkeypatch):
    sandbox, _ = after_a_drain(make_sandbox)
    monkeypatch.setattr(apply, "correct_before_removal", lambda *_: None)
    guard = Guard(sandbox)
    with pytest.raises(AssertionError, match="A member was removed too early"):
        run(sandbox, "run")
    assert "still contains" in guard.harmful[0]


def list_checkpoints(operator, pod=FIRST):
    """Runs the page's listing, and returns the former node of each checkpoint."""
    lines = operator.type(filled_in(block_of(REPAIRS, LIST), {"POD": pod})).splitlines()
    return [line.split()[0] for line in lines]


@slow
@pytest.mark.runs(PAGE, LIST, DELETE)
@pytest.mark.usefixtures("each_shell")
def test_the_page_deletes_only_the_checkpoints_of_a_former_node(newest_or_real, tmp_path):
    sandbox = form_cluster(newest_or_real(2))
    put(sandbox, FIRST, "/a%2Fb?q=1")
    put(sandbox, FIRST, "/a%2Fb/document", {})  # `check` reads no checkpoints in a blank file
    formers, others = [], []
    for pod, path in paths_by_pod(sandbox, "a/b"):
        # CouchDB 3.5.2 itself deletes a checkpoint whose ID begins with another file's UUID, or
        # whose target has no copy of its range.
        own = f"{path}/_local/purge-mem3-{ask(sandbox, pod, path)['uuid']}"
        former, member, client = f"{own}-{'1' * 32}", f"{own}-{'2' * 32}", f"{path}/_local/client"
        for url, target in ((former, DEAD), (member, sandbox.nodes[FIRST].name), (client, DEAD)):
            put(sandbox, pod, url, {"target": target, "range": [0, 2**32 - 1], "purge_seq": 0})
        formers.append((pod, former))
        others += [(pod, member), (pod, client)]
    assert PROBLEM in run(sandbox, "check").problems

    operator = Operator(sandbox, tmp_path)
    assert list_checkpoints(operator, "mistyped") == [], "unknown members are not former members"
    assert operator.paste(DELETE) == []
    assert list_checkpoints(operator) == [DEAD, DEAD]
    operator.paste(DELETE)

    assert list_checkpoints(operator) == []
    assert PROBLEM not in run(sandbox, "check").problems
    assert [each for each in formers + others if send_request(sandbox, *each).ok] == others
