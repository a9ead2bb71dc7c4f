"""A node on a new volume starts in maintenance mode, and ``run`` opens or refills it.

What could go wrong: clients read the empty copies of a lost volume, a node stays closed although
its pod's run has ended, or a command takes the mode for the operator's.
"""

import itertools
from collections.abc import Callable
from functools import partial

import pytest

from couchdiscover_sandbox.http import Wire
from couchdiscover_sandbox.testbed import API
from tests.support.checks.guard import Guard
from tests.support.running.in_process import run_here
from tests.support.running.processes import PASSWORD
from tests.support.running.runs import run, start
from tests.support.running.scheduler import KILLED, Scheduler, run_together
from tests.support.setups.nodes import (
    DOCUMENTS,
    ask,
    fail_requests,
    intercept,
    make_statefulset_old,
    send_request,
    start_in_order,
    stop_pods,
)
from tests.support.setups.orders import with_replicated_orders
from tests.support.setups.refills import create_viewed, using_views
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.starts import is_open, start_like_the_chart
from tests.support.waiting import wait_until

POD = "couchdb-2"
MODE = "/_node/_local/_config/couchdb/maintenance_mode"
QUICK = "--timeout=3s"


def assert_opens_again(sandbox, pod, *words):
    """Restarts CouchDB's container, after which the container ``reopen`` executes ``run``."""
    assert is_open(sandbox, pod)
    sandbox.restart(pod)
    assert not is_open(sandbox, pod)
    run(sandbox, *words, pod=pod).expect(0)
    assert is_open(sandbox, pod)


def new_nodes(make, size):
    sandbox = make(size)
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod, empty=True)
    return sandbox


# --- a kill and a restart at every step ---


def first_installation(make):
    """The last pod starts, after a Job has opened and joined the others."""
    sandbox = make(3)
    for pod in sandbox.pods[:2]:
        sandbox.ask(pod, "PUT", f"/_node/_local/_nodes/{sandbox.node('couchdb-0').name}", {})
    start_like_the_chart(sandbox, POD, empty=True)
    return sandbox


def scale_up(make):
    sandbox = with_replicated_orders(make, 2)
    sandbox.scale(3)
    start_like_the_chart(sandbox, POD, empty=True)
    return sandbox


def lost_volume(make):
    sandbox = with_replicated_orders(make)
    start_like_the_chart(sandbox, POD, empty=True)
    return sandbox


def serves_empty_copy(sandbox):
    node = sandbox.node(POD)
    orders = node.map_of("orders")
    if (
        orders is None
        or not any(node.name in names for names in orders.by_range.values())
        or node.maintenance == "true"
    ):
        return False
    files = [file for path, file in node.volume.shards.items() if "/orders." in path]
    return sum(len(file.docs) for file in files) < DOCUMENTS


Accident = Callable[[Sandbox], None]
ACCIDENTS: dict[str, Accident] = {
    "only the run is killed": lambda _: None,
    "the container restarts": lambda sandbox: sandbox.restart(POD),
    "the pod is replaced": lambda sandbox: start_like_the_chart(sandbox, POD),
}
SITUATIONS = [first_installation, scale_up, lost_volume]


def finish_start(sandbox):
    """Repeats ``run`` as Kubernetes does, and checks that the node serves for good."""
    run(sandbox, pod=POD).expect(0)
    assert not serves_empty_copy(sandbox)
    sandbox.end_initialization(POD)
    assert_opens_again(sandbox, POD)


@pytest.mark.slow
@pytest.mark.parametrize("accident", ACCIDENTS)
@pytest.mark.parametrize("situation", SITUATIONS)
def test_a_run_is_killed_after_each_write(make_sandbox, situation, accident):
    for writes in itertools.count():
        sandbox = situation(make_sandbox)
        guard = Guard(sandbox)
        with Scheduler(sandbox) as scheduler:
            code = scheduler.wait(scheduler.start(pod=POD, writes=writes)).code
        ACCIDENTS[accident](sandbox)
        assert not serves_empty_copy(sandbox), writes
        finish_start(sandbox)
        assert guard.harmful == [], writes
        sandbox.close()
        if code != KILLED:
            break
    assert writes > 2


def restarting_before_each_request(make, situation):
    """Yields sandboxes in which CouchDB restarts before the first request to it, the second, and so
    on, until a run has ended without a restart."""
    for moment in itertools.count():
        sandbox, requests = situation(make), itertools.count()

        def restart(pod, _, proceed):
            if pod == POD and next(requests) == moment:  # noqa: B023 - used before the next round
                sandbox.node(POD).wipe(data=False, config=False)  # noqa: B023
            assert not serves_empty_copy(sandbox)  # noqa: B023
            return proceed()

        sandbox.intercept = restart
        yield sandbox
        sandbox.close()
        if next(requests) <= moment:
            return


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("situation", SITUATIONS)
def test_couchdb_restarts_before_each_request_of_a_run(make_sandbox, situation):
    for sandbox in restarting_before_each_request(make_sandbox, situation):
        # No promise of the exit code is checked, because a restart after the last reading closes
        # the node again. The container `reopen` then executes another run.
        run_here(sandbox, (), sandbox.environment(POD))
        sandbox.intercept = None
        assert not serves_empty_copy(sandbox)
        finish_start(sandbox)


# --- new volumes ---


def watch_up(sandbox, pods):
    """Returns a set that collects the pods whose ``/_up`` succeeds before they know ``_users``.

    An image such as Budibase's would create that database at such a moment.
    """
    too_early = set[str]()

    def look(_pod, _request):
        nodes = {pod: sandbox.node(pod) for pod in pods}
        lacking = (pod for pod, node in nodes.items() if node.map_of("_users") is None)
        too_early.update(pod for pod in lacking if nodes[pod].maintenance not in ("true", "nolb"))

    intercept(sandbox, look)
    return too_early


@pytest.mark.parametrize("size", [1, 3])
def test_the_pods_of_a_first_installation_are_up_only_after_it_is_finished(make_sandbox, size):
    sandbox = new_nodes(make_sandbox, size)
    too_early = watch_up(sandbox, sandbox.pods)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)
        assert "maintenance" not in str(ended.json["warnings"])
    assert not too_early
    for pod in sandbox.pods:
        assert_opens_again(sandbox, pod)


@pytest.mark.parametrize("pod", [POD, None], ids=["in the pod", "in a Job"])
def test_a_new_pod_is_up_only_when_it_has_the_shard_maps(make_sandbox, pod):
    sandbox = scale_up(make_sandbox)
    too_early = watch_up(sandbox, [POD])
    sandbox.slow_down_maps(5)
    run(sandbox, QUICK, pod=pod).expect(4)
    assert not is_open(sandbox, POD)
    assert sandbox.node(POD).maintenance == "nolb", "it would miss writes to new databases"
    assert "maintenance_mode" not in str(run(sandbox, "check").json["problems"])
    run(sandbox, pod=pod).expect(0)
    assert not too_early
    assert_opens_again(sandbox, POD)


def test_pods_in_order_are_up_only_when_they_know_the_databases_of_the_first(make_sandbox):
    sandbox = start_in_order(make_sandbox(1, replicas=3))
    for pod in ("couchdb-0", "couchdb-1", "couchdb-2"):
        if pod != "couchdb-0":
            sandbox.create(pod)
        start_like_the_chart(sandbox, pod, empty=True)
        too_early = watch_up(sandbox, {pod} - {"couchdb-0"})
        run(sandbox, pod=pod).expect(0)
        assert not too_early
        status = send_request(sandbox, pod, "/_users", "PUT").status_code
        assert status == (201 if pod == "couchdb-0" else 412)
        sandbox.end_initialization(pod)


@pytest.mark.parametrize("can_open", [True, False], ids=["opened", "cannot be opened"])
def test_a_pod_that_gives_up_waiting_for_a_pending_pod_is_ready_only_if_it_is_up(
    make_sandbox, can_open
):
    sandbox = new_nodes(make_sandbox, 2)
    sandbox.stop("couchdb-1")
    sandbox.set_phase("couchdb-1", "pending")

    def refuse_to_open(pod, request):
        is_opening = request.path == MODE and request.is_write and request.json() == "false"
        return Wire(reset=True) if is_opening and not can_open else None

    intercept(sandbox, refuse_to_open)
    run(sandbox, QUICK, pod="couchdb-0").expect(0 if can_open else 4)
    assert is_open(sandbox, "couchdb-0") == can_open


def test_the_cluster_is_not_finished_before_the_coordinator_is_admitted(make_sandbox):
    sandbox = new_nodes(make_sandbox, 2)
    ended = run(sandbox, QUICK, pod="couchdb-1")
    ended.expect(4)
    assert "couchdb-0 to leave the maintenance mode" in ended.json["message"]
    assert sandbox.node("couchdb-1").map_of("_users") is None


def test_a_job_opens_new_nodes(make_sandbox):
    sandbox = new_nodes(make_sandbox, 3)
    too_early = watch_up(sandbox, sandbox.pods)
    ended = run(sandbox)
    ended.expect(0)
    assert ended.json["warnings"] == []
    assert not too_early
    assert all(is_open(sandbox, pod) for pod in sandbox.pods)


def test_the_first_pod_in_order_starts_without_the_others(make_sandbox):
    sandbox = start_in_order(make_sandbox(1, replicas=3))
    start_like_the_chart(sandbox, "couchdb-0", empty=True)
    run(sandbox, pod="couchdb-0").expect(0)
    assert_opens_again(sandbox, "couchdb-0")


def test_a_node_with_its_own_users_starts_while_other_pods_are_pending(make_sandbox):
    sandbox = new_nodes(make_sandbox, 3)
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.ask("couchdb-0", "PUT", "/_users")
    run(sandbox, QUICK, pod="couchdb-0").expect(0)
    assert_opens_again(sandbox, "couchdb-0", QUICK)


def test_start_alone_opens_a_node_whose_peers_do_not_respond(make_sandbox):
    sandbox = new_nodes(make_sandbox, 3)
    sandbox.stop("couchdb-1")
    sandbox.stop("couchdb-2")
    run(sandbox, QUICK, pod="couchdb-0").expect(4)
    assert not is_open(sandbox, "couchdb-0")
    run(sandbox, "run", "--start-alone", QUICK, pod="couchdb-0").expect(0)
    assert_opens_again(sandbox, "couchdb-0", "run", "--start-alone", QUICK)


def test_a_new_pod_joins_while_a_member_is_down(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    sandbox.scale(4)
    start_like_the_chart(sandbox, "couchdb-3", empty=True)
    sandbox.stop("couchdb-1")
    run(sandbox, QUICK, pod="couchdb-3").expect(0)
    assert_opens_again(sandbox, "couchdb-3")


@pytest.mark.parametrize("situation", SITUATIONS)
@pytest.mark.parametrize("write_error", ["", "erofs"], ids=["saved", "read-only"])
def test_a_pod_that_closes_only_a_new_volume_stays_open(make_sandbox, situation, write_error):
    """Such a pod has no container that executes ``run`` after a restart of CouchDB."""
    sandbox = situation(make_sandbox)
    config = sandbox.node(POD).config
    config.first_file = {
        "couchdb": {"maintenance_mode": "true"},
        "couchdiscover": {"new_volume": "true"},
    }
    config.write_error = write_error
    config.reload()
    run(sandbox, pod=POD).expect(0)
    assert is_open(sandbox, POD)
    if not write_error:
        sandbox.restart(POD)
        assert is_open(sandbox, POD)


# --- a pod never becomes Ready while its node is closed ---


def test_a_member_that_cannot_be_opened_fails_at_the_timeout(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    start_like_the_chart(sandbox, POD)
    intercept(sandbox, fail_requests(POD, path=MODE))
    run(sandbox, QUICK, pod=POD).expect(4)
    sandbox.intercept = None
    stop_pods(sandbox, "couchdb-0", "couchdb-1")
    run(sandbox, QUICK, pod=POD).expect(0)
    assert is_open(sandbox, POD)


def test_only_a_verified_volume_is_opened_without_kubernetes(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    start_like_the_chart(sandbox, POD)
    intercept(sandbox, fail_requests(API, path="/", status=503))
    login = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": PASSWORD}
    port = {"COUCHDISCOVER_PORT": str(sandbox.address(POD)[1])}
    run(sandbox, QUICK, pod=POD, **login, **port).expect(0)
    assert is_open(sandbox, POD)
    start_like_the_chart(sandbox, POD, empty=True)
    run(sandbox, QUICK, pod=POD, **login, **port).expect(4)
    assert not is_open(sandbox, POD)


def test_a_restored_volume_is_opened_before_adoption(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    sandbox.rename(namespace="other")
    start_like_the_chart(sandbox, POD)
    intercept(sandbox, fail_requests(POD, path=MODE))
    run(sandbox, QUICK, pod=POD).expect(4)
    sandbox.intercept = None
    run(sandbox, pod=POD).expect(0)
    assert_opens_again(sandbox, POD)


# --- lost volumes ---


def test_a_lost_volume_is_refilled_before_it_opens(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, QUICK, pod=POD).expect(4)
    assert not is_open(sandbox, POD)
    sandbox.resume_replication(POD)
    finish_start(sandbox)


@pytest.mark.parametrize("phase", ["running", "pending"])
def test_a_lost_volume_stays_closed_until_its_peers_return(make_sandbox, phase):
    sandbox = with_replicated_orders(make_sandbox)
    make_statefulset_old(sandbox)
    for peer in ("couchdb-0", "couchdb-1"):
        sandbox.stop(peer)
        sandbox.set_phase(peer, phase)
    start_like_the_chart(sandbox, POD, empty=True)
    run(sandbox, QUICK, pod=POD).expect(4)
    assert not is_open(sandbox, POD)


def test_half_a_refill_stays_closed_while_all_peers_are_down(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, QUICK, pod=POD).expect(4)
    stop_pods(sandbox, "couchdb-0", "couchdb-1")
    start_like_the_chart(sandbox, POD)
    ended = run(sandbox, QUICK, pod=POD)
    ended.expect(4)
    assert "could have lost its volume" in ended.json["message"]
    assert not is_open(sandbox, POD)


@pytest.mark.parametrize("words", [("run",), ("scale", "--phase=after")])
def test_a_job_refills_a_lost_volume_whose_pod_does_not(make_sandbox, words):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, *words, QUICK).expect(4)
    assert not is_open(sandbox, POD)
    sandbox.resume_replication(POD)
    run(sandbox, *words).expect(0)
    assert not serves_empty_copy(sandbox)
    assert_opens_again(sandbox, POD)


def test_a_job_that_does_not_wait_for_copies_leaves_a_lost_volume_to_its_pod(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    ended = run(sandbox, "run", "--no-wait-for-copies", QUICK)
    ended.expect(4)
    assert "couchdb-2 to begin the refill of its lost volume" in ended.json["message"]
    assert not is_open(sandbox, POD)


def test_a_job_does_not_open_a_node_while_only_absent_pods_could_know_it(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    stop_pods(sandbox, "couchdb-0", "couchdb-1")
    start_like_the_chart(sandbox, POD, empty=True)
    run(sandbox, QUICK).expect(4)
    assert not is_open(sandbox, POD)


def test_a_lost_volume_names_the_former_password_if_its_peers_refuse_us(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    sandbox.rotate(password="another-password")
    start_like_the_chart(sandbox, POD, empty=True)
    sandbox.network.skip(60)
    ended = run(sandbox, QUICK, pod=POD)
    ended.expect(4)
    assert "Set COUCHDB_FORMER_PASSWORD" in ended.json["message"]


def test_a_pod_that_does_not_wait_for_copies_opens_its_lost_volume(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, "run", "--no-wait-for-copies", QUICK, pod=POD).expect(0)
    assert_opens_again(sandbox, POD, "run", "--no-wait-for-copies", QUICK)


def restarted(make):
    sandbox = with_replicated_orders(make)
    start_like_the_chart(sandbox, POD)
    return sandbox


@pytest.mark.parametrize(
    ("situation", "status"),
    [(scale_up, "not joined"), (lost_volume, "refilling"), (restarted, "catching up")],
)
def test_check_does_not_take_the_mode_for_the_operators(make_sandbox, situation, status):
    sandbox = situation(make_sandbox)
    sandbox.network.skip(60)
    ended = run(sandbox, "check")
    ended.expect(3)
    keys = {problem["reason"] for problem in ended.json["problems"]}
    assert "node_closed" in keys
    assert keys.isdisjoint({"maintenance_mode", "volume_unverified"})
    assert ended.json["nodes"][2]["status"] == status


# --- real nodes ---


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_real_nodes_never_serve_a_lost_volume(real_sandbox):
    sandbox = new_nodes(partial(real_sandbox, running=False), 3)
    runs = [start(sandbox, pod=pod) for pod in sandbox.pods]
    # Like Budibase's image, which creates `_users` as soon as `/_up` succeeds.
    wait_until(lambda: any(is_open(sandbox, pod) for pod in sandbox.pods), 600)
    for pod in filter(partial(is_open, sandbox), sandbox.pods):
        assert send_request(sandbox, pod, "/_users", "PUT").status_code == 412
    for pod, running in zip(sandbox.pods, runs, strict=True):
        running.wait().expect(0)
        sandbox.end_initialization(pod)
    create_viewed(sandbox, 300)
    users = ask(sandbox, "couchdb-0", "/_node/_local/_dbs/_users")
    with using_views(sandbox, sandbox.pods[:2], writes=False) as clients:
        start_like_the_chart(sandbox, POD, empty=True)
        running = start(sandbox, pod=POD)
        wait_until(lambda: is_open(sandbox, POD), 600)
        assert send_request(sandbox, POD, "/_users", "PUT").status_code == 412
        running.wait().expect(0)
        assert_opens_again(sandbox, POD)
    assert clients.reads > 0
    assert clients.wrong == []
    assert ask(sandbox, POD, "/_node/_local/_dbs/_users?conflicts=true") == users
