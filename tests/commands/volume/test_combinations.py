"""The ``volume`` commands meet each other, and PVCs that somebody has deleted by mistake.

tests/slow/test_scaling_histories.py plays such combinations at random.
"""

import re
import shlex
from unittest.mock import patch

import pytest

from couchdiscover.commands.volume.apply import PlanApplier
from couchdiscover.commands.volume.command import _Operator
from couchdiscover.commands.volume.steps import DeletePvc, KeepVolume
from couchdiscover.errors import Incomplete
from tests.support.running.runs import run
from tests.support.running.scheduler import Load, Scheduler
from tests.support.setups.nodes import ask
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


def delete_all_pvcs(storage):
    """Also makes the controllers as fast as real ones, which destroy a volume within a request."""
    storage.pace = lambda request: 100 * (request.method != "PATCH")
    for pod in storage.sandbox.pods:
        storage.delete_pvc(f"data-{pod}")


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_rescue_that_list_names_saves_all_deleted_pvcs(make_sandbox, nodes):
    storage = with_storage(make_sandbox, nodes)
    documents = ids_in(storage)
    delete_all_pvcs(storage)
    run(storage.sandbox, "check").expect(3, "#rescue-deleted-pvcs", reason="pvc_deleted")
    listed = volume(storage, "list").expect(0).json
    assert {row["reason"] for row in listed["volumes"]} == {"ITS PVC IS BEING DELETED"}
    (command,) = re.findall(r"`couchdiscover volume (.*?)`", str(listed["warnings"]))

    volume(storage, *shlex.split(command)).expect(0, f"Start StatefulSet couchdb with {nodes} pod")

    storage.settle(replicas=nodes)
    assert not storage.destroyed
    assert ids_in(storage) == documents


def test_check_passes_if_it_may_not_read_pvcs(make_sandbox):
    storage = with_storage(make_sandbox)
    storage.sandbox.api.forbid("*", "persistentvolumeclaims")
    assert run(storage.sandbox, "check").expect(0).json["warnings"] == []


def test_a_stop_keeps_the_volume_of_a_deleted_pvc_that_the_command_leaves_alone(make_sandbox):
    storage = with_backup(make_sandbox, templates=("data", "logs"))
    storage.delete_pvc(f"logs-{PODS[1]}")
    volume(storage, "restore", *SNAPSHOTS, "--index-template", "none").expect(0)
    assert not storage.destroyed


def test_no_pod_is_deleted_whose_other_volume_cannot_be_kept(make_sandbox):
    storage = with_storage(make_sandbox, templates=("data", "logs"))
    storage.delete_pvc(f"logs-{PODS[1]}")
    storage.sandbox.api.forbid("*", "persistentvolumes")
    words = "replace", PODS[1], "--delete", "--index-template", "none"
    volume(storage, *words).expect(6, f"PVC logs-{PODS[1]} is being deleted")
    assert storage.writes == []


def test_a_pvc_that_is_deleted_after_the_last_plan_ends_the_command(make_sandbox):
    storage = with_backup(make_sandbox, templates=("data", "logs"))

    def delete_after_the_first_steps(_):
        if any("persistentvolumes/" in write for write in storage.writes):
            storage.delete_pvc(f"logs-{PODS[1]}")
        return 0

    with patch.object(storage, "pace", delete_after_the_first_steps):
        result = volume(storage, "restore", *SNAPSHOTS, "--index-template", "none")
    result.expect(3, f"Somebody has changed PVC logs-{PODS[1]}")
    assert storage.sandbox.replicas == 3


@pytest.mark.slow
def test_the_undo_of_a_replace_does_not_undo_a_later_restore(make_sandbox):
    storage = with_backup(make_sandbox)
    sandbox = storage.sandbox
    ask(sandbox, PODS[0], "/orders", "DELETE")
    sandbox.network.skip(60)
    replaced = volume(storage, "replace", PODS[1]).expect(0)
    volume(storage, "restore", *SNAPSHOTS).expect(0)
    storage.settle(replicas=3)
    run(sandbox, "adopt").expect(0)
    undo(storage, replaced, "--accept-data-loss").expect(6, "is from before a restore")
    sandbox.network.skip(60)
    assert "orders" in ask(sandbox, PODS[0], "/_all_dbs")


def test_an_undo_does_not_delete_the_last_running_pod(make_sandbox):
    storage = with_storage(make_sandbox)
    replaced = volume(storage, "replace", PODS[1]).expect(0)
    for pod in PODS[::2]:
        storage.sandbox.stop(pod)
    undo(storage, replaced).expect(6, "Nothing was changed")


@pytest.mark.parametrize("load", Load)
def test_of_three_replacements_at_once_no_two_take_volumes(make_sandbox, load):
    storage = with_storage(make_sandbox)
    old, documents = [*map(storage.volume_of, PODS)], ids_in(storage)
    with Scheduler(storage.sandbox, load) as scheduler:
        started = [scheduler.start("volume", "replace", pod, "--yes") for pod in PODS]
        results = [*map(scheduler.wait, started)]
    storage.settle()
    assert sum(storage.volume_of(pod) not in old for pod in PODS) <= 1
    assert any("Another `couchdiscover volume`" in result.err for result in results)
    assert ids_in(storage) == documents


def stopped_after(kind):
    """Makes a command end with exit code 3 after its first step of this kind."""
    complete = PlanApplier._complete

    def complete_and_stop(applier, step):
        complete(applier, step)
        if type(step) is kind:
            raise Incomplete("Stopped.")

    return patch.object(PlanApplier, "_complete", complete_and_stop)


@pytest.mark.slow
def test_a_restore_with_a_corrected_index_template_keeps_the_indexes(make_sandbox):
    storage = with_backup(make_sandbox, templates=("data", "views"))
    volume(storage, "restore", *SNAPSHOTS, "--index-template", "none").expect(0)
    restored = volume(storage, "restore", *SNAPSHOTS, "--index-template", "views").expect(0)
    undo(storage, restored).expect(0, "with 3 pods")
    assert not storage.destroyed


@pytest.mark.slow
def test_a_replace_with_a_corrected_index_template_takes_the_indexes(make_sandbox):
    storage = with_storage(make_sandbox, templates=("data", "views"))
    old = storage.volume_of(PODS[1], "views")
    with stopped_after(KeepVolume):
        volume(storage, "replace", PODS[1], "--index-template", "none").expect(3)
    volume(storage, "replace", PODS[1], "--index-template", "views").expect(0)
    assert storage.volume_of(PODS[1], "views") != old


def test_the_undo_of_a_restore_includes_what_a_stopped_one_has_taken(make_sandbox):
    storage = with_backup(make_sandbox)
    old = [*map(storage.volume_of, PODS)]
    others = [storage.snapshot(f"other-{pod}", pod) for pod in PODS]
    with stopped_after(DeletePvc):
        volume(storage, "restore", *SNAPSHOTS).expect(3)
    storage.sandbox.network.skip(60)
    undo(storage, volume(storage, "restore", *others).expect(0)).expect(0, "with 3 pods")
    assert [*map(storage.volume_of, PODS)] == old


def test_a_restore_that_was_given_up_does_not_hinder_a_rescue(make_sandbox):
    storage = with_backup(make_sandbox)
    old = [*map(storage.volume_of, PODS)]
    with stopped_after(KeepVolume):
        volume(storage, "restore", *SNAPSHOTS).expect(3)
    delete_all_pvcs(storage)
    volume(storage, "attach", *old).expect(0, "with 3 pods")
    assert not storage.destroyed


def test_a_rescue_without_the_statefulset_does_not_advise_to_stop_a_pod(make_sandbox):
    storage = with_storage(make_sandbox)
    old = [*map(storage.volume_of, PODS)]
    for pod in PODS:
        storage.delete_pvc(f"data-{pod}")
    storage.sandbox.api.remove("StatefulSet", storage.namespace, "couchdb")
    with patch.object(storage, "pace", lambda _: 0), patch.object(storage, "settle"):
        volume(storage, "attach", *old).expect(6, "Stop no pod")


@pytest.mark.slow
def test_the_advice_to_start_counts_a_pod_whose_volume_is_gone(make_sandbox):
    storage = with_backup(make_sandbox)
    first, *others = map(storage.volume_of, PODS)
    volume(storage, "restore", *SNAPSHOTS).expect(0)
    volume(storage, "prune", "--delete", first).expect(0)
    volume(storage, "attach", *others).expect(0, "with 3 pods")


@pytest.mark.slow
def test_no_second_volume_is_reserved_for_a_pvc(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(PODS[1])
    volume(storage, "replace", PODS[1]).expect(0)
    new = storage.volume_of(PODS[1])
    with stopped_after(DeletePvc):
        volume(storage, "attach", old).expect(3)
    volume(storage, "attach", new).expect(6, f"Volume {old} is reserved")
    volume(storage, "attach", old).expect(0)


def test_delete_needs_no_right_to_change_volumes_that_it_may_read(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(PODS[1])
    storage.sandbox.api.forbid("patch", "persistentvolumes")
    volume(storage, "replace", PODS[1], "--delete").expect(0, "have new volumes")
    assert storage.volume_of(PODS[1]) != old


def test_a_replace_that_is_undone_during_its_refill_does_not_succeed(make_sandbox):
    storage = with_storage(make_sandbox)
    old = storage.volume_of(PODS[1])
    with Scheduler(storage.sandbox, Load.BUSY) as scheduler:
        with patch.object(_Operator, "wait_for_cluster", lambda *_: scheduler.sleep(300)):
            replacing = scheduler.start("volume", "replace", PODS[1], "--yes")
            scheduler.sleep(60)
        undoing = scheduler.start("volume", "attach", old, "--yes", "--accept-data-loss")
        assert scheduler.wait(undoing).code == 0
        assert "Another `couchdiscover volume`" in scheduler.wait(replacing).last_line
