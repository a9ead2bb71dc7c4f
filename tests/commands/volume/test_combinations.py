"""The ``volume`` commands meet each other, and PVCs that somebody has deleted by mistake.

tests/slow/test_volume_histories.py plays such combinations at random.
"""

import re
import shlex
from unittest.mock import patch

import pytest

from tests.support.running.runs import run
from tests.support.running.scheduler import Load, Scheduler
from tests.support.setups.nodes import Make, ask, create_database_on, put
from tests.support.setups.storage import Storage
from tests.support.setups.volumes import (
    PODS,
    SNAPSHOTS,
    ids_in,
    scaled_down,
    undo,
    volume,
    with_backup,
    with_storage,
)


def delete_all_pvcs(storage: Storage) -> None:
    """Also makes the controllers as fast as real ones, which destroy a volume within a request."""
    storage.pace = lambda request: 100 * (request.method != "PATCH")
    for pod in storage.sandbox.pods:
        storage.delete_pvc(f"data-{pod}")


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_rescue_that_list_names_saves_all_deleted_pvcs(make_sandbox: Make, nodes: int) -> None:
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


def test_check_passes_if_it_may_not_read_pvcs(make_sandbox: Make) -> None:
    storage = with_storage(make_sandbox)
    storage.sandbox.api.forbid("*", "persistentvolumeclaims")
    assert run(storage.sandbox, "check").expect(0).json["warnings"] == []


def test_a_stop_keeps_the_volume_of_a_deleted_pvc_that_the_command_leaves_alone(
    make_sandbox: Make,
) -> None:
    storage = with_backup(make_sandbox, templates=("data", "logs"))
    storage.delete_pvc(f"logs-{PODS[1]}")
    volume(storage, "restore", *SNAPSHOTS, "--index-template", "none").expect(0)
    assert not storage.destroyed


def test_no_pod_is_deleted_whose_other_volume_cannot_be_kept(make_sandbox: Make) -> None:
    storage = with_storage(make_sandbox, templates=("data", "logs"))
    storage.delete_pvc(f"logs-{PODS[1]}")
    storage.sandbox.api.forbid("*", "persistentvolumes")
    words = "replace", PODS[1], "--delete", "--index-template", "none"
    volume(storage, *words).expect(6, f"PVC logs-{PODS[1]} is being deleted")
    assert storage.writes == []


def test_a_pvc_that_is_deleted_after_the_last_plan_ends_the_command(make_sandbox: Make) -> None:
    storage = with_backup(make_sandbox, templates=("data", "logs"))

    def delete_after_the_first_steps(_: object) -> int:
        if any("persistentvolumes/" in write for write in storage.writes):
            storage.delete_pvc(f"logs-{PODS[1]}")
        return 0

    with patch.object(storage, "pace", delete_after_the_first_steps):
        result = volume(storage, "restore", *SNAPSHOTS, "--index-template", "none")
    result.expect(3, f"Somebody has changed PVC logs-{PODS[1]}")
    assert storage.sandbox.replicas == 3


def test_the_undo_of_a_replace_does_not_undo_a_later_restore(make_sandbox: Make) -> None:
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


def test_an_undo_does_not_hide_an_only_copy(make_sandbox: Make) -> None:
    storage = with_storage(make_sandbox)
    replaced = volume(storage, "replace", PODS[1]).expect(0)
    database = create_database_on(storage.sandbox, {storage.sandbox.node(PODS[1]).name})
    put(storage.sandbox, PODS[1], f"/{database}/only", {})
    undo(storage, replaced).expect(6, f"depend on {PODS[1]}: {database}")
    assert ids_in(storage, database) == {"only"}


def test_an_undo_does_not_delete_the_last_running_pod(make_sandbox: Make) -> None:
    storage = with_storage(make_sandbox)
    replaced = volume(storage, "replace", PODS[1]).expect(0)
    for pod in PODS[::2]:
        storage.sandbox.stop(pod)
    undo(storage, replaced).expect(6, "Nothing was changed")


@pytest.mark.parametrize("load", Load)
def test_of_three_replacements_at_once_no_two_take_volumes(make_sandbox: Make, load: Load) -> None:
    storage = with_storage(make_sandbox)
    old, documents = [*map(storage.volume_of, PODS)], ids_in(storage)
    with Scheduler(storage.sandbox, load) as scheduler:
        started = [scheduler.start("volume", "replace", pod, "--yes") for pod in PODS]
        results = [*map(scheduler.wait, started)]
    storage.settle()
    assert sum(storage.volume_of(pod) not in old for pod in PODS) <= 1
    assert any("Another `couchdiscover volume`" in result.err for result in results)
    assert ids_in(storage) == documents


def test_the_advice_to_prune_lets_a_scale_up_succeed(make_sandbox: Make) -> None:
    storage = scaled_down(make_sandbox)
    words = "scale", "--replicas", "4", "--phase", "before"
    run(storage.sandbox, *words).expect(6, "run `couchdiscover volume prune`")
    volume(storage, "prune").expect(0)
    run(storage.sandbox, *words).expect(0)
