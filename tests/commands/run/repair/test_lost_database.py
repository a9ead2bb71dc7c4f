"""A volume is lost with the only copy of one database, while all other databases have more copies.

The loss must stay visible, but must not make the volume's other copies look lost as well.
"""

import pytest

from tests.support.running.runs import run
from tests.support.setups.nodes import ask, create_database_on, has_equal_copies, put
from tests.support.setups.orders import FIRST, SECOND, with_settled_orders
from tests.support.setups.storage import Storage
from tests.support.setups.volumes import volume

ONLY_SINGLE = "lost with their volumes: single. Copy only these databases"


def with_single_copies(make):
    """Returns a cluster in which each node has the only copy of two ranges of ``single``."""
    sandbox = with_settled_orders(make)
    put(sandbox, FIRST, "/single?n=1&q=6")
    put(sandbox, FIRST, "/single/a", {})
    put(sandbox, FIRST, "/orders/_security", {"members": {"names": ["ann"]}})
    sandbox.network.skip(60)
    return sandbox


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("remedy", ["create again", "accept"])
def test_each_pod_in_turn_loses_its_volume(make_sandbox, remedy):
    sandbox = with_single_copies(make_sandbox)
    documents = ask(sandbox, FIRST, "/orders")["doc_count"]
    for pod in reversed(sandbox.pods):
        sandbox.lose_volume(pod)
        started = run(sandbox, pod=pod).expect(0, "Verified: 1 node and 6 shard copies")
        assert ONLY_SINGLE in started.json["warnings"][0]
        assert has_equal_copies(sandbox, "orders")
        sandbox.network.skip(60)
        run(sandbox).expect(3, ONLY_SINGLE)
    for pod in sandbox.pods:
        assert ask(sandbox, pod, "/orders")["doc_count"] == documents
        assert ask(sandbox, pod, "/orders/_security")["members"] == {"names": ["ann"]}
    sandbox.replace(SECOND)
    run(sandbox, pod=SECOND).expect(0)
    run(sandbox, "check").expect(3, ONLY_SINGLE)

    if remedy == "accept":
        run(sandbox, "--accept-data-loss").expect(0)
    else:
        ask(sandbox, FIRST, "/single", "DELETE")
    sandbox.network.skip(60)
    if remedy == "create again":
        assert "shards_lost" not in run(sandbox, "check").expect(0).problems
        put(sandbox, FIRST, "/single?n=1&q=6")

    assert "shards_lost" not in run(sandbox, "check").expect(0).problems


def test_a_volume_that_returns_ends_the_loss_of_its_peer(make_sandbox):
    sandbox = with_settled_orders(make_sandbox)
    database = create_database_on(sandbox, {sandbox.node(pod).name for pod in (FIRST, SECOND)})
    put(sandbox, FIRST, f"/{database}/only", {})
    put(sandbox, FIRST, f"/{database}/_local/cursor", {"at": 1})
    sandbox.network.skip(60)
    kept = sandbox.volume(SECOND)
    for pod in (FIRST, SECOND):
        sandbox.stop(pod)
        sandbox.wipe(pod)
    for pod in (FIRST, SECOND):
        sandbox.start(pod)
    for pod in (FIRST, SECOND):
        assert f"volumes: {database}. " in run(sandbox, pod=pod).expect(0).err

    sandbox.restore(SECOND, kept)
    run(sandbox).expect(0)

    assert "lost" not in sandbox.node(FIRST).dbs.local["couchdiscover"]
    sandbox.stop(SECOND)
    assert ask(sandbox, FIRST, f"/{database}")["doc_count"] == 1
    assert ask(sandbox, FIRST, f"/{database}/_local/cursor")["at"] == 1


def test_the_kept_volume_with_the_only_copy_is_not_destroyed(make_sandbox):
    storage = Storage(with_single_copies(make_sandbox))
    old = storage.volume_of(SECOND)
    storage.edit("PersistentVolume", old, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
    storage.delete_pvc(f"data-{SECOND}")
    storage._ending.add(SECOND)
    storage.settle()
    run(storage.sandbox, pod=SECOND).expect(0)

    volume(storage, "prune", "--delete", old).expect(6, "not known to be refilled")
