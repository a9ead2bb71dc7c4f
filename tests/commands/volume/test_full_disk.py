"""``volume replace`` is the way out of a full disk, unless another node is behind as well."""

import pytest

from tests.support.running.runs import run
from tests.support.setups.move_trouble import fill_volume
from tests.support.setups.nodes import has_equal_copies, put
from tests.support.setups.situations import configure
from tests.support.setups.volumes import PODS, ids_in, volume, with_storage

pytestmark = pytest.mark.in_ci


HEALTHY, FULL, OTHER = PODS

OLD_RECORD = "/_node/_local/_dbs/_local/couchdiscover-behind"
"""An earlier release has left this document on the nodes that it was waiting for."""


def fall_behind(sandbox, pod, *, starts_closed):
    """Restarts a node, which misses a document and does not catch up."""
    sandbox.pause_replication(pod)
    sandbox.stop(pod)
    put(sandbox, HEALTHY, f"/orders/missed-by-{pod}", {})
    if starts_closed:
        sandbox.node(pod).start_closed()
    sandbox.start(pod)


@pytest.mark.slow
@pytest.mark.parametrize("starts_closed", [False, True], ids=["open", "closed"])
def test_a_full_volume_is_replaced_after_run_has_failed(make_sandbox, starts_closed):
    storage = with_storage(make_sandbox)
    sandbox, full_volume = storage.sandbox, storage.volume_of(FULL)
    fall_behind(sandbox, FULL, starts_closed=starts_closed)

    def is_full():
        if full_volume in storage.disks:  # the pod has given it up
            sandbox.resume_replication(FULL)
        return full_volume not in storage.disks

    fill_volume(sandbox, FULL, is_full)
    for pod in (None, FULL):
        run(sandbox, "run", "--timeout=20s", pod=pod).expect(4, f"are full: {FULL} (enospc)")
    for pod in (HEALTHY, OTHER):
        put(sandbox, pod, OLD_RECORD, {"databases": ["orders"]})

    result = volume(storage, "replace", FULL).expect(0)

    assert f"The other nodes have all ranges of {FULL}." in result.err
    assert has_equal_copies(sandbox, "orders")
    assert f"missed-by-{FULL}" in ids_in(storage, pod=FULL)


def test_a_running_pod_keeps_its_volume_while_both_others_lack_its_write(make_sandbox):
    storage = with_storage(make_sandbox)
    sandbox = storage.sandbox
    for pod in (HEALTHY, OTHER):
        sandbox.pause_replication(pod)
        sandbox.stop(pod)
    put(sandbox, FULL, "/orders/only", {})
    for pod in (HEALTHY, OTHER):
        sandbox.start(pod)
    volume(storage, "replace", FULL).expect(6, "Nothing was changed", "have caught up")


@pytest.mark.slow
@pytest.mark.parametrize("state", ["open", "closed", "nolb"])
def test_a_volume_is_kept_until_another_node_has_caught_up(make_sandbox, state):
    storage = with_storage(make_sandbox)
    sandbox = storage.sandbox
    fall_behind(sandbox, OTHER, starts_closed=state != "open")
    if state == "nolb":  # as after an admission while its peers were unavailable
        configure(sandbox, [OTHER], "couchdiscover/maintenance", "join")
        configure(sandbox, [OTHER], "couchdb/maintenance_mode", "nolb")
    run(sandbox, "run", "--timeout=20s").expect(4)

    volume(storage, "replace", FULL).expect(6, "Nothing was changed", "have caught up")
    assert storage.writes == []

    sandbox.resume_replication(OTHER)
    run(sandbox, "run", pod=OTHER).expect(0)
    volume(storage, "replace", FULL).expect(0)
    assert f"missed-by-{OTHER}" in ids_in(storage, pod=FULL)
