"""Histories of moves on real nodes, and faults that they must reveal.

Clients write, delete and purge, and create purged documents again, while any copy can be compacted.
The referee excuses only a purge that CouchDB itself has undone (``data/undone_purges.py``).
"""

from functools import partial

import pytest

from tests.support.histories.moving import (
    BEFORE_SHARD_FILE,
    WITHOUT_VIEW_COMPACTION,
    Database,
    History,
)
from tests.support.running.runs import run
from tests.support.setups.pod_exec import STDIN
from tests.support.setups.real_moves import MOVE_SECONDS, end_lease, wait_for_kill

pytestmark = [pytest.mark.slow, pytest.mark.moves]

AUDIT = "audit_checkpoints"
PODS = [f"couchdb-{number}" for number in range(4)]
LAST = PODS[-1]
SEED = "scale", "--replicas=3", "--copy-files"


@pytest.fixture
def make_nodes(real_sandbox):
    return partial(real_sandbox, ini=WITHOUT_VIEW_COMPACTION)


def purged_and_seeded(*pods_by_range):
    return (
        Database("purged", *pods_by_range, purges=True),
        Database("seeded", *pods_by_range, purges=False),
    )


def assert_sound(history):
    for database in history.databases:
        assert database.find_faults() == [], database.name
        assert database.leftovers() == [], database.name
    run(history.sandbox, "check", "--all-copies", "--wait").expect(0)


def test_one_node_becomes_three(make_nodes):
    history = History(make_nodes(1), *purged_and_seeded(PODS[:1]), patches=AUDIT)
    with history.busy():
        history.move("scale", "--replicas=3")
        history.take_each_node_down()
    assert_sound(history)


def test_three_nodes_become_four(make_nodes):
    history = History(make_nodes(3), *purged_and_seeded(PODS[:3], PODS[:3]), patches=AUDIT)
    with history.busy():
        assert "to build indexes" in history.move("scale", "--replicas=4")
        assert all(LAST in database.owners() for database in history.databases)
        history.take_each_node_down()
    assert_sound(history)


def test_a_drain_is_killed_around_the_edit_of_the_shard_map_and_the_copies_move_on(make_nodes):
    """Two databases have only one copy, so nothing can make up for a document that a move loses.
    The second drain returns the third database to the pod that it has left."""
    only, seeded = purged_and_seeded([LAST])
    replicated = Database("replicated", PODS[1:], purges=True)
    history = History(make_nodes(4), only, seeded, replicated, patches=AUDIT)
    words = "drain", f"--pod={LAST}", "--copy-files"
    with history.busy():
        for kill in ("die_while_forgetting", "die_when_filled"):
            history.kill(*words, patches=kill)
        changed = {database: database.clients.change_ten() for database in (only, replicated)}
        history.sandbox.network.sleep(10)  # all copies, also the new one, replicate after 5 s
        for database, names in changed.items():  # the new copy still has their first revisions
            database.clients.write(database.clients.purge(names), value=1)
            database.disturb()
        for kill in ("die_before_the_edit", "die_after_the_edit"):
            history.kill(*words, patches=kill)
        for clients in (only.clients, replicated.clients):
            clients.purge(clients.live("purged")[:5])
        history.start(*words).wait(MOVE_SECONDS).expect(0)

        run(history.sandbox, "drain", "--cancel").expect(0)
        for database in history.databases:
            database.delete_old_files()
        (owner,) = only.owners()
        assert "Restarted CouchDB" in history.move("drain", f"--pod={owner}")
    assert_sound(history)


def test_the_copy_that_remembers_the_most_purges_loses_its_volume(make_nodes):
    """The other copies have forgotten these purges, so they would have applied them again."""
    database, (keeper, source, _) = Database("purged", PODS[1:], purges=True), PODS[1:]
    history = History(make_nodes(4), database)
    sandbox, words = history.sandbox, ("drain", f"--pod={source}")
    database.clients.pods = [source]
    with history.busy():
        history.kill(*words, patches="die_when_filled")
        sandbox.network.sleep(10)  # the new copy replicates back 5 s after a change
        sandbox.starts_closed = True  # or the empty copy would answer the clients until `run`
        sandbox.stop(keeper)
        sandbox.lose_volume(keeper)
        sandbox.initialize(keeper)
        sandbox.start(keeper)
        run(sandbox, pod=keeper).expect(0)
        sandbox.end_initialization(keeper)
        history.start(*words).wait(MOVE_SECONDS).expect(0)
    database.clients.pods = [keeper]
    assert_sound(history)


def test_a_run_is_killed_during_a_seed_and_after_it(make_nodes):
    """The last run has no ``--copy-files``, and must still distrust what a seed has left."""
    database = Database("seeded", PODS[:2], purges=False)
    history, uuids = History(make_nodes(2), database, patches=AUDIT), set[str]()

    def note_new_file():
        (uuid,) = (uuid for (pod, _), uuid in database.files().items() if pod == PODS[2])
        assert uuid not in uuids, "a killed seed starts over"
        uuids.add(uuid)

    with history.busy():
        process = history.start(*SEED)
        history.sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, lambda _: process.kill())
        wait_for_kill(history.sandbox, process)
        assert database.leftovers()
        for kill in ("die_after_rename", "die_after_checkpoints"):
            history.kill(*SEED, patches=kill)
            note_new_file()
            database.disturb()  # the file now has revisions that its source has forgotten
        history.start("scale", "--replicas=3").wait(MOVE_SECONDS).expect(0)
        note_new_file()
        history.take_each_node_down()
    assert_sound(history)


def test_a_peers_checkpoint_that_is_too_high_is_found_and_a_true_seed_needs_no_indexing(make_nodes):
    database = Database("seeded", PODS[:2], PODS[:2], purges=False)
    history = History(make_nodes(2), database, patches=AUDIT)

    def seed(patches=""):
        """Before the seed ends, the peer has sent the source more than the copy contains."""
        process, traps = history.start(*SEED, patches=patches), history.sandbox.api.exec
        traps.at(BEFORE_SHARD_FILE, STDIN, lambda _: database.wait_for_checkpoints(), times=2)
        return process.wait(MOVE_SECONDS)

    with pytest.raises(AssertionError, match="untrue checkpoint"):
        seed("claim_present_peers")
    end_lease(history.sandbox)
    assert "to build indexes" not in seed().expect(0).err


def test_a_checkpoint_that_is_too_high_and_an_index_that_is_too_new_are_found(make_nodes):
    database = Database("seeded", PODS[:1], purges=False)
    history = History(make_nodes(1), database, patches="claim_present_seq copy_indexes_last")
    history.move("scale", "--replicas=2")
    database.clients.burst()  # the index skips these changes, because it is beyond their sequences
    faults = str(database.find_faults(seconds=5))
    assert "wrong revisions of new-" in faults
    assert "wrong view" in faults
