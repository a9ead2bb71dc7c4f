"""After a scale-down, pods that return with their old PVCs become Ready only as members.

Such a node still lists the other members, although they no longer list it, so it could serve
clients outside the cluster. The check for this must not delay healthy pods.
"""

import pytest

from tests.support.histories.limits import said
from tests.support.histories.scaling.generator import SCALING
from tests.support.pairs import pairs
from tests.support.running.runs import run

pytestmark = pytest.mark.slow

POLICIES, HOOKS = ["parallel=1", "parallel=0"], ["hook=0", "hook=1"]


def start(cluster, replicas):
    cluster.apply(replicas=replicas)
    cluster.control(patiently=True)


def outsiders(cluster):
    """Returns the Ready pods that the first node does not list, or does not reach."""
    first = cluster.node("couchdb-0")
    inside = first.members & {first.name, *first.connected}
    return [pod for pod in cluster.ready_pods if cluster.name_of(pod) not in inside]


def assert_all_in(cluster):
    assert (cluster.ready_pods, outsiders(cluster)) == (cluster.pods, [])


@pytest.mark.parametrize(
    ("policy", "hook", "sizes"), pairs(POLICIES, HOOKS, [(5, 5), (6, 5), (5, 6), (7, 7)])
)
def test_pods_that_return_on_old_pvcs_rejoin_the_cluster(policy, hook, sizes):
    old, new = sizes
    with SCALING.after(f"replicas={old} {policy} {hook}: upgrade 3; apply {new}") as actions:
        assert_all_in(actions.cluster)


@pytest.mark.parametrize(
    "history",
    [
        "replicas=2 n=1: upgrade 1; apply 2",
        "replicas=3 n=1: upgrade 1; apply 3",
        "replicas=4: upgrade 3; drop a; apply 4",
        "replicas=5: upgrade 3; drop a; apply 5",
        "replicas=5: upgrade 3; create a q=1; apply 5",
        "replicas=4: upgrade 3; create b q=1; apply 4",
    ],
)
def test_pods_return_to_one_node_or_after_a_change(history):
    with SCALING.after(history) as actions:
        assert_all_in(actions.cluster)


def test_pods_return_that_were_removed_unread():
    with SCALING.after("replicas=5: abandon; abandon") as actions:
        assert actions.cluster.replicas == 3
        start(actions.cluster, 5)
        assert_all_in(actions.cluster)


def test_pods_return_to_peers_without_volume_markers():
    with SCALING.after("replicas=5: upgrade 3") as actions:
        for node in map(actions.cluster.node, actions.cluster.pods):
            node.dbs.delete_local("couchdiscover")
        start(actions.cluster, 5)
        assert_all_in(actions.cluster)


@pytest.mark.parametrize(("size", "down"), [(4, "01"), (5, "0"), (5, "01")])
def test_pods_return_while_peers_are_down(size, down):
    with SCALING.after(f"replicas={size}: upgrade 3") as actions:
        for number in down:
            actions.evict(number)
        start(actions.cluster, size)
        actions.wait()
        assert_all_in(actions.cluster)


@pytest.mark.parametrize("size", [4, 5])
def test_pods_return_in_a_cold_start(size):
    with SCALING.after(f"replicas={size}: upgrade 3") as actions:
        start(actions.cluster, 0)
        start(actions.cluster, size)
        assert_all_in(actions.cluster)


@pytest.mark.parametrize("size", [4, 5])
def test_pods_return_and_their_time_ends_before_the_join(size):
    with SCALING.after(f"replicas={size}: upgrade 3") as actions:
        cluster = actions.cluster
        cluster.run_in_pod = lambda *_: False
        start(cluster, size)
        run(cluster, "--timeout=2s", pod="couchdb-3").expect(4)


@pytest.mark.parametrize("size", [4, 6])
def test_the_probe_of_the_example_with_a_job(size):
    """The probe fails while a node's own document in ``_nodes`` has ``decom``."""
    with SCALING.after(f"replicas={size} init=0: upgrade 3") as actions:
        cluster = actions.cluster
        assert cluster.replicas == 3
        start(cluster, size)
        cluster.network.skip(300)

        def held_back():
            nodes = map(cluster.node, cluster.pods[3:])
            return [bool(n.membership.docs[n.name].winner.body.get("decom")) for n in nodes]

        assert all(held_back())
        actions.run()
        assert (actions.last.code, outsiders(cluster), any(held_back())) == (0, [], False)


# --- healthy pods start ---


@pytest.mark.parametrize(("policy", "hook", "drain"), pairs(POLICIES, HOOKS, ["", "; before 3"]))
def test_all_pods_rejoin_after_a_healthy_cold_start(policy, hook, drain):
    with SCALING.after(f"{policy} {hook}: upgrade 5{drain}") as actions:
        start(actions.cluster, 0)
        start(actions.cluster, 5)
        assert_all_in(actions.cluster)


EVENTS = ["restart", "cold start", "partition", "conflict"]


@pytest.mark.parametrize(("policy", "hook", "event"), pairs(POLICIES, HOOKS, EVENTS))
def test_healthy_pod_and_a_peer_that_missed_the_scale_up(policy, hook, event):
    with SCALING.after(f"{policy} {hook}:") as actions:
        cluster = actions.cluster
        old_members = cluster.node("couchdb-1").volume.nodes.copy()
        actions.play("upgrade 5")
        cluster.cut_off("couchdb-1")
        cluster.stop("couchdb-1")
        cluster.node("couchdb-1").volume.nodes = old_members
        cluster.start("couchdb-1")
        assert len(cluster.node("couchdb-1").members) == 3
        for pod in ("couchdb-0", "couchdb-1") if event == "conflict" else ():
            actions.ledger.ask(pod, "PUT", "/b")
            actions.ledger.ask(pod, "PUT", f"/b/{pod}", {})
            cluster.network.skip(5)
        if event == "conflict":  # the majority's map wins
            actions.commands.has_conflict = True
            ask, path = actions.ledger.ask, "/_node/_local/_dbs/b"
            assert ask("couchdb-0", "PUT", path, ask("couchdb-0", "GET", path))
            cluster.network.skip(5)
        cluster.apply(replicas=0 if event == "cold start" else 4)
        if event in ("restart", "cold start"):
            cluster.heal()
        began = cluster.network.now()
        start(cluster, 5)
        if event in ("restart", "cold start"):
            assert cluster.ready_pods == cluster.pods
            assert cluster.network.now() - began < 90, "it has waited for the timeout"
        else:  # the restarted node stays closed while it is cut off, but must hold up no other
            assert {*cluster.pods} - {*cluster.ready_pods} <= {"couchdb-1"}
            assert actions.commands.logs["couchdb-4"].json["elapsed_seconds"] < 90


@pytest.mark.parametrize("history", ["", "before 3"])
@pytest.mark.parametrize("keeps_volume", [True, False])
def test_healthy_pod_and_a_peer_that_is_cut_off(history, keeps_volume):
    with SCALING.after(f"replicas=5: {history}") as actions:
        cluster = actions.cluster
        cluster.cut_off("couchdb-1")
        cluster.remove("couchdb-1", keeps_volume=keeps_volume)
        cluster.remove("couchdb-4")
        cluster.control(patiently=True)
        assert "couchdb-4" in cluster.ready_pods
        assert "timeout" not in said(actions.commands.logs["couchdb-4"])
