"""Which phase a move has reached, what it does next, and how a shard map stores it.

These tests guard against removing the old copy too early: while requests with the old shard map
could still be running, before a drained source has restarted, or when the new copy is lost.
"""

import pytest
from msgspec.structs import replace

from couchdiscover.commands.move.phases import continue_moves, without_old_copies
from couchdiscover.couch.map_documents import edited_map_document, shard_map_of
from couchdiscover.couch.shards import PLACEHOLDER_SUFFIX, NewCopy, ShardMap
from tests.support.stubs.observations import RANGE, cluster, database, name, names, observation

PURGE_LIMIT = 1000
MOVING = NewCopy(name(0), name(1), removes_source=True, purge_limit=PURGE_LIMIT)

# Seconds since the shard map last changed. The source's restart is due at ``RESTART_SECONDS``, and
# the wait for requests that use the old shard map ends at ``REQUEST_SECONDS``.
JUST_CHANGED = 0
JUST_BEFORE_RESTART = 39.9
RESTART_DUE = 40
JUST_BEFORE_WAIT_ENDS = 59.9
WAIT_ENDS = 60
AFTER_WAIT = 70

# The nodes' uptime in seconds. A node is treated as restarted only if it started more than 30 s
# after the shard map changed.
LONG_RUNNING = 999
JUST_STARTED = 5
STARTED_TOO_EARLY = AFTER_WAIT - 1

FORMAT_VERSION = 1
UNKNOWN_FORMAT_VERSION = 2


FILLING = replace(MOVING, target=f"fill1{PLACEHOLDER_SUFFIX}")
ADDING = replace(MOVING, removes_source=False)

# The new copy, the seconds, the uptime, and the stages before the move is finished.
WITH_A_RESTART = {
    "just before the restart": (MOVING, JUST_BEFORE_RESTART, LONG_RUNNING, "wait restart_node"),
    "time for the restart": (MOVING, RESTART_DUE, LONG_RUNNING, "restart_node"),
    "young nodes": (MOVING, JUST_BEFORE_WAIT_ENDS, JUST_STARTED, "wait"),
    "the restart is overdue": (MOVING, WAIT_ENDS, LONG_RUNNING, "restart_node"),
    "restarted too early": (MOVING, AFTER_WAIT, STARTED_TOO_EARLY, "restart_node"),
    "restarted": (MOVING, AFTER_WAIT, JUST_STARTED, ""),
}
WITHOUT_A_RESTART = {
    "a placeholder": (FILLING, JUST_CHANGED, LONG_RUNNING, ""),
    "just mapped": (MOVING, JUST_CHANGED, LONG_RUNNING, "wait"),
    "young nodes that need no restart": (MOVING, JUST_BEFORE_WAIT_ENDS, JUST_STARTED, "wait"),
    "waited long enough": (MOVING, WAIT_ENDS, LONG_RUNNING, ""),
    "the source keeps its copy": (ADDING, JUST_CHANGED, LONG_RUNNING, ""),
}
CASES = WITH_A_RESTART | WITHOUT_A_RESTART


@pytest.mark.parametrize("case", CASES)
def test_the_remaining_stages_follow_from_time_and_uptime(case):
    new_copy, seconds, uptime, stages = CASES[case]
    shard_map = replace(database("orders", 0, 1), moving={RANGE: new_copy})
    seen = observation(*cluster(0, 1, 2, maps=[shard_map], uptime=uptime))
    left = continue_moves(seen, names(0) if case in WITH_A_RESTART else names(), seconds)
    found = ["wait" if stage.wait else stage.steps[0].key for stage in left if stage]
    assert found == [*stages.split(), "finish_move"]


def test_a_shard_map_stores_a_move_with_names_and_a_version():
    document = edited_map_document({"_id": "orders"}, {RANGE: [name(0), name(1)]}, {RANGE: MOVING})
    assert document is not None
    fields = {
        "source": name(0),
        "target": name(1),
        "removes_source": True,
        "purge_limit": PURGE_LIMIT,
        "drops": False,
        "purge_seq": 0,
    }
    assert document["couchdiscover"] == {"version": FORMAT_VERSION, "moves": {RANGE: fields}}
    assert shard_map_of(document).moving == {RANGE: MOVING}


def test_a_move_in_an_unknown_format_removes_no_copy():
    owners = {RANGE: (name(0), name(1))}
    document = edited_map_document({"_id": "orders"}, owners, {RANGE: MOVING})
    assert document is not None
    document["couchdiscover"]["version"] = UNKNOWN_FORMAT_VERSION
    assert without_old_copies(shard_map_of(document)).by_range == owners


def test_a_copy_stays_if_the_new_one_is_on_a_lost_node():
    """The other range has no running copy, so the lost node's name stays in the shard map."""
    low, high = "00000000-7fffffff", "80000000-ffffffff"
    by_range = {low: ("a@now", "lost"), high: ("lost",)}
    shard_map = ShardMap(
        "db", by_range, moving={low: NewCopy("a@now", "lost", removes_source=True)}
    )
    assert "a@now" in without_old_copies(shard_map, {"lost"}).by_range[low]
