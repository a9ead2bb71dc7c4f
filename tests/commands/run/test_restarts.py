"""A restarted member answers nobody until it has the writes and permissions that it has missed.

What could go wrong: peers read its outdated copies, a revoked user reads through it, it stays
closed because of its peers or a kill, or we close or open a node that is not ours to close or open.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.documents import ANN_ONLY, of_copies, write
from tests.support.setups.nodes import intercept, put, start_in_order
from tests.support.setups.orders import FIRST, POD, SECOND, file_on
from tests.support.setups.situations import configure
from tests.support.setups.starts import (
    is_open,
    killed_at_each_write,
    not_created,
    start_like_the_chart,
)

QUICK = "--timeout=5s"
MODE = "/_config/couchdb/maintenance_mode"


def after_an_outage(make, nodes=3):
    """The pod is down, and has missed a document and a change of permissions."""
    sandbox = form_cluster(make(nodes))
    put(sandbox, FIRST, f"/orders?q=1&n={nodes}")
    write(sandbox, "orders", [0])
    sandbox.network.skip(60)
    sandbox.stop(POD)
    write(sandbox, "orders", [1])
    put(sandbox, FIRST, "/orders/_security", ANN_ONLY)
    sandbox.network.skip(60)
    return sandbox


def serves_old_answers(sandbox):
    file = file_on(sandbox, POD)
    is_outdated = "d1" not in file.docs or file.settings.get("_security") != ANN_ONLY
    return is_outdated and sandbox.node(POD).maintenance != "true"


def start_open(sandbox):
    """Starts the pod as a manifest without our ini file does."""
    sandbox.pause_replication(POD)
    sandbox.initialize(POD)
    sandbox.start(POD)


@pytest.mark.parametrize("pod", [POD, None], ids=["in the pod", "in a Job"])
def test_the_node_stays_closed_until_it_has_caught_up(make_sandbox, pod):
    sandbox, seen = after_an_outage(make_sandbox), set[bool]()
    sandbox.pause_replication(POD)
    start_like_the_chart(sandbox, POD)
    intercept(sandbox, lambda *_: seen.add(serves_old_answers(sandbox)))
    run(sandbox, QUICK, pod=pod).expect(4, "stays in maintenance mode")
    sandbox.resume_replication(POD)
    ended = run(sandbox, pod=pod).expect(0)
    assert seen == {False}
    assert is_open(sandbox, POD)
    assert (ended.json["warnings"], ended.json["not_checked"]) == ([], [])
    assert of_copies(sandbox, "orders", "_security") == [ANN_ONLY] * 3


def test_all_pods_start_in_order(make_sandbox):
    sandbox = start_in_order(after_an_outage(make_sandbox))
    for number, pod in enumerate(sandbox.pods, 1):
        with not_created(sandbox, *sandbox.pods[number:]):
            sandbox.set_phase(pod, "running")
            start_like_the_chart(sandbox, pod)
            run(sandbox, pod=pod).expect(0)
        assert is_open(sandbox, pod)
        sandbox.end_initialization(pod)
    assert not serves_old_answers(sandbox)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("peers", [[FIRST], [FIRST, SECOND]], ids=["one", "both"])
@pytest.mark.parametrize("state", ["down", "silent", "closed", "in the user's mode"])
def test_the_node_opens_if_one_peer_runs(make_sandbox, peers, state):
    sandbox = after_an_outage(make_sandbox)
    for peer in peers:
        if state == "down":
            sandbox.stop(peer)
        elif state == "silent":
            sandbox.node(peer).freeze()
        elif state == "closed":
            start_like_the_chart(sandbox, peer)
        else:
            configure(sandbox, [peer], "couchdb/maintenance_mode", "true")
    modes = [sandbox.node(peer).maintenance for peer in peers]
    start_like_the_chart(sandbox, POD)
    has_source = len(peers) == 1 or state not in ("down", "silent")
    ended = run(sandbox, "--timeout=2m", pod=POD).expect(0 if has_source else 4)
    assert is_open(sandbox, POD) is has_source
    assert "Timed out" not in str(ended.json["warnings"])
    assert not serves_old_answers(sandbox)
    assert [sandbox.node(peer).maintenance for peer in peers] == modes


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("has_the_change", [True, False])
def test_a_refilled_copy_votes_only_with_permissions_from_a_client(make_sandbox, has_the_change):
    """Only the copy that is being refilled can give the new permissions a majority."""
    sandbox = after_an_outage(make_sandbox)
    start_like_the_chart(sandbox, SECOND, empty=True)
    sandbox.network.skip(60)
    if has_the_change:
        put(sandbox, FIRST, "/orders/_security", ANN_ONLY)
    start_like_the_chart(sandbox, FIRST)  # so that no peer has been open all the time
    start_like_the_chart(sandbox, POD)
    ended = run(sandbox, pod=POD).expect(0)
    assert ("correct_security" in ended.step_kinds) is has_the_change
    assert ("different permissions: orders" in str(ended.json["warnings"])) is not has_the_change
    assert file_on(sandbox, FIRST).settings["_security"] == ANN_ONLY
    assert (file_on(sandbox, POD).settings.get("_security") == ANN_ONLY) is has_the_change


def test_permissions_that_change_while_we_correct_them(make_sandbox):
    sandbox, newest = after_an_outage(make_sandbox), {"members": {"names": ["bob"]}}
    start_like_the_chart(sandbox, POD)

    def change_first(_pod, request, proceed):
        if request.is_write and request.path.endswith("/_security") and request.json() != newest:
            sandbox.ask(FIRST, "PUT", "/orders/_security", newest)
        return proceed()

    sandbox.intercept = change_first
    run(sandbox, pod=POD).expect(0)
    assert of_copies(sandbox, "orders", "_security") == [newest] * 3


def test_a_restart_right_before_the_opening_is_caught_up_too(make_sandbox):
    sandbox = after_an_outage(make_sandbox)
    start_like_the_chart(sandbox, POD)
    sandbox.network.skip(60)

    def restart(_pod, request):
        if request.path.endswith("/_system") and _pod == POD:  # for the lock
            sandbox.intercept = None
            sandbox.node(POD).stop()
            write(sandbox, "orders", [2])
            sandbox.pause_replication(POD)
            sandbox.node(POD).wipe(data=False, config=False)
            sandbox.node(POD).start()

    intercept(sandbox, restart)
    run(sandbox, QUICK, pod=POD).expect(4)
    assert sandbox.node(POD).maintenance == "true"


def test_a_single_node_opens_while_others_are_joining_it(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    sandbox.scale(3)
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod, empty=pod != FIRST)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)
    assert all(is_open(sandbox, pod) for pod in sandbox.pods)


# --- manifests that start CouchDB open ---


def test_the_own_run_closes_the_node_before_its_slow_requests(make_sandbox):
    sandbox, seen = after_an_outage(make_sandbox), set[bool]()
    start_open(sandbox)

    def look(_pod, request):
        if request.path.endswith("/_all_dbs"):
            seen.add(serves_old_answers(sandbox))
        if request.path.endswith("/_sync_shards"):
            sandbox.resume_replication(POD)

    intercept(sandbox, look)
    ended = run(sandbox, pod=POD).expect(0)
    assert seen == {False}
    assert ended.step_kinds.count("close_node") == 1
    assert is_open(sandbox, POD)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(
    "case", ["a Job", "a Ready pod", "--no-wait-for-copies", "the user's nolb"]
)
def test_runs_that_do_not_close_a_node(make_sandbox, case):
    sandbox = after_an_outage(make_sandbox)
    start_open(sandbox)
    if case == "a Ready pod":
        sandbox.end_initialization(POD)
    elif case == "the user's nolb":
        configure(sandbox, [POD], "couchdb/maintenance_mode", "nolb")
    words = [case] if case.startswith("-") else []
    ended = run(sandbox, "run", QUICK, *words, pod=None if case == "a Job" else POD)
    assert not [request for request in ended.requests if request.path.endswith(MODE)]


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("starts_closed", [True, False], ids=["starts closed", "starts open"])
def test_a_run_is_killed_after_each_write(make_sandbox, starts_closed):
    def prepare():
        sandbox = after_an_outage(make_sandbox)
        if starts_closed:
            start_like_the_chart(sandbox, POD)
        else:
            start_open(sandbox)
            sandbox.resume_replication(POD)
        return sandbox

    for writes, sandbox in killed_at_each_write(prepare, POD):
        assert not (starts_closed and serves_old_answers(sandbox)), writes
        run(sandbox, pod=POD).expect(0)
        assert is_open(sandbox, POD), writes
        assert not serves_old_answers(sandbox), writes
        configure(sandbox, [POD], "couchdb/maintenance_mode", "true")
        assert run(sandbox, "check").reason == "maintenance_mode", "a later mode is the user's"
