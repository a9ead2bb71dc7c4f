"""``volume prune`` takes only PVCs whose drain is recorded, and ``volume list`` says which."""

import pytest

from tests.support.running.runs import run
from tests.support.setups.storage import PV, PVC
from tests.support.setups.volumes import PODS, scaled_down, undo, volume, with_storage

pytestmark = pytest.mark.in_ci


SPARE = "data-couchdb-3"


def needs(storage):
    """Returns what ``volume list`` says about each PVC or kept volume."""
    rows = volume(storage, "list").expect(0).json["volumes"]
    return {row["pvc"] or row["volume"]: f"{row['needed']}: {row['reason']}" for row in rows}


def assert_stays(storage):
    storage.writes.clear()
    result = volume(storage, "prune", "--delete").expect(0, "There is nothing to prune.")
    assert SPARE in result.json["warnings"][0]
    assert storage.writes == []
    assert needs(storage)[SPARE].startswith("unknown")


def test_a_drained_pvc_is_removed_and_its_volume_is_kept_until_asked(make_sandbox):
    storage = scaled_down(make_sandbox)
    old = storage.volume_of("couchdb-3")
    in_use = {f"data-{pod}": "yes: its pod uses it" for pod in PODS}
    assert needs(storage) == {**in_use, SPARE: "no: its pod was drained"}
    scale_up = "scale", "--replicas", "4", "--phase", "before"
    run(storage.sandbox, *scale_up).expect(6, "run `couchdiscover volume prune`")

    undo_command = f"attach {old} -n default -s couchdb --context sandbox`"
    volume(storage, "prune", "--context", "sandbox").expect(0, "Removed 1 PVC.", undo_command)

    assert storage.names(PVC) == [*in_use]
    assert old in storage.disks
    run(storage.sandbox, *scale_up).expect(0)
    assert needs(storage)[old].startswith("no: kept by prune 20")
    volume(storage, "prune", "--delete").expect(0, "destroy 1 volume")
    assert storage.destroyed == [old]
    assert needs(storage) == in_use


@pytest.mark.slow
def test_attach_undoes_it_and_the_new_pvc_has_no_evidence(make_sandbox):
    storage = scaled_down(make_sandbox)
    old = storage.volume_of("couchdb-3")
    undo(storage, volume(storage, "prune").expect(0)).expect(0)
    assert storage.volume_of("couchdb-3") == old
    assert_stays(storage)


@pytest.mark.slow
@pytest.mark.parametrize("drain", [["drain"], ["scale", "--phase", "before"]])
def test_a_drain_and_the_drain_hook_leave_evidence(make_sandbox, drain):
    storage = with_storage(make_sandbox, 4)
    run(storage.sandbox, *drain, "--replicas", "3").expect(0)
    volume(storage, "prune").expect(0, "nothing to prune")  # the pod still runs
    storage.settle(replicas=3)
    assert needs(storage)[SPARE] == "no: its pod was drained"
    run(storage.sandbox, "run").expect(0)
    volume(storage, "prune", "--delete").expect(0, "Removed 1 PVC")
    assert len(storage.destroyed) == 1


def test_a_pod_that_was_removed_without_a_drain_keeps_its_pvc(make_sandbox):
    storage = with_storage(make_sandbox, 4)
    storage.settle(replicas=3)
    assert_stays(storage)


@pytest.mark.slow
@pytest.mark.parametrize("comeback", ["cancel", "return"])
def test_an_old_drain_proves_nothing_about_a_pod_that_was_removed_unread(make_sandbox, comeback):
    storage = with_storage(make_sandbox, 4)
    sandbox = storage.sandbox
    if comeback == "cancel":
        run(sandbox, "drain", "--replicas", "3").expect(0)
    else:
        run(sandbox, "scale", "--replicas", "3").expect(0)
    run(sandbox, "scale", "--replicas", "4", "--reuse-claims").expect(0)
    sandbox.stop("couchdb-3")
    run(sandbox, "scale", "--replicas", "3", "--remove-unread", "couchdb-3").expect(0)
    assert_stays(storage)


def test_a_stopped_cluster_keeps_everything(make_sandbox):
    storage = scaled_down(make_sandbox)
    storage.settle(replicas=0)
    volume(storage, "prune", "--delete").expect(6, "is stopped")
    assert set(needs(storage).values()) == {"yes: the cluster is stopped"}
    assert storage.writes == []


def test_a_silent_node_could_know_better(make_sandbox):
    storage = scaled_down(make_sandbox)
    storage.sandbox.stop(PODS[2])
    volume(storage, "prune").expect(3, PODS[2])
    assert needs(storage)[SPARE].startswith("unknown")
    assert storage.writes == []


@pytest.mark.slow
def test_other_kept_volumes_are_destroyed_only_by_name(make_sandbox):
    storage = with_storage(make_sandbox)
    old, foreign = storage.volume_of(PODS[1]), storage.add_pvc("data-other-0")
    volume(storage, "replace", PODS[1]).expect(0)
    assert needs(storage)[old].startswith("unknown: kept by replace")

    volume(storage, "prune", "--delete").expect(0, "nothing to prune")
    volume(storage, "prune", old).expect(2, "needs --delete")
    for name in (storage.volume_of(PODS[0]), f"data-{PODS[0]}", foreign):
        volume(storage, "prune", "--delete", old, name).expect(6, name)
    assert storage.destroyed == []

    volume(storage, "prune", "--delete", old).expect(0, "destroy 1 volume")
    assert storage.destroyed == [old]
    assert old in volume(storage, "prune", "--delete", old).expect(0).json["warnings"][0]


@pytest.mark.slow
def test_without_access_to_volumes_only_list_and_delete_work(make_sandbox):
    storage = scaled_down(make_sandbox)
    storage.sandbox.api.forbid("*", "persistentvolumes")
    assert needs(storage)[SPARE] == "no: its pod was drained"
    volume(storage, "prune").expect(5, "cannot list persistentvolumes")
    volume(storage, "prune", "--delete").expect(0, "reclaim policy decides")
    assert len(storage.names(PV)) == 3


def test_the_table_has_whole_names(make_sandbox):
    storage = with_storage(make_sandbox, 1)
    result = run(storage.sandbox, "volume", "list", "--output", "text").expect(0)
    assert result.out.splitlines()[:2] == [
        "POD        PVC             VOLUME  SIZE  NEEDED",
        "couchdb-0  data-couchdb-0  pv-0    10Gi  yes: its pod uses it",
    ]
    run(storage.sandbox, "volume", "list", "-s", "other").expect(2, "Cannot find StatefulSet other")
