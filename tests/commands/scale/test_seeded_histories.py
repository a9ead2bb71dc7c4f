"""Histories on real nodes with ``--copy-files``, and faults that they must reveal."""

import signal

import pytest

from tests.support.histories.seeding import BEFORE_SHARD_FILE, History
from tests.support.running.runs import run
from tests.support.setups.nodes import Make
from tests.support.setups.pod_exec import STDIN

pytestmark = [pytest.mark.slow, pytest.mark.moves]

AUDIT = "audit_checkpoints"


def assert_sound(history: History) -> None:
    assert history.find_faults() == []
    assert history.leftovers() == []
    run(history.sandbox, "check", "--all-copies", "--wait").expect(0)


def one_to_three(make: Make, patches: str) -> History:
    history = History(make(1), q=1, patches=patches)
    with history.clients.working():
        history.move("scale", "--replicas=3")
        history.take_each_node_down()
    return history


def move_only_copy_twice(make: Make, patches: str) -> History:
    """No other copy can make up for a write that a seed has skipped."""
    history = History(make(4), q=1, n=1, patches=patches)
    with history.clients.working():
        for _ in range(2):
            (owner,) = history.owners()
            history.move("drain", f"--pod={owner}")
            run(history.sandbox, "drain", "--cancel").expect(0)
            history.delete_old_files()
    return history


def test_one_node_becomes_three(real_sandbox: Make) -> None:
    assert_sound(one_to_three(real_sandbox, AUDIT))


def test_three_nodes_become_four_and_three_again(real_sandbox: Make) -> None:
    history = History(real_sandbox(3), q=2, patches=AUDIT)
    with history.clients.working():
        ended = history.move("scale", "--replicas=4")
        assert "to build indexes" not in ended.err
        history.take_each_node_down()
        history.delete_old_files()
        history.move("scale", "--replicas=3")
        history.take_each_node_down()
    assert_sound(history)


def test_an_only_copy_moves_twice(real_sandbox: Make) -> None:
    assert_sound(move_only_copy_twice(real_sandbox, AUDIT))


@pytest.mark.parametrize(
    ("kill", "copies_files_again"),
    [
        ("die_after_rename", True),
        ("die_after_rename", False),
        ("die_after_checkpoints", False),
    ],
)
def test_a_run_is_killed_during_a_seed_and_after_it(
    real_sandbox: Make, kill: str, copies_files_again: bool
) -> None:
    history = History(real_sandbox(3), q=2, patches=AUDIT)
    words = "scale", "--replicas=4"
    with history.clients.working():
        process = history.start(*words, "--copy-files")
        history.sandbox.api.exec.at(BEFORE_SHARD_FILE, STDIN, lambda _: process.kill())
        assert process.wait().code == -signal.SIGKILL
        assert history.leftovers()
        assert history.start(*words, "--copy-files", patches=kill).wait().code == -signal.SIGKILL
        files = history.uuids_on("couchdb-3")
        history.disturb()  # the file now has revisions that its source has purged or forgotten
        history.start(*words, *["--copy-files"] * copies_files_again).wait(900).expect(0)
        assert files
        assert files <= history.uuids_on("couchdb-3", only_mapped=True)
        history.take_each_node_down()
    assert_sound(history)


# --- planted faults ---


def test_a_kept_uuid_is_found(real_sandbox: Make) -> None:
    faults = one_to_three(real_sandbox, "keep_uuid").find_faults()
    assert "wrong revisions" in str(faults)


def test_a_checkpoint_that_is_too_high_is_found(real_sandbox: Make) -> None:
    faults = one_to_three(real_sandbox, "claim_present_seq").find_faults()
    assert "wrong revisions" in str(faults)


def test_a_peers_checkpoint_that_is_too_high_is_found(real_sandbox: Make) -> None:
    history = History(real_sandbox(3), q=2, patches=f"{AUDIT} claim_present_peers")
    with pytest.raises(AssertionError, match="untrue checkpoint"):
        history.move("scale", "--replicas=4")


def test_an_index_that_is_newer_than_its_file_is_found(real_sandbox: Make) -> None:
    faults = one_to_three(real_sandbox, "copy_indexes_last").find_faults()
    assert "wrong view" in str(faults)
