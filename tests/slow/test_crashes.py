"""Guards against a killed command leaving a state from which the next run cannot continue.

The command is killed after each of its writes in turn, and the next run must complete the work.
Moves write so often that only a sample of their writes is tried, which the seed chooses.
"""

import itertools
from collections.abc import Callable

import pytest

from couchdiscover.commands.move import observe
from tests.support.checks.guard import random_for, run_and_kill
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import DEAD, DOCUMENTS, Make, ask, assert_ready
from tests.support.setups.orders import with_orders, with_settled_orders
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.shard_files import (
    count,
    edit_map,
    name_wrong_node,
    renamed_beside_empty_pods,
    restore_files_of_deleted,
    split,
    split_on_one_node,
    without_maps,
)

MOVE_STEP = 20
"""A move is killed after one of this many writes."""


def sample_of_writes(name, step):
    return itertools.count(random_for("kills", name).randint(1, step), step)


def scaled_up(make):
    sandbox = with_orders(make, 1)
    sandbox.scale(3)
    return sandbox


def lost_volume(make):
    sandbox = with_orders(make)
    sandbox.network.skip(60)
    sandbox.lose_volume("couchdb-0")
    return sandbox


def restarted(make):
    sandbox = with_orders(make)
    sandbox.restart("couchdb-1")
    return sandbox


def restored(make):
    """Restores the volumes under other node names, and in another order."""
    sandbox = with_orders(make)
    sandbox.network.skip(60)
    sandbox.rename(namespace="restored")
    sandbox.shuffle_volumes()
    sandbox.network.skip(60)
    return sandbox


def backup_without_maps(make):
    sandbox = with_settled_orders(make)
    restored = without_maps(make, sandbox)
    sandbox.close()
    return restored


def lost_volume_with_split_copies(make):
    sandbox = split_on_one_node(make)
    sandbox.lose_volume("couchdb-2")
    return sandbox


def files_of_deleted(make):
    sandbox = with_settled_orders(make)
    restore_files_of_deleted(sandbox)
    return sandbox


def node_removed_from_map(make):
    sandbox = with_settled_orders(make)
    name_wrong_node(sandbox)
    return sandbox


def copy_never_filled(make):
    sandbox = with_settled_orders(make)
    name_wrong_node(sandbox, sandbox.nodes["couchdb-2"].name)
    return sandbox


def dead_name_in_map(make):
    sandbox = with_settled_orders(make)
    edit_map(sandbox, "orders", lambda by_range: {r: [*n, DEAD] for r, n in by_range.items()})
    return sandbox


def larger(make):
    sandbox = with_orders(make)
    sandbox.scale(4)
    return form_cluster(sandbox)


def balanced(make):
    sandbox = larger(make)
    assert run(sandbox, "rebalance").code == 0
    sandbox.network.skip(60)
    return sandbox


CASES: dict[str, tuple[Callable[[Make], Sandbox], str, str | None]] = {
    "fresh": (lambda make: make(3), "run", None),
    "fresh, without a secret": (lambda make: make(3, secret=False), "run", None),
    "scale-up": (scaled_up, "run", None),
    "lost volume": (lost_volume, "run", None),
    "restart": (restarted, "run", "couchdb-1"),
    "adopt": (restored, "adopt", None),
    "lost volume with split copies": (lost_volume_with_split_copies, "run", None),
    "adopt, without shard maps": (backup_without_maps, "adopt", None),
    "adopt, a deleted database": (files_of_deleted, "adopt --undelete=orders", None),
    "adopt, a node removed from a map": (node_removed_from_map, "adopt", None),
    "adopt, a copy that was never filled": (copy_never_filled, "adopt", None),
    "rebalance, a node that does not exist": (dead_name_in_map, "rebalance", None),
    "rebalance": (larger, "rebalance", None),
    "drain": (balanced, "drain --replicas=3", None),
    "rebalance, CouchDB copies": (larger, "rebalance", None),
    "drain, CouchDB copies": (balanced, "drain --replicas=3", None),
    "adopt, beside empty pods": (renamed_beside_empty_pods, "adopt", None),
}
"""A function that prepares the sandbox, the command, and the pod in which it runs."""


@pytest.mark.random
@pytest.mark.parametrize("name", CASES)
def test_a_command_killed_after_any_write_can_be_repeated_without_harm(
    make_sandbox, name, monkeypatch
):
    if "CouchDB copies" in name:
        monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
    prepare, command, own_pod = CASES[name]
    moves = not command.startswith(("run", "adopt"))
    for at in sample_of_writes(name, MOVE_STEP if moves else 1):
        sandbox = prepare(make_sandbox)
        guard = run_and_kill(sandbox, at, *command.split(), pod=own_pod)
        if guard.ended:
            break
        if at % 3 == 0 and own_pod is None:  # also restart the nodes
            for pod in sandbox.pods:
                sandbox.restart(pod)
            sandbox.network.skip(60)
        ended = run(sandbox, *command.split(), pod=own_pod)
        ended.expect(0)
        if prepare is backup_without_maps or moves:  # they do not join nodes
            form_cluster(sandbox)
        assert_ready(sandbox)
        databases = [one for one in ask(sandbox, "couchdb-0", "/_all_dbs") if one[0] != "_"]
        assert databases or "fresh" in name
        for database, number in itertools.product(databases, range(DOCUMENTS)):
            for pod in sandbox.pods:
                ask(sandbox, pod, f"/{database}/d{number}")
        assert (guard.harmful, guard.unnecessary) == ([], []), at
        assert run(sandbox, *command.split()).changed == set(), "the work was not complete"
        sandbox.close()
    assert at > 1


@pytest.mark.random
def test_a_killed_drain_that_cannot_move_one_database(make_sandbox):
    """Only the drained node has split it. ``drain`` succeeds once the other nodes have, too."""
    words = "drain", "--pod=couchdb-2"
    for at in sample_of_writes("split", MOVE_STEP):
        sandbox = split_on_one_node(make_sandbox)
        sandbox.scale(4)
        form_cluster(sandbox)
        guard = run_and_kill(sandbox, at, *words)
        if guard.ended:
            break
        ended = run(sandbox, *words)
        ended.expect(3)
        assert "big" in ended.json["message"], ended.err
        for pod in sandbox.pods[:2]:
            split(sandbox, "big", pod)
        ended = run(sandbox, *words)
        ended.expect(0)
        assert count(sandbox, "big") == count(sandbox) == {DOCUMENTS}
        assert (guard.harmful, guard.unnecessary) == ([], []), at
        sandbox.close()
    assert at > 8
