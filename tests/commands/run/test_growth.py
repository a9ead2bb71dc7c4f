"""A single node with data grows into a cluster, in whichever order the operator makes the changes.

No pod may become Ready without the databases, because an application would create them again.
Following the advice in each message must lead to a healthy cluster with all documents.
"""

import pytest

from couchdiscover.commands.run.readiness import PASSED_OVER
from tests.support.checks.guard import run_and_kill
from tests.support.histories.actions import Actions, parse_settings
from tests.support.histories.cluster import Cluster, FirstManifest
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import (
    ask,
    assert_ready,
    create_documents,
    has_equal_copies,
    make_statefulset_old,
    put,
    send_request,
    start_in_order,
    start_pod,
    stop_pods,
)
from tests.support.setups.situations import add_member, finish_alone
from tests.support.waiting import wait_until

FIRST, SECOND, THIRD = "couchdb-0", "couchdb-1", "couchdb-2"
UNNAMED = {FIRST: {"name": "nonode@nohost"}}
SINGLE = {"couchdb": {"single_node": "true"}}

ADOPT = "Run `couchdiscover adopt`."


def unnamed_with_orders(make, **options):
    sandbox = form_cluster(make(1, pod_options=UNNAMED, **options))
    sandbox.network.skip(60)
    put(sandbox, FIRST, "/orders")
    put(sandbox, FIRST, "/orders/first", {})
    return sandbox


def test_an_empty_pod_stays_out_beside_a_renamed_volume(newest_or_real):
    """It would answer 404, and an application would create the database again."""
    unnamed = unnamed_with_orders(newest_or_real)
    unnamed.stop(FIRST)
    sandbox = newest_or_real(3, volumes={FIRST: unnamed.volume(FIRST)})
    run(sandbox, pod=FIRST).expect(0, changed=set(), steps=[])
    run(sandbox, pod=SECOND).expect(6, ADOPT, changed=set(), steps=[])
    run(sandbox, "adopt").expect(0)
    run(sandbox, pod=SECOND).expect(0)
    assert send_request(sandbox, SECOND, "/orders/first").ok


def test_volumes_that_were_both_unnamed_are_not_one_cluster(make_sandbox):
    volumes = {
        FIRST: unnamed_with_orders(make_sandbox).volume(FIRST),
        SECOND: make_sandbox(1, pod_options=UNNAMED).volume(FIRST),
    }
    sandbox = make_sandbox(2, volumes=volumes, pod_options=UNNAMED)
    run(sandbox, pod=SECOND).expect(6, "Set NODENAME", changed=set())
    run(sandbox, pod=FIRST).expect(0, changed=set())


@pytest.mark.parametrize("seconds", [0, 600], ids=["in the same second", "later"])
def test_adopt_accepts_the_empty_system_databases_of_a_new_pod(make_sandbox, seconds):
    """With ``single_node``, each unnamed node has created them."""
    old = make_sandbox(1, pod_options=UNNAMED, ini=SINGLE, running=False)
    new = make_sandbox(1, pod_options=UNNAMED, ini=SINGLE, running=False)
    for sandbox, moment in ((old, 0), (new, seconds)):
        sandbox.network.wall = lambda moment=moment: 1_800_000_000.0 + moment
        sandbox.start(FIRST)
    put(old, FIRST, "/orders")
    put(old, FIRST, "/orders/first", {})
    sandbox = make_sandbox(2, volumes={FIRST: old.volume(FIRST), SECOND: new.volume(FIRST)})
    run(sandbox, pod=SECOND).expect(6, ADOPT)
    run(sandbox, "adopt").expect(0)
    run(sandbox).expect(0)
    assert send_request(sandbox, SECOND, "/orders/first").ok


@pytest.mark.parametrize("setting", [SINGLE, {"cluster": {"n": "1"}}], ids=["single_node", "n"])
def test_the_advice_ends_a_hanging_rollout(make_sandbox, setting):
    """The template no longer has the setting, but Kubernetes replaces the first pod last."""
    sandbox = form_cluster(make_sandbox(1, ini=setting))
    sandbox._ini = {}
    sandbox.scale(3)
    run(sandbox, pod=THIRD).expect(6, "one copy: couchdb-0.", "delete these pods to restart them")


def test_a_lone_renamed_node_without_data_becomes_ready(make_sandbox):
    unnamed = form_cluster(make_sandbox(1, pod_options=UNNAMED))
    sandbox = make_sandbox(1, volumes={FIRST: unnamed.volume(FIRST)})
    run(sandbox, pod=FIRST).expect(0, changed=set())
    run(sandbox, "adopt").expect(0)


def test_an_empty_node_keeps_a_member_that_could_have_the_data(make_sandbox):
    """The member has the same pod name in another namespace."""
    sandbox = make_sandbox(1)
    put(sandbox, FIRST, "/_node/_local/_nodes/couchdb@couchdb-0.couchdb.old.svc.cluster.local", {})
    run(sandbox, pod=FIRST).expect(6, reason="members_unknown")


def test_a_later_pod_names_an_empty_pod_that_became_ready_alone(make_sandbox):
    """The StatefulSet is new, and only its second volume has data."""
    sandbox = start_in_order(make_sandbox(2))
    finish_alone(sandbox, SECOND)
    stop_pods(sandbox, SECOND)
    run(sandbox, pod=FIRST).expect(0, "have not joined yet: couchdb-1")
    start_pod(sandbox, SECOND)
    warnings = run(sandbox, pod=SECOND).expect(0).json["warnings"]
    assert PASSED_OVER.format(FIRST) in warnings
    sandbox.restart(FIRST)
    run(sandbox, pod=FIRST).expect(0)
    assert send_request(sandbox, FIRST, f"/orders/of-{SECOND}").ok


def test_system_databases_of_single_node_are_not_data(make_sandbox):
    """CouchDB has created them on the first pod's new volume. The second pod could have data."""
    first = make_sandbox(1, ini=SINGLE)
    wait_until(lambda: send_request(first, FIRST, "/_replicator").ok, clock=first.network)
    first.stop(FIRST)
    volumes = {FIRST: first.volume(FIRST)}
    sandbox = start_in_order(make_sandbox(1, replicas=2, volumes=volumes))
    make_statefulset_old(sandbox)
    run(sandbox, "--timeout=4s", pod=FIRST).expect(4, "could have a cluster")


def grown_with_another_cookie(make):
    """Returns a node with data, and a new node that cannot connect to it."""
    sandbox = form_cluster(make(1))
    put(sandbox, FIRST, "/orders")
    put(sandbox, FIRST, "/orders/first", {})
    sandbox.rotate(cookie="another-cookie-of-the-test")
    sandbox.scale(2)
    return sandbox


@pytest.mark.slow
def test_a_new_pod_that_has_never_connected_stays_out(make_sandbox):
    """The cookie and the replicas change together. The first run makes the node a member, and
    Kubernetes repeats it."""
    sandbox = grown_with_another_cookie(make_sandbox)
    for timeout in ("10s", "30s"):  # a member would get the shard maps after 20 s
        ended = run(sandbox, "--no-wait-for-copies", f"--timeout={timeout}", pod=SECOND)
        ended.expect(4, "restart all pods at once")
    for pod in sandbox.pods:
        sandbox.restart(pod)
    run(sandbox, pod=SECOND).expect(0)
    assert send_request(sandbox, SECOND, "/orders/first").ok


@pytest.mark.slow
@pytest.mark.parametrize("write", [1, 2, 3])
def test_a_killed_run_does_not_admit_a_pod_that_never_connected(make_sandbox, write):
    sandbox = grown_with_another_cookie(make_sandbox)
    assert not run_and_kill(sandbox, write, "--no-wait-for-copies", pod=SECOND).harmful
    for _ in range(2):
        run(sandbox, "--no-wait-for-copies", "--timeout=30s", pod=SECOND).expect(4)


@pytest.mark.parametrize("persistent", [1, 0], ids=["PVCs", "emptyDir"])
def test_the_advice_to_restart_names_a_loss_of_data(persistent):
    with Cluster(FirstManifest(replicas=1, cookie=0, persistent=persistent)) as cluster:
        actions = Actions(cluster)
        actions.play("replicas 2")
        ended = actions.referee.logs[SECOND]
    assert "restart all pods at once" in ended.json["message"]
    assert ("A replaced pod loses its data" in " ".join(ended.json["warnings"])) == (not persistent)


def joined_by_hand(make):
    """Returns a cluster of three nodes that has a database. Its setup is not finished."""
    sandbox = start_in_order(make(3))
    names = {sandbox.nodes[pod].name for pod in sandbox.pods}

    def members(pod):
        return {*ask(sandbox, pod, "/_membership")["cluster_nodes"]}

    for pod in (SECOND, THIRD):
        add_member(sandbox, FIRST, sandbox.nodes[pod].name)
    wait_until(lambda: all(members(pod) == names for pod in sandbox.pods), clock=sandbox.network)
    create_documents(sandbox, FIRST, "orders")
    wait_until(lambda: has_equal_copies(sandbox, "orders"), clock=sandbox.network)
    return sandbox


def test_the_last_member_to_start_finishes_the_cluster(newest_or_real):
    """CouchDB finishes it only when all members are connected, and Kubernetes starts the next pod
    only when this one is Ready."""
    sandbox = joined_by_hand(newest_or_real)
    stop_pods(sandbox, SECOND, THIRD)
    run(sandbox, pod=FIRST).expect(0, "not joined yet: couchdb-1, couchdb-2.", steps=[])
    start_pod(sandbox, SECOND)
    run(sandbox, pod=SECOND).expect(0, "not joined yet: couchdb-2.")
    start_pod(sandbox, THIRD)
    run(sandbox, pod=THIRD).expect(0, "is a member of the cluster (3 members)")
    assert_ready(sandbox)


@pytest.mark.slow
def test_a_member_catches_up_before_the_cluster_is_finished(make_sandbox):
    sandbox = joined_by_hand(make_sandbox)
    stop_pods(sandbox, SECOND, THIRD)
    put(sandbox, FIRST, "/orders/missed", {})
    start_pod(sandbox, SECOND)
    sandbox.pause_replication(SECOND)
    run(sandbox, "--timeout=20s", pod=SECOND).expect(4, "complete shard copies")
    sandbox.resume_replication(SECOND)
    run(sandbox, pod=SECOND).expect(0, "not finished")
    assert any("missed" in file.live for file in sandbox.node(SECOND).volume.shards.values())


def test_a_mounted_vm_args_gets_its_own_advice(make_sandbox):
    sandbox = make_sandbox(2, pod_options={FIRST: {"name": "couchdb@127.0.0.1"}})
    mount = {"name": "flags", "mountPath": "/opt/couchdb/etc/vm.args", "subPath": "vm.args"}
    sandbox.edit_container(volumeMounts=[mount])
    run(sandbox).expect(6, "Unset NODENAME. Move -name from vm.args to ERL_FLAGS")


@pytest.mark.parametrize("pod", [None, SECOND], ids=["a Job", "a pod"])
def test_outdated_shard_maps_do_not_hide_two_clusters(make_sandbox, pod):
    sandbox = make_sandbox(2)
    for name in sandbox.pods:
        finish_alone(sandbox, name)
    sandbox.rename(namespace="restored")
    ended = run(sandbox, pod=pod).expect(6)
    assert "separate clusters" in ended.err
    assert "old node names" in ended.err


def test_restored_snapshots_that_differ_become_ready(make_sandbox):
    """One volume has missed a deletion and a creation. Port forwarding needs all pods."""
    sandbox = form_cluster(make_sandbox(3))
    put(sandbox, FIRST, "/deleted")
    sandbox.network.skip(60)
    outdated = sandbox.volume(THIRD)
    send_request(sandbox, FIRST, "/deleted", "DELETE")
    put(sandbox, FIRST, "/created")
    sandbox.network.skip(60)
    volumes = {FIRST: sandbox.volume(FIRST), SECOND: sandbox.volume(SECOND), THIRD: outdated}
    restored = make_sandbox(3, namespace="restored", volumes=volumes)
    for pod in restored.pods:
        assert len(run(restored, pod=pod).expect(0, changed=set()).json["warnings"]) == 1
    assert "two_clusters" not in run(restored, "check").problems
    run(restored, "adopt").expect(0)


GROWTH = "write 0 a; age; set named=1; replicas 3"
RESTORE = "write 0 a; age; restore {}"
PARALLEL, NO_HOOK = "podManagementPolicy: Parallel", "without the postStart hook"

ADVICE = {
    # the first manifest, the history, and what the log of the empty pod says
    "growth, Parallel": ("replicas=1 named=0", GROWTH, ADOPT),
    "growth, hook, in order": (
        "replicas=1 named=0 hook=1 parallel=0",
        GROWTH,
        NO_HOOK,
    ),
    "last empty, OrderedReady": ("parallel=0", RESTORE.format(2), f"Delete nothing. {ADOPT}"),
    "last empty, hook": ("hook=1", RESTORE.format(2), NO_HOOK),
    "second empty, Parallel": ("", RESTORE.format(1), f"Delete nothing. {ADOPT}"),
    "second empty, OrderedReady": ("parallel=0", RESTORE.format(1), f"{PARALLEL}. {ADOPT}"),
    "second empty, hook": ("hook=1", RESTORE.format(1), f"orphan) {NO_HOOK}. {ADOPT}"),
    "second empty, hook, in order": (
        "hook=1 parallel=0",
        RESTORE.format(1),
        f"Parallel and {NO_HOOK}",
    ),
    "first empty, OrderedReady": ("parallel=0", RESTORE.format(0), PARALLEL),
    "first empty, hook": ("hook=1", RESTORE.format(0), NO_HOOK),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", ADVICE)
def test_the_advice_of_an_empty_pod_leads_to_a_healthy_cluster(case):
    manifest, history, advice = ADVICE[case]
    with Cluster(FirstManifest(**parse_settings(manifest.split()))) as cluster:
        actions = Actions(cluster)
        for action in history.split("; "):
            actions.play(action)
        documents = actions.clients.stored()
        assert advice in actions.referee.logs[cluster.unready_pods[0]].json["message"]
        actions.limits.clear()  # nothing excuses a cluster that is not healthy
        for name, register in actions.clients.ledger.databases["a"].contents.items():
            register.is_abandoned = ("a", name) not in documents  # only the lost volume had it
        actions.play("follow")
        actions.play("settle")
        assert cluster.ready_pods == [FIRST, SECOND, THIRD]
        assert all(documents <= actions.clients.served(pod) for pod in cluster.pods)


@pytest.mark.slow
def test_a_job_adopts_beside_an_empty_pod():
    """With ``OrderedReady``, the third pod does not exist before the adoption."""
    with Cluster(FirstManifest(replicas=1, named=0, parallel=0)) as cluster:
        actions = Actions(cluster)
        for action in GROWTH.split("; "):
            actions.play(action)
        actions.adopt().expect(0)
        actions.wait()
        assert cluster.ready_pods == [FIRST, SECOND, THIRD]
        actions.check().expect(0)
