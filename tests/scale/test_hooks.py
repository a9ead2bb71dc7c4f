"""``scale --phase``. A hook could block a repair, or let Helm remove a pod that has data."""

import pytest

from couchdiscover.scale.plan import is_rollback
from tests.support.nodes import Make, ask, assert_ready, make_statefulset_old, put, stop_pods
from tests.support.runs import call_after_requests, form_cluster, run
from tests.support.scaling import add_data, assert_data_on, with_data

BEFORE, AFTER = ("scale", "--phase=before"), ("scale", "--phase=after")


@pytest.mark.proof
def test_both_hooks_around_each_change(make_sandbox: Make) -> None:
    sandbox = with_data(make_sandbox, 3)
    sandbox.api.forbid("patch", "*")
    for size in (5, 3):
        replicas = sandbox.replicas
        assert run(sandbox, *BEFORE, f"--replicas={size}").code == 0
        assert sandbox.replicas == replicas
        sandbox.scale(size)
        assert run(sandbox, *AFTER).code == 0
        assert_data_on(sandbox, size)


@pytest.mark.parametrize("replicas", [3, 4])
def test_couchdb_is_not_asked_unless_data_has_to_move(make_sandbox: Make, replicas: int) -> None:
    """Here the nodes are down, and their Secret is missing."""
    sandbox = make_sandbox(3, running=False)
    sandbox.api.remove("Secret", "default", "couchdb-admin")
    ended = run(sandbox, *BEFORE, f"--replicas={replicas}", "--couchdb-version=3.5.2.1")
    assert (ended.code, ended.requests) == (0, [])
    sandbox.api.remove("StatefulSet", "default", "couchdb")
    assert run(sandbox, *BEFORE, "--replicas=1").code == 0


def test_a_statefulset_that_cannot_be_read_is_not_missing(make_sandbox: Make) -> None:
    sandbox = make_sandbox(3)
    sandbox.api.forbid("get", "statefulsets")
    assert run(sandbox, *BEFORE, "--replicas=1").code == 5


def test_no_replicas(make_sandbox: Make) -> None:
    """The same upgrade could set ``whenScaled: Delete``."""
    assert run(make_sandbox(3), *BEFORE, "--replicas=0").code == 6
    assert run(make_sandbox(0), *AFTER).code == 0


def test_a_statefulset_that_was_deleted_without_its_pods(make_sandbox: Make) -> None:
    sandbox = make_sandbox(4)
    sandbox.api.remove("StatefulSet", "default", "couchdb")
    for pod in sandbox.pods:
        sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": {"name": f"data-{pod}"}})
    assert [run(sandbox, *BEFORE, f"--replicas={size}").code for size in (3, 4)] == [6, 0]


def test_a_drain_is_cancelled_only_if_that_is_wanted(make_sandbox: Make) -> None:
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(4)
    form_cluster(sandbox)
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0
    assert "safe" not in run(sandbox, *BEFORE, "--replicas=3", "--dry-run").last_line
    kept = run(sandbox, *AFTER, "--keep-drains")
    assert (kept.code, kept.steps) == (0, [])
    cancelled = run(sandbox, *AFTER, "--no-rebalance")
    assert "Cancelled the drain of couchdb-3" in str(cancelled.json["warnings"])


def test_the_second_hook_waits_until_the_pods_are_gone(make_sandbox: Make) -> None:
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(4)
    form_cluster(sandbox)
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0
    sandbox.edit_statefulset("spec", replicas=3)
    sandbox.set_phase("couchdb-3", "terminating")
    ended = run(sandbox, *AFTER, "--timeout=3s")
    assert ended.code == 4
    assert "couchdb-3 to be deleted" in ended.last_line


# --- pods that never joined ---


@pytest.mark.parametrize("has_cluster", [False, True])
@pytest.mark.parametrize("running", [False, True])
def test_pods_that_never_joined(make_sandbox: Make, has_cluster: bool, running: bool) -> None:
    sandbox = with_data(make_sandbox, 3) if has_cluster else make_sandbox(3)
    sandbox.scale(5, running=running)
    ended = run(sandbox, *BEFORE, "--replicas=3")
    assert (ended.code, ended.changed) == (0, set())
    assert ("this data is not moved" in str(ended.json["warnings"])) is not running


@pytest.mark.proof
def test_one_pod_has_data_and_one_never_started(make_sandbox: Make) -> None:
    sandbox = with_data(make_sandbox, 4)
    sandbox.scale(5, running=False)
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0
    sandbox.scale(3)
    assert run(sandbox, *AFTER).code == 0
    assert_data_on(sandbox, 3)


@pytest.mark.proof
def test_an_ignored_pod_gets_a_database_during_the_drain(make_sandbox: Make) -> None:
    sandbox = with_data(make_sandbox, 4)
    sandbox.scale(5)
    call_after_requests(sandbox, "/_restart", lambda: sandbox.ask("couchdb-4", "PUT", "/own"), 0)
    ended = run(sandbox, *BEFORE, "--replicas=3")
    assert "restart_node" in ended.step_kinds
    assert ended.code != 0


def test_a_member_from_a_seed_list_that_never_started(make_sandbox: Make) -> None:
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(4, running=False)
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{sandbox.nodes['couchdb-3'].name}", {})
    for steps in (["cordon_node couchdb-3"], []):
        ended = run(sandbox, *BEFORE, "--replicas=3")
        assert (ended.code, ended.steps) == (0, steps)
    sandbox.scale(3)
    assert run(sandbox, *AFTER).code == 0
    assert_ready(sandbox)


@pytest.mark.proof
@pytest.mark.moves
def test_shard_maps_name_a_member_that_could_not_be_scheduled(newest_or_real: Make) -> None:
    """couchdb-3 has started with a seed list that ends with couchdb-4. Then clients have created a
    database."""
    sandbox = form_cluster(newest_or_real(4))
    sandbox.scale(6, running=False)
    name = sandbox.nodes["couchdb-4"].name
    put(sandbox, "couchdb-0", f"/_node/_local/_nodes/{name}", {})
    assert run(sandbox, "check").code == 3  # meanwhile, all nodes learn of it
    add_data(sandbox)
    assert name in str(ask(sandbox, "couchdb-0", "/orders/_shards"))
    claim = {"kind": "PersistentVolumeClaim", "metadata": {"name": "data-couchdb-4"}}

    for phase, spec in ("Bound", {}), ("Pending", {"dataSource": {"name": "snapshot"}}):
        sandbox.api.put({**claim, "spec": spec, "status": {"phase": phase}})
        assert run(sandbox, *BEFORE, "--replicas=3", "--timeout=3s").code == 4

    sandbox.api.put({**claim, "status": {"phase": "Pending"}})
    assert "copy_shards" in run(sandbox, *BEFORE, "--replicas=3", "--dry-run").step_kinds
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0
    sandbox.scale(3)
    assert run(sandbox, *AFTER).code == 0
    assert_data_on(sandbox, 3)


def test_a_pod_that_never_joined_has_a_database_of_its_own(make_sandbox: Make) -> None:
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(4)
    put(sandbox, "couchdb-3", "/own")
    assert run(sandbox, *BEFORE, "--replicas=3", "--timeout=3s").code != 0


def test_a_node_that_has_lost_its_volume_cannot_tell_who_has_joined(make_sandbox: Make) -> None:
    sandbox = with_data(make_sandbox, 3)
    stop_pods(sandbox, "couchdb-1", "couchdb-2")
    sandbox.lose_volume("couchdb-0")
    shrink = (*BEFORE, "--replicas=1", "--timeout=3s")
    assert run(sandbox, *shrink, "--cluster-state=existing").code == 4
    make_statefulset_old(sandbox)
    ended = run(sandbox, *shrink)
    assert ended.code == 4
    assert "they could have data" in ended.last_line


def test_nothing_is_known_while_a_pod_that_stays_is_down(make_sandbox: Make) -> None:
    sandbox = with_data(make_sandbox, 4)
    stop_pods(sandbox, *sandbox.pods)
    assert run(sandbox, *BEFORE, "--replicas=3", "--timeout=3s").code == 4


# --- rollbacks of CouchDB ---


@pytest.mark.parametrize(
    ("image", "version", "expected"),
    [
        ("couchdb:3.5.2.1", "3.3.3", True),
        ("couchdb:3.4", "3.3", True),
        ("couchdb:3", "3.3.3", True),
        ("registry:3.3/couchdb", "3.3.3", True),
        ("couchdb:3.3.3@sha256:00", "3.3.2", False),
        ("couchdb:3.5.2", "3.4.3", False),
        ("couchdb:3.5.2", "3", False),
        ("couchdb:3.5.2", "latest", False),
    ],
)
def test_which_tags_are_a_rollback(image: str, version: str, expected: bool) -> None:
    assert is_rollback(image, version) is expected


def test_a_rollback_that_would_hide_documents(make_sandbox: Make) -> None:
    rollback = (*BEFORE, "--replicas=2", "--couchdb-version=3.3.3")
    refused = run(make_sandbox(2), *rollback)
    assert (refused.code, refused.reason, refused.written) == (6, "release_rolled_back", set())

    careful = form_cluster(make_sandbox(2, ini={"couchdb": {"write_xxhash_checksums": "false"}}))
    assert run(careful, *rollback).code == 0
    careful.stop("couchdb-1")
    unknown = run(careful, *rollback)
    assert unknown.code == 6
    assert "Cannot tell" in unknown.last_line
