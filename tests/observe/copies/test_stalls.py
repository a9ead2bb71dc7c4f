"""Guards against waiting for a refill of a shard copy that will never finish.

The tests show how we decide whether CouchDB has begun the refill, whether it has stalled, and
whether any copy is left to refill from.
"""

import pytest

from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy, Trace
from couchdiscover.observe.copies.comparison import Comparison
from couchdiscover.observe.copies.evidence import Evidence
from couchdiscover.observe.copies.outages import Outages
from couchdiscover.observe.copies.stalls import STALL_SECONDS, Stalls, find_untouched
from couchdiscover.observe.copies.unreadable_files import UnreadableFiles
from tests.support.cases import cases
from tests.support.stubs.fake_nodes import FakeFile, with_files
from tests.support.stubs.observations import RANGE, database, name, node, observation
from tests.support.stubs.three_nodes import FIRST, ORDERS, SECOND, THIRD, three_nodes

MAPS = [database("first", 0, 1), database("last", 0, 1)]
SOURCES = [Copy(name(0), shard_map.file(RANGE)) for shard_map in MAPS]
TARGETS = [Copy(name(1), shard_map.file(RANGE)) for shard_map in MAPS]
FULL, EMPTY = FakeFile(["a"]), FakeFile()


@cases(
    ("the refill has not begun", [FULL, FULL], [EMPTY, EMPTY], {"first", "last"}),
    ("the refill has reached the first copy", [FULL, FULL], [FULL, EMPTY], {"last"}),
    ("the refill has reached the last copy", [FULL, FULL], [EMPTY, FULL], set()),
    ("the first source is empty, too", [EMPTY, FULL], [EMPTY, EMPTY], {"last"}),
)
def test_source_and_target_files_decide_which_copies_are_untouched(sources, targets, expected):
    files = dict(zip([*SOURCES, *TARGETS], [*sources, *targets], strict=True))
    untouched = find_untouched(with_files(three_nodes(*MAPS), files).readers, TARGETS)
    assert {copy.file.database for copy in untouched} == expected


@cases(
    ("nothing has changed for long", 5, 2, STALL_SECONDS, True),
    ("nothing has changed for a moment", 5, 2, 1.0, False),
    ("changes have arrived", 6, 2, STALL_SECONDS, False),
    ("a copy is complete", 5, 1, STALL_SECONDS, False),
)
def test_a_refill_is_stalled_after_a_while_without_progress(received, left, now, expected):
    stalls = Stalls()
    stalls.note(mark=5, incomplete=2, now=0.0)
    stalls.note(received, left, now)
    assert stalls.is_stalled == expected


BEFORE_CREATION, AFTER_CREATION = "2020-01-01T00:00:00Z", "2025-01-01T00:00:00Z"


@cases(
    ("the only copy was on the lost volume", [1], AFTER_CREATION, True),
    ("the database is younger than the loss", [1], BEFORE_CREATION, False),
    ("another node has a copy", [1, 0], AFTER_CREATION, False),
    ("the only copy is on a kept volume", [0], AFTER_CREATION, False),
)
def test_holders_and_the_age_of_a_replaced_volume_decide_if_a_copy_is_lost(
    holders, last_seen, is_lost
):
    """The node of couchdb-0 remembers another volume of couchdb-1."""
    orders, traces = database("orders", *holders), (Trace(name(1), "old", last_seen),)
    seen = observation(node(0, 1, maps=[orders], traces=traces), node(1, 0, maps=[orders]), size=2)
    evidence = Evidence(
        with_files(seen, {}).readers, Comparison(), Outages(), UnreadableFiles(), CopySet()
    )
    assert evidence.facts_of(Copy(name(holders[0]), orders.file(RANGE))).is_lost == is_lost


@pytest.mark.parametrize(
    ("down", "sources"), [([], [FIRST, SECOND]), ([1], [FIRST])], ids=["all run", "one is down"]
)
def test_a_copy_waits_for_the_other_running_nodes(down, sources):
    readers = with_files(three_nodes(ORDERS, down=down), {}).readers
    evidence = Evidence(readers, Comparison(), Outages(), UnreadableFiles(), CopySet())
    assert [transfer.source for transfer in evidence.awaited_transfers(THIRD)] == sources
