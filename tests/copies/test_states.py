"""Why a copy keeps a pod out: one table for each question of ``copies/states.py``."""

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.copy_states import CopyState
from couchdiscover.copies.states import Event, Facts, Source, Watch, judge, next_watch
from couchdiscover.copies.watch_list import WatchList
from couchdiscover.couch.file_sets import CopySet
from couchdiscover.couch.shards import Copy, ShardFile

NOTHING, DOCUMENTS, BOTH, REFILLED, POSTPONED, ADOPTED = Watch

TRANSITIONS = {
    # before:               NOTHING, DOCUMENTS, BOTH, REFILLED, POSTPONED, ADOPTED
    Event.COULD_BE_BEHIND: (DOCUMENTS, DOCUMENTS, BOTH, REFILLED, DOCUMENTS, DOCUMENTS),
    Event.IS_NEW: (BOTH, BOTH, BOTH, REFILLED, BOTH, BOTH),
    Event.HAS_SETTINGS: (NOTHING, DOCUMENTS, REFILLED, REFILLED, POSTPONED, ADOPTED),
    Event.MISSED_WRITES: (NOTHING, DOCUMENTS, BOTH, BOTH, POSTPONED, POSTPONED),
    Event.IS_IN_USE: (NOTHING, DOCUMENTS, DOCUMENTS, DOCUMENTS, POSTPONED, ADOPTED),
    Event.MUST_WAIT: (POSTPONED, DOCUMENTS, BOTH, REFILLED, POSTPONED, POSTPONED),
    Event.IS_EQUAL: (ADOPTED, ADOPTED, BOTH, REFILLED, ADOPTED, ADOPTED),
}

WHOLE, HALF = "00000000-ffffffff", "00000000-7fffffff"


@pytest.mark.parametrize("event", Event)
def test_transitions(event: Event) -> None:
    assert tuple(next_watch(watch, event) for watch in Watch) == TRANSITIONS[event]


@pytest.mark.parametrize("event", Event)
def test_sets_of_copies_follow_the_same_transitions(event: Event) -> None:
    copies = [Copy("node", ShardFile(f"db{number}", WHOLE, ".1")) for number in range(len(Watch))]
    watched = WatchList()
    watched.note(Event.COULD_BE_BEHIND, copies[1:2])
    watched.note(Event.IS_NEW, copies[2:4])
    watched.note(Event.HAS_SETTINGS, copies[3:4])
    watched.note(Event.MUST_WAIT, copies[4:5])
    watched.note(Event.IS_EQUAL, copies[5:])
    assert [*map(watched.watch_of, copies)] == [*Watch]
    watched.note_many(event, CopySet(copies))
    assert tuple(map(watched.watch_of, copies)) == TRANSITIONS[event]
    assert sum(len(watched[watch]) for watch in Watch if watch is not NOTHING) == sum(
        watch is not NOTHING for watch in TRANSITIONS[event]
    )


EQUAL = Source(
    node="peer",
    range=WHOLE,
    is_reachable=True,
    has_just_answered=True,
    has_lost_volume=False,
    has_file=True,
    is_unreadable=False,
    is_verified=True,
    was_ahead=False,
)
AHEAD = replace(EQUAL, is_verified=False, was_ahead=True)
DOWN = replace(AHEAD, is_reachable=False, has_just_answered=False)
EMPTY = replace(AHEAD, has_lost_volume=True, has_file=False)


def facts(*sources: Source, **changes: bool) -> Facts:
    usual = {"is_failing": False, "is_unreadable": False, "lacks_settings": False, "is_lost": False}
    return Facts(range=WHOLE, sources=sources, **usual | changes)


@pytest.mark.parametrize(
    ("known", "state"),
    [
        (facts(EQUAL, EQUAL), CopyState.COMPLETE),
        (facts(EQUAL, AHEAD), CopyState.INCOMPLETE),
        (facts(replace(EQUAL, is_verified=False)), CopyState.INCOMPLETE),
        (facts(EQUAL, lacks_settings=True), CopyState.INCOMPLETE),
        (facts(EQUAL, is_failing=True), CopyState.INCOMPLETE),
        (facts(EQUAL, is_failing=True, is_unreadable=True), CopyState.UNREADABLE),
        (facts(EQUAL, replace(DOWN, has_just_answered=True)), CopyState.INCOMPLETE),
        (facts(EQUAL, DOWN), CopyState.COMPLETE),
        (facts(DOWN), CopyState.NOT_CHECKED),
        (facts(replace(AHEAD, is_unreadable=True)), CopyState.NOT_CHECKED),
        (facts(replace(EQUAL, range=HALF), DOWN), CopyState.NOT_CHECKED),
        (facts(EQUAL, EMPTY), CopyState.COMPLETE),
        (facts(EQUAL, replace(EMPTY, has_file=True)), CopyState.INCOMPLETE),
        (facts(EMPTY, is_lost=True), CopyState.LOST),
        (facts(), CopyState.COMPLETE),
    ],
)
def test_verdicts(known: Facts, state: CopyState) -> None:
    assert judge(known) is state
