"""The rule that tells refills and moves when new copies are indexed."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from couchdiscover.couch.answers import ActiveTask
from couchdiscover.couch.shards import Copy, ShardFile
from couchdiscover.observe.copies.index_wait import BIG_CHANNELS, IndexWait

NODE = "couchdb@node"
VIEW, MANGO = "_design/view", "_design/mango"
COPY = Copy(NODE, ShardFile.of("shards/00000000-00000001/orders.1"))
"""A range that stores no design document."""

Builds = Callable[[int], list[ActiveTask]]
"""Returns what CouchDB lists at a second. The copy is complete at second 0."""


def build(first, last, design=VIEW, *, total=5000, done=1, copy=COPY):
    """A build that is listed from second ``first`` to ``last``, and then has this share done."""

    def listed(at):
        changes = int(total * done * (at - first + 1) / (last - first + 1))
        process = f"{design} {first} {copy}"
        counts = {"changes_done": changes, "total_changes": total, "updated_on": at - first}
        task = ActiveTask("indexer", NODE, process, copy.file.path, design, **counts)
        return [task] if first <= at <= last else []

    return listed


def other(number):
    return Copy(NODE, ShardFile.of(f"shards/00000000-00000001/other{number}.1"))


MANY = [f"_design/{number}" for number in range(BIG_CHANNELS + 1)]


class Case(NamedTuple):
    builds: list[Builds]
    end: int
    """The second at which the copy is built, or stuck."""
    views: list[str] | None = [VIEW, MANGO]  # noqa: RUF012
    is_stuck: bool = False
    more_copies: int = 0
    seen_pass: int | None = None


CASES = {
    "no build is seen": Case([], 65),
    "a new build tells about the other index": Case([build(50, 58)], 59),
    "the other index gets time to be listed": Case([build(50, 50), build(52, 70, MANGO)], 71),
    "both builds were seen": Case([build(50, 50), build(50, 50, MANGO)], 51),
    "a new build outlasts the countdown": Case([build(60, 200)], 201),
    "a slow build of few changes": Case([build(5, 100, total=90)], 101),
    "an old build postpones the next": Case([build(0, 20)], 86),
    "a new build follows an old one": Case([build(0, 20), build(60, 70)], 71),
    "an old build can have kept its index out of the pass": Case(
        [build(0, 20), build(10, 12, MANGO)], 86
    ),
    "an old build that ends at the pass": Case([build(0, 9), build(10, 12, MANGO)], 75),
    "later writes cause small builds": Case([build(at, at, total=1) for at in range(1, 300)], 3),
    "later writes cause big builds": Case([build(at, at + 7) for at in range(1, 300, 8)], 9),
    "a failed build is retried": Case([build(10, 12, total=90_000, done=0.01), build(18, 30)], 31),
    "a failed build is not seen again": Case([build(10, 12, total=90_000, done=0.01)], 78),
    "a build keeps failing": Case(
        [build(at, at + 2, total=90_000, done=0.01) for at in range(1, 300, 8)], 20, is_stuck=True
    ),
    "a build hangs": Case([build(10, 300, done=0)], 75, is_stuck=True),
    "unknown indexes, such as for search": Case([build(50, 58)], 123, views=None),
    "too many indexes for the channels": Case([build(50, 58, MANY[0])], 195, views=MANY),
    "too many indexes need two passes and a spare one": Case([], 195, views=MANY),
    "an old build postpones all passes": Case([build(0, 20, MANY[0])], 216, views=MANY),
    "too many indexes, but all were seen": Case(
        [build(50, 58, name) for name in MANY], 59, views=MANY
    ),
    "a big build takes a scarce channel": Case([build(155, 163, MANY[0])], 228, views=MANY),
    "small builds find a channel": Case([build(155, 155, MANY[0], total=9)], 195, views=MANY),
    "many copies could still be in the queue": Case(
        [build(64, 64, total=9, copy=other(0))], 94, views=None, more_copies=299
    ),
    "other new copies take some channels": Case([build(0, 99, copy=other(0))], 65),
    "other new copies take all channels": Case(
        [build(0, 99, copy=other(number)) for number in range(BIG_CHANNELS)], 164
    ),
    "a pass over a file with one write": Case([], 5, seen_pass=3),
    "its build is waited for": Case([build(4, 9, total=9)], 10, seen_pass=3),
    "too many small indexes for the channels": Case([], 65, more_copies=40, seen_pass=3),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_when_a_copy_is_indexed(case):
    copies = [COPY, *map(other, range(case.more_copies))]
    views = None if case.views is None else {copy.file.database: case.views for copy in copies}
    wait = IndexWait(copies, views, {})
    wait.start_countdown(0)
    for second in range(300):
        wait.note_builds([task for listed in case.builds for task in listed(second)], second)
        if second == case.seen_pass:
            wait.note_pass(COPY, second)
        if COPY not in wait.unbuilt - wait.stuck:
            break
    assert (second, COPY in wait.stuck) == (case.end, case.is_stuck)


def test_a_build_that_our_query_can_have_started_is_no_sign_of_a_pass():
    whole = Copy(NODE, ShardFile.of("shards/00000000-ffffffff/orders.1"))
    wait = IndexWait([whole], {"orders": [VIEW, MANGO]}, {})
    wait.start_countdown(0)
    for second in range(30):
        wait.note_builds(build(5, 9, copy=whole)(second), second)
    assert whole in wait.unbuilt & wait.queryable


def test_a_copy_can_be_indexed_while_the_others_are_still_being_filled():
    wait = IndexWait([COPY, other(0)], {"orders": [VIEW], "other0": [VIEW]}, {COPY: 0})
    for second in range(100):
        wait.note_builds(build(5, 9)(second) + build(5, 9, copy=other(0))(second), second)
    assert [*wait.unbuilt] == [other(0)]
