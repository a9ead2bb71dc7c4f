"""Histories of moves on real nodes, and faults that they must reveal.

Clients write, delete and purge, and create purged documents again, while any copy can be compacted.

Run these on a quiet machine. CouchDB undoes a purge that coincides with an internal replication of
its document (findings/couchdb-brings-purged-documents-back.sh), which a busy machine makes likely.
The referee then finds a purged revision on all copies. It does not excuse that, because a new copy
that has missed a purge would look the same.
"""

import signal
from functools import partial

import pytest

from tests.support.histories.moving import BEFORE_SHARD_FILE, WITHOUT_VIEW_COMPACTION, History
from tests.support.running.runs import run
from tests.support.setups.pod_exec import STDIN

pytestmark = [pytest.mark.slow, pytest.mark.moves]

AUDIT = "audit_checkpoints"
KILLED = -signal.SIGKILL


@pytest.fixture
def make_nodes(real_sandbox):
    return partial(real_sandbox, ini=WITHOUT_VIEW_COMPACTION)


def assert_sound(history):
    assert history.find_faults() == []
    assert history.leftovers() == []
    run(history.sandbox, "check", "--all-copies", "--wait").expect(0)


each_way = pytest.mark.parametrize(
    ("purges", "option"),
    [
        pytest.param(True, (), id="purges"),
        pytest.param(True, ("--copy-files",), id="purges, copy files"),
        pytest.param(False, ("--copy-files",), id="copy files"),
    ],
)


@each_way
def test_one_node_becomes_three(make_nodes, purges, option):
    history = History(make_nodes(1), q=1, purges=purges, patches=AUDIT)
    history.add_old_documents()
    with history.busy():
        history.move("scale", "--replicas=3", *option)
        history.take_each_node_down()
    assert_sound(history)


@each_way
def test_three_nodes_become_four_and_three_again(make_nodes, purges, option):
    history = History(make_nodes(3), q=2, purges=purges, patches=AUDIT)
    with history.busy():
        ended = history.move("scale", "--replicas=4", *option)
        assert ("to build indexes" in ended.err) is purges
        history.take_each_node_down()
        history.delete_old_files()
        history.move("scale", "--replicas=3", *option)
        history.take_each_node_down()
    assert_sound(history)


@each_way
def test_an_only_copy_moves_twice(make_nodes, purges, option):
    """No other copy can make up for a document that a move has lost."""
    history = History(make_nodes(4), q=1, purges=purges, n=1, patches=AUDIT)
    with history.busy():
        for _ in range(2):
            (owner,) = history.owners()
            history.move("drain", f"--pod={owner}", *option)
            run(history.sandbox, "drain", "--cancel").expect(0)
            history.delete_old_files()
    assert_sound(history)


@pytest.mark.parametrize("n", [1, 3])
def test_a_run_with_purges_is_killed_around_the_edit_of_the_shard_map(make_nodes, n):
    history = History(make_nodes(4), q=1, purges=True, n=n)
    history.add_old_documents()
    words = "drain", f"--pod={min(history.owners())}"
    with history.busy():
        for kill in ("die_while_forgetting", "die_when_filled"):
            assert history.start(*words, patches=kill).wait(600).code == KILLED
        history.sandbox.network.sleep(10)  # the new copy replicates back 5 s after a change
        history.clients.purge_newer_revisions()
        history.disturb()
        for kill in ("die_before_the_edit", "die_after_the_edit"):
            assert history.start(*words, patches=kill).wait(600).code == KILLED
        history.clients.purge(5)
        history.start(*words).wait(900).expect(0)
    assert_sound(history)


def test_the_copy_that_remembers_the_most_purges_loses_its_volume(make_nodes):
    """The other copies have forgotten these purges, so they would have applied them again."""
    history = History(make_nodes(4), q=1, purges=True)
    sandbox, (keeper, source, _) = history.sandbox, sorted(history.owners())
    history.clients.pods, words = [source], ("drain", f"--pod={source}")
    with history.busy():
        assert history.start(*words, patches="die_when_filled").wait(600).code == KILLED
        history.sandbox.network.sleep(10)  # the new copy replicates back 5 s after a change
        sandbox.starts_closed = True  # or the empty copy would answer the clients until `run`
        sandbox.stop(keeper)
        sandbox.lose_volume(keeper)
        sandbox.initialize(keeper)
        sandbox.start(keeper)
        run(sandbox, pod=keeper).expect(0)
        sandbox.end_initialization(keeper)
        history.start(*words).wait(900).expect(0)
    history.clients.pods = [keeper]
    assert_sound(history)


@pytest.mark.parametrize(
    ("kill", "copies_files_again"),
    [
        ("die_after_rename", True),
        ("die_after_rename", False),
        ("die_after_checkpoints", False),
    ],
)
def test_a_run_is_killed_during_a_seed_and_after_it(make_nodes, kill, copies_files_again):
    history = History(make_nodes(2), q=1, purges=False, patches=AUDIT)
    history.add_old_documents()
    words = "scale", "--replicas=3"
    with history.busy():
        process = history.start(*words, "--copy-files")
        history.sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, lambda _: process.kill())
        assert process.wait().code == KILLED
        assert history.leftovers()
        assert history.start(*words, "--copy-files", patches=kill).wait().code == KILLED
        files = history.uuids_on("couchdb-2")
        history.disturb()  # the file now has revisions that its source has forgotten
        history.start(*words, *["--copy-files"] * copies_files_again).wait(900).expect(0)
        assert files
        assert not files & history.uuids_on("couchdb-2"), "a killed seed starts over"
        history.take_each_node_down()
    assert_sound(history)


# --- planted faults ---


def test_a_kept_uuid_is_found(make_nodes):
    """With busy clients, the move itself would not end, and so show nothing."""
    history = History(make_nodes(1), q=1, patches="keep_uuid", purges=False)
    history.start("scale", "--replicas=3", "--copy-files").wait()  # its last check can fail, too
    history.take_each_node_down()
    assert "wrong revisions of new-" in str(history.find_faults(seconds=30))


def test_a_checkpoint_that_is_too_high_is_found(make_nodes):
    history = History(make_nodes(1), q=1, patches="claim_present_seq", purges=False)
    history.move("scale", "--replicas=2", "--copy-files")
    assert "wrong revisions of new-" in str(history.find_faults(seconds=15))


def test_a_peers_checkpoint_that_is_too_high_is_found(make_nodes):
    history = History(make_nodes(2), q=1, patches=AUDIT, purges=False)

    def seed(patches):
        """Before the seed ends, the peer has sent the source more than the copy contains."""
        process = history.start("scale", "--replicas=3", "--copy-files", patches=patches)
        history.sandbox.api.exec.at(
            BEFORE_SHARD_FILE, STDIN, lambda _: history.wait_for_checkpoints()
        )
        assert process.wait().code == KILLED

    seed("die_after_checkpoints")
    history.delete_old_files()
    with pytest.raises(AssertionError, match="untrue checkpoint"):
        seed("die_after_checkpoints claim_present_peers")


def test_an_index_that_is_newer_than_its_file_is_found(make_nodes):
    history = History(make_nodes(1), q=1, patches="copy_indexes_last", purges=False)
    history.move("scale", "--replicas=2", "--copy-files")
    history.clients.burst()  # the index skips these changes, because it is beyond their sequences
    assert "wrong view" in str(history.find_faults())
