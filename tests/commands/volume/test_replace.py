"""``volume replace`` gives pods empty volumes, if that loses nothing or the user insists."""

from unittest.mock import patch

import pytest

from tests.support.running.runs import run
from tests.support.setups.nodes import create_database_on, has_equal_copies, intercept, put
from tests.support.setups.situations import finish_alone, make_cluster
from tests.support.setups.starts import start_like_the_chart
from tests.support.setups.storage import PV, PVC, Storage
from tests.support.setups.volumes import ONLY_THE_TURN, PODS, ids_in, undo, volume, with_storage

pytestmark = pytest.mark.in_ci


POD = PODS[1]


def with_only_copy(make):
    """Returns a cluster, and a database with one document that only ``POD`` stores."""
    storage = with_storage(make)
    database = create_database_on(storage.sandbox, {storage.sandbox.node(POD).name})
    put(storage.sandbox, POD, f"/{database}/only", {})
    return storage, database


@pytest.mark.parametrize("is_dead", [False, True])
def test_a_pod_is_refilled_and_its_old_volume_is_kept(make_sandbox, is_dead):
    storage = with_storage(make_sandbox)
    old, documents = storage.volume_of(POD), ids_in(storage)
    if is_dead:
        storage.sandbox.stop(POD)

    result = volume(storage, "replace", POD).expect(0, f"volume attach {old} -n default -s couchdb")

    assert f"The other nodes have all ranges of {POD}." in result.err
    assert "in namespace default of context sandbox:" in result.err
    assert "machine is dead" not in result.err
    assert storage.volume_of(POD) != old
    assert old in storage.disks
    assert not storage.destroyed
    assert has_equal_copies(storage.sandbox, "orders")
    assert ids_in(storage, pod=POD) == documents


@pytest.mark.parametrize("is_down", [True, False], ids=["down", "closed"])
def test_no_loss_is_advised_while_another_pod_restarts(make_sandbox, is_down):
    storage = with_storage(make_sandbox)
    if is_down:
        storage.sandbox.stop(PODS[2])
    else:
        start_like_the_chart(storage.sandbox, PODS[2])

    refused = volume(storage, "replace", POD).expect(6, f"have caught up: {PODS[2]}.")
    assert "accept-data-loss" not in refused.last_line
    assert storage.writes == []

    start_like_the_chart(storage.sandbox, PODS[2])
    run(storage.sandbox, pod=PODS[2]).expect(0)
    volume(storage, "replace", POD).expect(0)


def test_an_only_copy_needs_consent_and_attach_brings_it_back(make_sandbox):
    storage, database = with_only_copy(make_sandbox)

    volume(storage, "replace", POD).expect(6, f"depend on {POD}: {database}", "--accept-data-loss")
    assert storage.writes == []

    result = volume(storage, "replace", POD, "--accept-data-loss").expect(0)
    assert ids_in(storage, database) == set()
    undo(storage, result).expect(6, f"depend on {POD}: {database}")  # it could have new documents
    undone = undo(storage, result, "--accept-data-loss")
    undone.expect(0, f"These pods have the volumes now: {POD}.")
    assert ids_in(storage, database) == {"only"}
    assert not any("/scale" in request.path for request in storage.sandbox.api.requests)


@pytest.mark.parametrize(
    ("nodes", "pods", "down"),
    [(3, PODS[1:], []), (3, [POD], PODS[2:]), (2, [POD], []), (1, PODS[:1], []), (3, [POD], PODS)],
)
def test_anything_but_yes_is_refused(make_sandbox, nodes, pods, down):
    storage = with_storage(make_sandbox, nodes)
    for pod in down:
        storage.sandbox.stop(pod)
    advice = "once these pods have caught up" if down else "--accept-data-loss"
    result = volume(storage, "replace", *pods).expect(6, "Nothing was changed", advice)
    assert ("--accept-data-loss" in result.err) is not bool(down)
    assert storage.writes == []


def test_a_pod_of_another_cluster_needs_consent_and_then_joins(make_sandbox):
    """The last step of the remedy for ``two_clusters``."""
    sandbox = make_cluster(make_sandbox, 2)
    sandbox.scale(3)
    finish_alone(sandbox, PODS[2])
    storage = Storage(sandbox)
    run(sandbox, "check").expect(6, reason="two_clusters")

    volume(storage, "replace", PODS[2]).expect(6, "--accept-data-loss")
    volume(storage, "replace", PODS[2], "--accept-data-loss").expect(0, "the cluster is ready")

    assert "first" in ids_in(storage, pod=PODS[2])


def test_all_pvcs_are_deleted_before_the_first_pod(make_sandbox):
    storage = with_storage(make_sandbox)
    documents = ids_in(storage)
    volume(storage, "replace", *PODS[1:], "--accept-data-loss").expect(0)
    deleted = [write.split()[1].partition("/")[0] for write in storage.writes if "DELETE" in write]
    assert deleted == ["persistentvolumeclaims"] * 2 + ["pods"] * 2
    assert has_equal_copies(storage.sandbox, "orders")
    assert ids_in(storage) == documents


def stop_during_the_refill(storage):
    """Runs ``replace`` until the pod is in its initContainer, as before a Ctrl-C."""
    storage.inits[POD] = 1, "Refilling."
    with patch("couchdiscover.commands.volume.command._Operator.wait_for_cluster"):
        volume(storage, "replace", POD).expect(0)


def test_a_repetition_during_the_refill_only_waits(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(POD)
    stop_during_the_refill(storage)
    new, writes = storage.volume_of(POD), [*storage.writes]

    def end_refill(_pod, request):
        if request.path.endswith("/log"):
            storage.sandbox.start(POD)

    intercept(storage.sandbox, end_refill)
    repeated = volume(storage, "replace", POD).expect(0, f"attach {old}")

    assert (storage.volume_of(POD), storage.writes) == (new, writes)
    assert "sts couchdb couchdiscover/replace-1-`" in repeated.json["warnings"][0]


@pytest.mark.parametrize("is_pending", [False, True], ids=["running", "on a dead machine"])
def test_a_replacement_is_over_once_its_pod_has_been_ready(make_sandbox, is_pending):
    storage = with_storage(make_sandbox)
    sandbox = storage.sandbox
    stop_during_the_refill(storage)
    del storage.inits[POD]
    sandbox.start(POD)
    run(sandbox, "run").expect(0)
    sandbox.network.skip(60)
    new = storage.volume_of(POD)
    if is_pending:
        storage.inits[POD] = 0, ""
        sandbox.api.remove("Pod", storage.namespace, POD)
        sandbox.stop(POD)
    with patch("couchdiscover.commands.volume.command._Operator.wait_for_cluster"):
        volume(storage, "replace", POD).expect(0, f"attach {new}")
    assert storage.volume_of(POD) != new


@pytest.mark.parametrize("sees_volumes", [True, False])
def test_delete_destroys_the_old_volume_after_the_same_check(make_sandbox, sees_volumes):
    storage, _ = with_only_copy(make_sandbox)
    old = storage.volume_of(PODS[2])
    if not sees_volumes:  # as with Kubernetes' role `admin`
        storage.sandbox.api.forbid("*", "persistentvolumes")
        volume(storage, "replace", PODS[2]).expect(5, "cannot list persistentvolumes", "--delete")
    volume(storage, "replace", POD, "--delete").expect(6, "--accept-data-loss")

    result = volume(storage, "replace", PODS[2], "--delete").expect(0, "have new volumes")

    assert "undo" not in result.last_line
    assert storage.destroyed == [old]
    assert has_equal_copies(storage.sandbox, "orders")


@pytest.mark.slow
def test_the_old_volume_outlasts_a_refill_that_fails(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(POD)
    storage.inits[POD] = 0, ""
    with patch("couchdiscover.kube.storage_objects.PodObject.running_init", None):
        volume(storage, "replace", POD, "--delete", "--timeout", "10s").expect(4)
    volume(storage, "prune", "--delete", old).expect(6, f"{POD} is not known to be refilled")
    assert not storage.destroyed


@pytest.mark.slow
def test_the_undo_of_a_move_to_a_larger_volume_stops_the_pods(make_sandbox):
    """Otherwise the StatefulSet would create a PVC that is too large for the old volume."""
    storage = with_storage(make_sandbox)
    old = storage.volume_of(POD)
    storage.ask_for(20)
    result = volume(storage, "replace", POD).expect(0)
    undo(storage, result).expect(0, "Start StatefulSet couchdb with 3 pods")
    assert storage.volume_of(POD) == old
    assert len(storage.names(PV)) == 4


@pytest.mark.slow
def test_after_an_undo_the_same_command_replaces_again(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(POD)
    undo(storage, volume(storage, "replace", POD).expect(0)).expect(0)
    assert storage.volume_of(POD) == old
    volume(storage, "replace", POD).expect(0, f"attach {old}")
    assert storage.volume_of(POD) != old


def test_a_pvc_whose_volume_is_gone_is_replaced_without_an_undo(make_sandbox):
    storage = with_storage(make_sandbox)
    storage.sandbox.stop(POD)
    storage.sandbox.api.remove(PV, "", storage.volume_of(POD))
    assert "undo" not in volume(storage, "replace", POD).expect(0).last_line
    assert has_equal_copies(storage.sandbox, "orders")


@pytest.mark.slow
def test_a_pod_that_never_ends_is_explained_and_can_be_undone(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(POD)
    storage.stuck.add(POD)
    volume(storage, "replace", POD, "--timeout", "10s").expect(4, "machine is dead")
    storage.stuck.clear()
    volume(storage, "attach", old).expect(0)
    assert storage.volume_of(POD) == old
    assert not storage.destroyed


@pytest.mark.slow
@pytest.mark.parametrize("crashes", [False, True])
def test_a_refill_in_the_pod_outlasts_the_timeout_unless_it_starts_again(make_sandbox, crashes):
    storage = with_storage(make_sandbox)
    sandbox, began = storage.sandbox, storage.sandbox.network.now()

    def refill(_pod, _request):
        minutes = int(sandbox.network.now() - began) // 60
        if minutes < 3:
            line = f"2026-05-04T10:00:00Z INFO    Refilling: {3 - minutes} databases left."
            storage.inits[POD] = (minutes if crashes else 0, line)
        elif storage.inits.pop(POD, None):
            sandbox.start(POD)

    intercept(sandbox, refill)
    result = volume(storage, "replace", POD, "--timeout", "30s").expect(4 if crashes else 0)
    assert f"{POD} says: Refilling: 2 databases left" in result.err


def test_the_pvc_of_a_removed_pod_needs_consent_and_no_refill(make_sandbox):
    storage = with_storage(make_sandbox, 4)
    old = storage.volume_of("couchdb-3")
    storage.settle(replicas=3)
    volume(storage, "replace", "couchdb-3").expect(6, "it is not running")
    volume(storage, "replace", "couchdb-3", "--accept-data-loss").expect(0, "will start with empty")
    assert "data-couchdb-3" not in storage.names(PVC)
    assert old in storage.disks


def test_an_unknown_pod_is_refused(make_sandbox):
    storage = with_storage(make_sandbox)
    for pod in ("couchdb-7", "other-1", "couchdb-01", "data-couchdb-1"):
        volume(storage, "replace", POD, pod).expect(2, f"has no pod {pod}")
    assert storage.writes == []


def test_a_pvc_that_another_pod_uses_is_refused(make_sandbox):
    storage = with_storage(make_sandbox)
    storage.add_pod("backup", f"data-{POD}")
    volume(storage, "replace", POD).expect(6, "Pod backup still uses")
    assert storage.writes == []


@pytest.mark.slow
@pytest.mark.parametrize(("index", "stays"), [("views", ["logs"]), ("none", ["views", "logs"])])
def test_separate_indexes_go_with_the_data(make_sandbox, index, stays):
    templates = ("data", "views", "logs")
    storage = with_storage(make_sandbox, templates=templates)
    old = {template: storage.volume_of(POD, template) for template in templates}
    for wrong in ([], ["--index-template", "data"], ["--index-template", "view"]):
        volume(storage, "replace", POD, *wrong).expect(2, "--index-template")

    result = volume(storage, "replace", POD, "--index-template", index).expect(0)

    assert [name for name in templates if storage.volume_of(POD, name) == old[name]] == stays
    if index != "none":
        volume(storage, "attach", old["data"]).expect(6, f"Add these: {old[index]}.")
    undo(storage, result).expect(0)
    assert {template: storage.volume_of(POD, template) for template in templates} == old
    run(storage.sandbox, "check", "--all-copies").expect(0)


def test_it_checks_again_if_another_pod_is_replaced_during_the_question(make_sandbox):
    storage = with_storage(make_sandbox)
    storage.stuck.add(PODS[2])

    def lose_another_pod(*_, **__):
        storage.sandbox.stop(PODS[2])
        storage.delete_pvc(f"data-{PODS[2]}")

    with patch("couchdiscover.commands.volume.command._confirm", lose_another_pod):
        volume(storage, "replace", POD).expect(6, "Nothing was changed")
    assert storage.writes == ONLY_THE_TURN
