"""``volume restore`` and ``volume attach`` put other data under the pods, and keep the old."""

import pytest

from tests.support.running.runs import run
from tests.support.setups.nodes import put
from tests.support.setups.storage import PV, PVC, SNAPSHOT
from tests.support.setups.volumes import (
    PODS,
    SNAPSHOTS,
    ids_in,
    undo,
    volume,
    with_backup,
    with_storage,
)

pytestmark = pytest.mark.in_ci


PVCS = [f"data-{pod}" for pod in PODS]


def start(storage, replicas=3):
    storage.settle(replicas)
    run(storage.sandbox, "adopt").expect(0)


def spec_of(storage, pvc):
    return dict((storage.get(PVC, pvc) or {})["spec"])


def test_a_restore_returns_to_the_backup_and_attach_undoes_it(make_sandbox):
    storage = with_backup(make_sandbox)
    documents = ids_in(storage)

    result = volume(storage, "restore", *SNAPSHOTS)

    result.expect(0, "Start StatefulSet couchdb with 3 pods")
    assert storage.sandbox.existing == {}
    assert spec_of(storage, PVCS[0])["resources"] == {"requests": {"storage": "12Gi"}}
    labels = (storage.get(PVC, PVCS[0]) or {})["metadata"]["labels"]
    assert labels["couchdiscover/statefulset"] == "couchdb"
    start(storage)
    assert ids_in(storage) == documents - {"later"}
    undone = undo(storage, result).expect(0, "Start StatefulSet")
    start(storage)
    assert ids_in(storage) == documents
    for ended in (result, undone):
        assert "will disappear from the cluster" in ended.err.partition("The plan for")[0]
    undo(storage, undone).expect(0, "Start StatefulSet")
    start(storage)
    assert ids_in(storage) == documents - {"later"}
    assert not storage.destroyed


@pytest.mark.slow
def test_pvcs_of_later_pods_and_of_indexes_go_and_others_stay(make_sandbox):
    storage = with_backup(make_sandbox, templates=("data", "views", "logs"))
    for name in ("data-couchdb-3", "data-couchdb-other-0", "data-couchdb-1-0"):
        storage.add_pvc(name)
    volume(storage, "restore", *SNAPSHOTS).expect(2, "--index-template")
    volume(storage, "restore", *SNAPSHOTS, "--index-template", "views").expect(0)
    logs = [f"logs-{pod}" for pod in PODS]
    assert {*storage.names(PVC)} == {*PVCS, *logs, "data-couchdb-other-0", "data-couchdb-1-0"}
    assert storage.destroyed == []


@pytest.mark.parametrize(
    ("last", "status", "code", "text"),
    [
        ("sunday-2", {}, 2, "Cannot find VolumeSnapshot sunday-2"),
        ("monday-0", {}, 2, "monday-0 is repeated"),
        ("monday-2", {"readyToUse": False}, 3, "monday-2 is not ready"),
        ("monday-2", {"restoreSize": "100GB"}, 2, "quantities must match"),
    ],
)
def test_a_bad_snapshot_changes_nothing(make_sandbox, last, status, code, text):
    storage = with_backup(make_sandbox)
    storage.edit(SNAPSHOT, "monday-2", {"status": status})
    volume(storage, "restore", *SNAPSHOTS[:2], last).expect(code, text)
    assert storage.writes == []
    assert storage.sandbox.replicas == 3


def test_the_same_snapshots_are_restored_again_only_on_purpose(make_sandbox):
    storage = with_backup(make_sandbox)
    first = volume(storage, "restore", *SNAPSHOTS).expect(0)
    restored = storage.volume_of(PODS[0])
    assert volume(storage, "restore", *SNAPSHOTS).json["message"] in first.json["message"]
    start(storage)
    volume(storage, "restore", *SNAPSHOTS).expect(3, "sts couchdb couchdiscover/restore-`")
    assert storage.volume_of(PODS[0]) == restored

    notes = {"annotations": {"couchdiscover/restore": None}}
    storage.edit("StatefulSet", "couchdb", {"metadata": notes})
    volume(storage, "restore", *SNAPSHOTS).expect(0, f"attach {restored}")


def test_a_restore_can_precede_the_statefulset(make_sandbox):
    storage = with_backup(make_sandbox)
    words = ("restore", *SNAPSHOTS, "-s", "copy", "--storage-class", "fast")
    for _ in range(2):
        volume(storage, *words).expect(0, "Create StatefulSet copy with 3 pods")
    assert storage.writes == [f"POST persistentvolumeclaims/data-copy-{n}" for n in range(3)]
    assert spec_of(storage, "data-copy-2")["storageClassName"] == "fast"
    volume(storage, "restore", SNAPSHOTS[1], "-s", "copy").expect(6, "data-copy-0 exists already")


def test_a_repetition_corrects_a_mistyped_storage_class(make_sandbox):
    storage = with_backup(make_sandbox)
    first = volume(storage, "restore", *SNAPSHOTS, "--storage-class", "fats").expect(0)
    second = volume(storage, "restore", *SNAPSHOTS, "--storage-class", "fast").expect(0)
    assert [spec_of(storage, pvc)["storageClassName"] for pvc in PVCS] == ["fast"] * 3
    assert second.json["message"] == first.json["message"]


def test_a_rename_warns_of_a_missing_statefulset_and_needs_no_quota(make_sandbox):
    storage = with_storage(make_sandbox, 1)
    storage.add_pvc("old")
    result = volume(storage, "attach", "old", "-s", "new").expect(0)
    assert "StatefulSet new, which does not exist, in namespace" in result.err
    assert [write.split()[0] for write in storage.writes] == ["PATCH", "DELETE", "POST"]


def test_stopping_must_not_make_kubernetes_delete_a_pvc(make_sandbox):
    storage = with_backup(make_sandbox, templates=("data", "logs"))
    storage.sandbox.edit_statefulset(
        "spec", persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"}
    )
    volume(storage, "restore", *SNAPSHOTS, "--index-template", "none").expect(6, "whenScaled")
    assert storage.writes == []


def test_the_volumes_from_before_a_restore_return_only_together(make_sandbox):
    storage = with_backup(make_sandbox)
    old = [*map(storage.volume_of, PODS)]
    volume(storage, "restore", *SNAPSHOTS).expect(0)
    volume(storage, "attach", old[1]).expect(6, f"Add these: {old[0]} {old[2]}.")


def test_other_pvcs_go_to_the_pods_in_order(make_sandbox):
    storage = with_storage(make_sandbox, 1)
    names = ["storage-b", "storage-a"]
    volumes = [*map(storage.add_pvc, names)]
    for _ in range(2):
        volume(storage, "attach", *names, "-s", "new").expect(0, "Create StatefulSet new")
        assert [storage.volume_of(f"new-{n}") for n in range(2)] == volumes
    assert storage.names(PVC) == ["data-couchdb-0", "data-new-0", "data-new-1"]
    assert spec_of(storage, "data-new-0")["storageClassName"] == "standard"
    assert storage.destroyed == []


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["data-couchdb-0", "-s", "new"], 6, "Pod couchdb-0 still uses"),
        (["pv-0", "-s", "new"], 6, "Pod couchdb-0 still uses"),
        (["spare"], 6, "data-couchdb-0 exists already"),
        (["spare", "pv-1", "-s", "new"], 2, "Two of the names lead to pv-1"),
        (["spare", "missing", "-s", "new"], 2, "missing is neither"),
        (["pv-1", "-s", "new", "-n", "other"], 6, "in namespace default"),
    ],
)
def test_attach_refuses_before_any_change(make_sandbox, words, code, text):
    storage = with_storage(make_sandbox, 1)
    assert storage.add_pvc("spare") == "pv-1"
    volume(storage, "attach", *words).expect(code, text)
    assert storage.writes == []


def test_a_volume_that_its_pod_has_already_stays(make_sandbox):
    storage = with_storage(make_sandbox)
    volume(storage, "attach", *PVCS).expect(0, "have the volumes already")
    assert storage.writes == []
    assert len(storage.names(PV)) == 3


def test_a_restore_names_the_volumes_that_have_outlived_their_pvcs(make_sandbox):
    storage = with_backup(make_sandbox)
    storage.settle(replicas=0)
    old = [*map(storage.volume_of, PODS)]
    for name, pvc in zip(old, PVCS, strict=True):
        storage.edit(PV, name, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
        storage.delete_pvc(pvc)
    storage.settle()
    (warning,) = volume(storage, "restore", *SNAPSHOTS, "--dry-run").expect(3).json["warnings"]
    assert f"could have newer data than the snapshots: {', '.join(old)}" in warning


@pytest.mark.parametrize(
    ("copies", "code", "text"),
    [(3, 0, "restored too few volumes"), (1, 3, "Some data is only on members that have no pod")],
)
def test_restore_and_adopt_notice_too_few_snapshots(make_sandbox, copies, code, text):
    storage = with_storage(make_sandbox)
    put(storage.sandbox, PODS[0], f"/spread?q=3&n={copies}")
    storage.sandbox.network.skip(60)
    result = volume(storage, "restore", *map(storage.snapshot, SNAPSHOTS, PODS[:2]))
    warnings = result.expect(0, "with 2 pods").json["warnings"]
    assert warnings[0].startswith("You have named 2 snapshots for 3 pods.")
    storage.settle(replicas=2)
    assert text in run(storage.sandbox, "adopt").expect(code).err
