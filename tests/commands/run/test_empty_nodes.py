"""A node on a new volume starts in maintenance mode, and ``run`` opens or refills it.

What could go wrong: clients read the empty copies of a lost volume, a node stays closed although
its pod's run has ended, or a command takes the mode for the operator's.
"""

import itertools
from functools import partial

import pytest

from tests.support.checks.guard import random_for
from tests.support.running.in_process import run_here
from tests.support.running.runs import run
from tests.support.running.scheduler import run_together
from tests.support.setups.nodes import (
    DOCUMENTS,
    fail_requests,
    intercept,
    make_statefulset_old,
    send_request,
    start_in_order,
    stop_pods,
)
from tests.support.setups.orders import with_replicated_orders
from tests.support.setups.starts import (
    is_open,
    killed_at_each_write,
    new_nodes,
    start_like_the_chart,
)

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


ACCIDENTS = [
    lambda _: None,  # only the run is killed
    lambda sandbox: sandbox.restart(POD),
    lambda sandbox: start_like_the_chart(sandbox, POD),
]
SITUATIONS = [first_installation, scale_up, lost_volume]


def finish_start(sandbox):
    """Repeats ``run`` as Kubernetes does, and checks that the node serves for good."""
    run(sandbox, pod=POD).expect(0)
    assert not serves_empty_copy(sandbox)
    sandbox.end_initialization(POD)
    assert_opens_again(sandbox, POD)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.random
@pytest.mark.parametrize("situation", SITUATIONS)
def test_a_run_is_killed_after_each_write(make_sandbox, situation):
    offset = random_for(situation.__name__).randrange(len(ACCIDENTS))
    for writes, sandbox in killed_at_each_write(partial(situation, make_sandbox), POD):
        ACCIDENTS[(offset + writes) % len(ACCIDENTS)](sandbox)
        assert not serves_empty_copy(sandbox), writes
        finish_start(sandbox)


def run_with_restart(sandbox, moment):
    """Restarts CouchDB before this request to it. Returns whether the run has sent so many."""
    requests = itertools.count()

    def restart(pod, _):
        if pod == POD and next(requests) == moment:
            sandbox.node(POD).wipe(data=False, config=False)
        assert not serves_empty_copy(sandbox), moment

    intercept(sandbox, restart)
    # No promise of the exit code is checked, because a restart after the last reading closes
    # the node again. The container `reopen` then executes another run.
    run_here(sandbox, (), sandbox.environment(POD))
    sandbox.intercept = None
    return next(requests) > moment


@pytest.mark.slow
@pytest.mark.random
@pytest.mark.parametrize("situation", SITUATIONS)
def test_couchdb_restarts_before_every_fifth_request_of_a_run(make_sandbox, situation):
    for moment in itertools.count(random_for(situation.__name__).randrange(5), 5):
        sandbox = situation(make_sandbox)
        has_restarted = run_with_restart(sandbox, moment)
        assert not serves_empty_copy(sandbox), moment
        finish_start(sandbox)
        sandbox.close()
        if not has_restarted:
            break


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


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(("size", "has_job"), [(1, False), (3, True)])
def test_new_pods_are_up_only_after_the_cluster_is_finished(make_sandbox, size, has_job):
    sandbox = new_nodes(make_sandbox, size)
    too_early = watch_up(sandbox, sandbox.pods)
    for ended in run_together(sandbox, [None] if has_job else sandbox.pods):
        warnings = ended.expect(0).json["warnings"]
        assert not warnings if has_job else "maintenance" not in str(warnings)
    assert not too_early
    for pod in sandbox.pods:
        assert_opens_again(sandbox, pod)


@pytest.mark.slow
@pytest.mark.in_ci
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
        assert_opens_again(sandbox, pod)


def test_the_cluster_is_not_finished_before_the_coordinator_is_admitted(make_sandbox):
    sandbox = new_nodes(make_sandbox, 2)
    ended = run(sandbox, QUICK, pod="couchdb-1").expect(4)
    assert "couchdb-0 to leave the maintenance mode" in ended.json["message"]
    assert sandbox.node("couchdb-1").map_of("_users") is None


def test_a_node_with_its_own_users_waits_for_pending_pods_too(make_sandbox):
    sandbox = new_nodes(make_sandbox, 3)
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.ask("couchdb-0", "PUT", "/_users")
    run(sandbox, QUICK, pod="couchdb-0").expect(4)
    assert not is_open(sandbox, "couchdb-0")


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


# --- a pod never becomes Ready while its node is closed ---


def test_a_member_that_cannot_be_opened_fails_at_the_timeout(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    start_like_the_chart(sandbox, POD)
    intercept(sandbox, fail_requests(POD, path=MODE))
    run(sandbox, QUICK, pod=POD).expect(4)
    sandbox.intercept = None
    run(sandbox, QUICK, pod=POD).expect(0)
    assert is_open(sandbox, POD)


# --- lost volumes ---


@pytest.mark.parametrize(("phase", "pod"), [("running", POD), ("pending", POD), ("pending", None)])
def test_a_lost_volume_stays_closed_until_its_peers_return(make_sandbox, phase, pod):
    sandbox = with_replicated_orders(make_sandbox)
    if pod:  # a Job must keep the node closed even in a new StatefulSet
        make_statefulset_old(sandbox)
    for peer in ("couchdb-0", "couchdb-1"):
        sandbox.stop(peer)
        sandbox.set_phase(peer, phase)
    start_like_the_chart(sandbox, POD, empty=True)
    run(sandbox, QUICK, pod=pod).expect(4)
    assert not is_open(sandbox, POD)


@pytest.mark.slow
@pytest.mark.in_ci
def test_half_a_refill_stays_closed_while_all_peers_are_down(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, QUICK, pod=POD).expect(4)
    stop_pods(sandbox, "couchdb-0", "couchdb-1")
    start_like_the_chart(sandbox, POD)
    ended = run(sandbox, QUICK, pod=POD).expect(4)
    assert "could have lost its volume" in ended.json["message"]
    assert not is_open(sandbox, POD)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(
    ("command", "pod"), [("run", POD), ("run", None), ("scale --phase=after", None)]
)
def test_a_lost_volume_is_refilled_before_it_opens(make_sandbox, command, pod):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, *command.split(), QUICK, pod=pod).expect(4)
    assert not is_open(sandbox, POD)
    sandbox.resume_replication(POD)
    run(sandbox, *command.split(), pod=pod).expect(0)
    assert not serves_empty_copy(sandbox)
    assert_opens_again(sandbox, POD)


def test_a_job_that_does_not_wait_for_copies_leaves_a_lost_volume_to_its_pod(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    ended = run(sandbox, "run", "--no-wait-for-copies", QUICK)
    ended.expect(4)
    assert "couchdb-2 to begin the refill of its lost volume" in ended.json["message"]
    assert not is_open(sandbox, POD)


def test_a_pod_that_does_not_wait_for_copies_opens_its_lost_volume(make_sandbox):
    sandbox = lost_volume(make_sandbox)
    sandbox.pause_replication(POD)
    run(sandbox, "run", "--no-wait-for-copies", QUICK, pod=POD).expect(0)
    assert_opens_again(sandbox, POD, "run", "--no-wait-for-copies", QUICK)


def test_a_lost_volume_names_the_former_password_if_its_peers_refuse_us(make_sandbox):
    sandbox = with_replicated_orders(make_sandbox)
    sandbox.rotate(password="another-password")
    start_like_the_chart(sandbox, POD, empty=True)
    sandbox.network.skip(60)
    ended = run(sandbox, QUICK, pod=POD).expect(4)
    assert "Set COUCHDB_FORMER_PASSWORD" in ended.json["message"]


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
    ended = run(sandbox, "check").expect(3)
    keys = {problem["reason"] for problem in ended.json["problems"]}
    assert "node_closed" in keys
    assert keys.isdisjoint({"maintenance_mode", "volume_unverified"})
    assert ended.json["nodes"][2]["status"] == status
