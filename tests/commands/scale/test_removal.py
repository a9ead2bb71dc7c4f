"""Can this pod safely be removed in a scale-down?

A wrong yes loses the pod's documents, and a wrong no leaves a Helm release stuck. The hard cases
are pods that cannot be read. In the test names, "the option" is ``--remove-unread``, which allows
removing such pods.
"""

import pytest

from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.move_trouble import answer_with
from tests.support.setups.nodes import (
    ask,
    assert_ready,
    create_database_on,
    intercept,
    put,
    remove_member,
    start_pod,
    stop_pods,
)
from tests.support.setups.places import layout
from tests.support.setups.scaling import (
    add_data,
    add_late_writes,
    add_pending_pods,
    assert_data_on,
    put_claim,
    with_data,
)
from tests.support.setups.situations import configure, make_cluster

pytestmark = pytest.mark.in_ci


BEFORE, AFTER = ("scale", "--phase=before", "--replicas=3"), ("scale", "--phase=after")
UNREAD = "--remove-unread=couchdb-3"

# --- what couchdb-3 can be ---


def empty(sandbox):
    sandbox.scale(4)
    put_claim(sandbox, "couchdb-3")


def empty_member(sandbox):
    empty(sandbox)
    form_cluster(sandbox)


def with_own_database(sandbox):
    empty(sandbox)
    put(sandbox, "couchdb-3", "/own")
    put(sandbox, "couchdb-3", "/own/only-here", {})


def stopped(sandbox):
    empty(sandbox)
    stop_pods(sandbox, "couchdb-3")


def stopped_member(sandbox):
    empty_member(sandbox)
    stop_pods(sandbox, "couchdb-3")


def without_claim(sandbox):
    add_pending_pods(sandbox, 4)


def seed_without_claim(sandbox):
    without_claim(sandbox)
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{sandbox.nodes['couchdb-3'].name}", {})


def with_pending_claim(sandbox):
    without_claim(sandbox)
    put_claim(sandbox, "couchdb-3", "Pending")


def waiting_for_a_snapshot(sandbox):
    without_claim(sandbox)
    put_claim(sandbox, "couchdb-3", "Pending", dataSource={"name": "snapshot"})


def waiting_for_a_volume(sandbox):
    without_claim(sandbox)
    put_claim(sandbox, "couchdb-3", "Pending", volumeName="old")


def silent_with_address(sandbox):
    sandbox.scale(4, running=False)


def pvcs_forbidden(sandbox):
    without_claim(sandbox)
    sandbox.api.forbid("list", "persistentvolumeclaims")


def data_not_on_the_claim(sandbox):
    without_claim(sandbox)
    sandbox.edit_statefulset("spec", volumeClaimTemplates=[{"metadata": {"name": "logs"}}])


@pytest.mark.parametrize(
    ("prepare", "steps", "names_claim"),
    [
        (empty, [], True),
        (empty_member, ["cordon_node couchdb-3"], True),
        (without_claim, [], False),
        (with_pending_claim, [], False),
        (seed_without_claim, ["cordon_node couchdb-3"], False),
    ],
)
@pytest.mark.slow
def test_pods_that_need_no_drain(make_sandbox, prepare, steps, names_claim):
    sandbox = with_data(make_sandbox, 3)
    prepare(sandbox)
    ended = run(sandbox, *BEFORE).expect(0, steps=steps)
    assert ("prune` for these unused PVCs: data-couchdb-3" in ended.last_line) == names_claim
    sandbox.scale(3)
    assert run(sandbox, *AFTER).code == 0
    assert_ready(sandbox)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prepare", "code"),
    [
        (with_own_database, 6),
        (stopped, 4),
        (stopped_member, 4),
        (waiting_for_a_snapshot, 4),
        (waiting_for_a_volume, 4),
        (silent_with_address, 4),
        (pvcs_forbidden, 4),
        (data_not_on_the_claim, 4),
    ],
)
def test_pods_that_go_only_with_the_option(make_sandbox, prepare, code):
    sandbox = form_cluster(make_sandbox(3))
    prepare(sandbox)
    refused = run(sandbox, "scale", "--replicas=3", "--timeout=3s").expect(code, changed=set())
    assert sandbox.replicas == 4
    assert "couchdb-3" in refused.last_line
    assert ("--remove-unread" in refused.last_line) == (code == 4)

    ended = run(sandbox, "scale", "--replicas=3", UNREAD).expect(0)
    assert "delete" not in ended.last_line
    assert "removed unread: couchdb-3" in str(ended.json["warnings"])
    assert_ready(sandbox)


def test_pods_of_a_cluster_that_was_never_formed(make_sandbox):
    run(make_sandbox(5), *BEFORE).expect(0, changed=set())


def test_one_lost_answer_does_not_make_a_pod_empty(make_sandbox):
    sandbox, resets, has_lease = with_data(make_sandbox, 3), [Wire(reset=True)], [False]
    with_own_database(sandbox)

    def answer(pod, request):
        has_lease[0] |= request.path.endswith("/couchdiscover/moving")
        return resets.pop() if pod == "couchdb-3" and has_lease[0] and resets else None

    intercept(sandbox, answer)
    run(sandbox, *BEFORE).expect(6)
    assert resets == []


def test_nothing_is_known_while_a_pod_that_stays_is_down(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    empty(sandbox)
    stop_pods(sandbox, "couchdb-1")
    ended = run(sandbox, *BEFORE, "--timeout=3s", UNREAD, "--remove-unread=couchdb-1")
    ended.expect(4, "couchdb-1")


def test_a_node_that_has_lost_its_volume_cannot_tell_who_has_data(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.lose_volume("couchdb-0")
    ended = run(sandbox, "scale", "--phase=before", "--replicas=1", "--timeout=3s")
    ended.expect(4, "they could have data")


def test_pods_that_a_fixed_size_hides(make_sandbox):
    assert run(with_data(make_sandbox, 4), *BEFORE, "--size=3").code == 2


# --- with a drain ---


@pytest.mark.slow
def test_the_option_does_not_skip_the_drain_of_a_running_member(make_sandbox):
    """`helm upgrade --reuse-values` keeps the value for later scale-downs."""
    sandbox = with_data(make_sandbox, 4)
    ended = run(sandbox, "scale", "--replicas=3", UNREAD).expect(0)
    assert "copy_shards" in ended.step_kinds
    assert_data_on(sandbox, 3)


@pytest.mark.slow
def test_a_member_with_data_is_gone_for_good(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    stop_pods(sandbox, "couchdb-3")
    ended = run(sandbox, "scale", "--replicas=3", UNREAD).expect(0)
    assert "delete" not in ended.last_line
    assert "lose their copies on these pods: couchdb-3" in str(ended.json["warnings"])
    assert run(sandbox, "rebalance").code == 0
    assert_data_on(sandbox, 3)


@pytest.mark.slow
def test_the_option_gives_up_no_range_that_a_database_needs(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    put(sandbox, "couchdb-0", "/single?n=1&q=4")
    stop_pods(sandbox, "couchdb-3")
    run(sandbox, *BEFORE, UNREAD, "--timeout=20s").expect(3, "single")
    ask(sandbox, "couchdb-0", "/single", "DELETE")
    run(sandbox, *BEFORE, UNREAD).expect(0)


@pytest.mark.slow
def test_one_pod_has_data_and_one_never_started(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    add_pending_pods(sandbox, 5)
    assert "unused PVCs: data-couchdb-3." in run(sandbox, *BEFORE).last_line
    sandbox.scale(3)
    assert run(sandbox, *AFTER).code == 0
    assert_data_on(sandbox, 3)


@pytest.mark.slow
@pytest.mark.parametrize(("then", "code"), [("answers", 6), ("stops", 4)])
def test_a_pod_starts_during_the_drain_and_gets_a_database(make_sandbox, then, code):
    sandbox = with_data(make_sandbox, 4)
    add_pending_pods(sandbox, 5)

    def start_and_write():
        put_claim(sandbox, "couchdb-4")
        start_pod(sandbox, "couchdb-4")
        sandbox.ask("couchdb-4", "PUT", "/own")
        if then == "stops":
            stop_pods(sandbox, "couchdb-4")

    call_after_requests(sandbox, "/_restart", start_and_write, 0)
    ended = run(sandbox, *BEFORE, "--timeout=20s").expect(code)
    assert "restart_node" in ended.step_kinds


@pytest.mark.slow
def test_shard_maps_name_a_member_that_could_not_be_scheduled(make_sandbox):
    """couchdb-3 has started with a seed list that ends with couchdb-4. Then clients have created a
    database."""
    sandbox = form_cluster(make_sandbox(4))
    add_pending_pods(sandbox, 6)
    name = sandbox.nodes["couchdb-4"].name
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{name}", {})
    assert run(sandbox, "check").code == 3  # meanwhile, all nodes learn of it
    add_data(sandbox)
    assert name in str(ask(sandbox, "couchdb-0", "/orders/_shards"))
    assert "copy_shards" in run(sandbox, *BEFORE, "--dry-run").step_kinds
    assert run(sandbox, *BEFORE).code == 0
    sandbox.scale(3)
    assert run(sandbox, *AFTER).code == 0
    assert_data_on(sandbox, 3)


@pytest.mark.slow
def test_a_drained_pod_has_returned_with_its_old_volume(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    assert run(sandbox, "scale", "--replicas=3").code == 0
    sandbox.scale_with_claims(4)
    assert run(sandbox, *BEFORE, "--timeout=5s").code == 4
    assert run(sandbox, *BEFORE, UNREAD).code == 0


# --- each file of a drained pod is verified ---


@pytest.mark.slow
@pytest.mark.parametrize(("count", "split"), [(1, "failed"), (2100, "completed")])
def test_late_writes_are_saved(make_sandbox, count, split):
    """The second run stands for one that was stopped before it had verified the old files."""
    sandbox = with_data(make_sandbox, 4)
    assert run(sandbox, "drain", "--replicas=3").code == 0
    path = add_late_writes(sandbox, "couchdb-3", count)
    jobs = Response(200, {"jobs": [{"id": "1", "source": path, "job_state": split}]})
    answer_with(sandbox, jobs, lambda request: request.path == "/_reshard/jobs")
    assert run(sandbox, *BEFORE).code == 0
    files = [sandbox.node(pod).volume.shards[path] for pod in sandbox.pods]
    assert all(file.docs.keys() == files[-1].docs.keys() for file in files)


@pytest.mark.slow
@pytest.mark.parametrize(("late_writes", "code"), [(0, 0), (1, 3)])
def test_an_old_file_of_a_database_that_was_created_again(make_sandbox, late_writes, code):
    sandbox = with_data(make_sandbox, 4)
    assert run(sandbox, "drain", "--replicas=3").code == 0
    ask(sandbox, "couchdb-0", "/orders", "DELETE")
    sandbox.network.skip(60)
    add_data(sandbox)
    add_late_writes(sandbox, "couchdb-3", late_writes)
    assert run(sandbox, *BEFORE).code == code


def test_no_pod_goes_unread_if_its_pvc_goes_with_it(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    with_own_database(sandbox)
    sandbox.edit_statefulset("spec", persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"})
    run(sandbox, "scale", "--replicas=3", UNREAD).expect(6, "whenScaled: Retain")
    assert sandbox.replicas == 4


@pytest.mark.slow
@pytest.mark.parametrize("is_member", [True, False])
@pytest.mark.parametrize(("copies", "refused", "allowed"), [(1, 3, 3), (2, 6, 0), (3, 0, 0)])
def test_shard_maps_decide_what_an_unread_pod_takes_with_it(
    make_sandbox, is_member, copies, refused, allowed
):
    sandbox = form_cluster(make_sandbox(4))
    names = [sandbox.nodes[pod].name for pod in sandbox.pods[-copies:]]
    database = create_database_on(sandbox, {*names})
    stop_pods(sandbox, "couchdb-3")
    if not is_member:
        remove_member(sandbox, "couchdb-0", names[-1])
    words = *BEFORE, UNREAD, "--timeout=20s"
    ended = run(sandbox, *words).expect(refused)
    assert (database in ended.last_line) == (refused != 0), ended.last_line
    assert run(sandbox, *words, "--allow-one-copy").code == allowed
    owners = ask(sandbox, "couchdb-0", f"/_node/_local/_dbs/{database}")["by_node"]
    assert (names[-1] in owners) == (allowed != 0)


@pytest.mark.slow
@pytest.mark.parametrize("copies", ["3", "2"])
def test_a_drained_pod_that_stays_counts(make_sandbox, copies):
    sandbox = make_cluster(make_sandbox, 4)
    assert run(sandbox, "drain", "--pod=couchdb-1").code == 0
    configure(sandbox, sandbox.pods, "cluster/n", copies)
    ended = run(sandbox, "scale", "--replicas=3").expect(0)
    assert layout(sandbox, "orders") == [[0, 1, 2]] * 2, ended.last_line


def test_an_unread_pod_may_leave_fewer_nodes_than_copies(make_sandbox):
    sandbox = with_data(make_sandbox, 3)
    run(sandbox, "scale", "--replicas=2").expect(6, "too few nodes")
    sandbox.stop("couchdb-2")
    run(sandbox, "scale", "--replicas=2", "--remove-unread=couchdb-2").expect(0, "2 warnings")


@pytest.mark.slow
def test_a_dry_run_may_observe_different_pods_several_times(make_sandbox):
    sandbox = with_data(make_sandbox, 4)
    run(sandbox, "drain", "--pod=couchdb-3").expect(0)
    add_pending_pods(sandbox, 5)
    run(sandbox, "scale", "--replicas=3", "--dry-run").expect(3, "Changes needed")
