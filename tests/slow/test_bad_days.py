"""Restarts, kills, frozen nodes, lost volumes and scale-ups on real nodes, while clients write.

The simulator shows only the faults that it models, so these histories run on real nodes:

* Each command must exit with 0. One that times out may be repeated twice.
* No listing or view through a Ready pod may lack a write that was acknowledged over 10 s earlier.
* A pod that becomes Ready must have each write that was acknowledged before its ``run`` began.
* After each day, all copies must get all acknowledged writes. At the end, they must be identical,
  ``check`` must report no problem, and sessions must work on all nodes.

Slowed replication keeps a pod that became Ready too early from catching up before it is checked.
"""

import pytest

from tests.support.bad_days.history import History, generate
from tests.support.bad_days.player import play
from tests.support.checks.guard import random_for

pytestmark = pytest.mark.moves


def play_without_faults(history, home, folder):
    outcome = play(history, home, folder)
    # The folder with the logs does not outlast a nightly run, so the message includes the journal.
    assert not outcome.journal.faults, f"{outcome.report}\n\n{outcome.journal.file.read_text()}"
    assert outcome.journal.counts["counts"]


@pytest.mark.random
def test_a_random_history_loses_no_write_and_keeps_no_pod_down(real_home, tmp_path):
    play_without_faults(generate(random_for("bad days").randrange(1_000_000)), real_home, tmp_path)


def test_no_count_is_too_low_after_any_kind_of_restart(real_home, tmp_path):
    """On the last day, the pod that has missed writes starts beside peers that are closed too."""
    days = "crash 1 seconds=20; kill 2 seconds=25 + kill 0 at=22 + crash 1 at=22"
    play_without_faults(History.parse(f"slow=1: {days}"), real_home, tmp_path)


def test_the_referee_notices_a_pod_that_starts_open_and_does_not_wait(real_home, tmp_path):
    """The refill needs about 2,500 small batches, far more than fit into one ``run``. The freeze
    only lets the counts go on for a while."""
    text = "slow=1 documents=5000 wait=0: lose 1 + freeze 2 at=30"
    report = play(History.parse(text), real_home, tmp_path).report
    assert "couchdb-1 is Ready with wrong values" in report
    assert "counts lack older writes" in report
    assert f"bad_days '{text}'" in report
