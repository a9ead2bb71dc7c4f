"""Guards against mistakes in the bad-days test itself, which could hide a loss of data.

That test (``slow/test_bad_days.py``) disturbs real nodes at random. Its ledger of writes and the
conditions of its excuses need no nodes, and are tested here.
"""

import math
from dataclasses import replace

from tests.support.bad_days.history import History, Kind, generate
from tests.support.bad_days.limits import (
    Absence,
    WrongCount,
    excuse_at_start,
    excuse_of_count,
    excuse_of_warning,
    lasting_excuse,
)
from tests.support.data.check import Finding
from tests.support.data.excuses import Limit
from tests.support.data.ledger import SECURITY, Register, Write

YESTERDAY, SETTLED, TODAY, RUN_BEGAN, LATER = 10, 20, 30, 40, 50
"""Moments, in their order. At ``SETTLED``, all copies had the writes of ``YESTERDAY``."""

OWN, PEER, OTHER_PEER, WITHOUT_COPY = "couchdb-0", "couchdb-1", "couchdb-2", "couchdb-3"


def written(value, moment, *, is_purge=False):
    return Write(value, moment, acknowledged=moment + 1, is_purge=is_purge)


def missed(*writes, name="ann1"):
    """Returns the finding that the pod ``OWN`` has a wrong value after these writes."""
    return Finding(OWN, "orders", name, 0, Register([*writes]), RUN_BEGAN, (OWN, PEER, OTHER_PEER))


def away_today(pod, *, has_lost_volume=False, since=TODAY + 2):
    return Absence(pod, has_lost_volume, SETTLED, since, ended=RUN_BEGAN)


def test_the_printed_text_repeats_a_history_and_every_kind_of_event_is_drawn():
    histories = [*map(generate, range(200))]
    assert [History.parse(str(history)) for history in histories] == histories
    assert {event.kind for history in histories for day in history.days for event in day} == {*Kind}


# --- the ledger ---


def test_a_reader_may_see_the_last_acknowledged_write_or_a_later_one():
    register = Register([written(1, YESTERDAY), written(2, TODAY), written(3, LATER)])
    assert register.allowed(YESTERDAY) == {None, 1, 2, 3}
    assert register.allowed(RUN_BEGAN) == {2, 3}
    assert register.allowed(math.inf) == {3}


def test_a_write_without_an_acknowledgement_may_or_may_not_take_effect():
    register = Register([written(1, YESTERDAY), Write(None, TODAY)])
    assert register.allowed(LATER) == {1, None}
    assert not register.exists
    assert not register.is_deleted


def test_an_acknowledged_deletion_must_not_be_undone():
    register = Register([written(1, YESTERDAY), written(None, TODAY)])
    assert register.allowed(LATER) == {None}
    assert register.is_deleted


# --- the excuses ---


def test_a_missing_write_is_excused_only_if_all_of_its_copies_can_be_out_of_reach():
    recent, old = missed(written(1, TODAY)), missed(written(1, YESTERDAY))
    assert excuse_at_start(recent, {PEER, OTHER_PEER}, SETTLED) is Limit.PEERS_DOWN
    assert excuse_at_start(recent, {OWN, PEER}, SETTLED) is Limit.PEERS_DOWN
    assert excuse_at_start(recent, {OWN}, SETTLED) is None
    assert excuse_at_start(recent, {PEER, WITHOUT_COPY}, SETTLED) is None
    assert excuse_at_start(old, {OWN, PEER}, SETTLED) is None
    assert excuse_at_start(old, {OWN, PEER, OTHER_PEER}, SETTLED) is Limit.PEERS_DOWN


def test_one_unavailable_peer_excuses_a_recent_security_but_not_in_a_refill():
    recent, old = (missed(written(1, moment), name=SECURITY) for moment in (TODAY, YESTERDAY))
    assert excuse_at_start(recent, {PEER}, SETTLED) is Limit.PEERS_DOWN
    assert excuse_at_start(recent, (), SETTLED) is None
    assert excuse_at_start(recent, {OWN}, SETTLED) is None
    assert excuse_at_start(old, {PEER}, SETTLED) is None


def count_excuse(*absences, moment=TODAY, received=LATER):
    finding = missed(written(1, moment))
    return excuse_of_count(WrongCount("_all_docs", SETTLED, received, [finding]), finding, absences)


def back_at(moment, pod):
    return replace(away_today(pod), responds_since=moment)


def test_a_restart_excuses_a_count_only_if_both_peers_were_unavailable():
    own = back_at(TODAY + 5, OWN)
    down, also_down = (back_at(TODAY + 6, pod) for pod in (PEER, OTHER_PEER))
    assert count_excuse(own) is None
    assert count_excuse(own, down) is None
    assert count_excuse(own, down, also_down) is Limit.PEERS_DOWN
    assert count_excuse(own, down, also_down, moment=YESTERDAY) is None
    assert count_excuse(replace(own, unavailable={PEER, OTHER_PEER})) is Limit.PEERS_DOWN
    assert count_excuse(replace(own, has_lost_volume=True)) is None


def test_a_frozen_node_excuses_a_count_only_from_its_thaw_until_the_end_of_the_day():
    frozen = replace(back_at(RUN_BEGAN, PEER), is_frozen=True)
    assert count_excuse(frozen) is Limit.FROZEN
    assert count_excuse(frozen, received=RUN_BEGAN - 1) is None
    assert count_excuse(replace(frozen, settled=YESTERDAY)) is None
    assert count_excuse(frozen, moment=YESTERDAY) is None


def test_only_a_document_that_was_written_again_during_the_run_counts_as_busy():
    before, during = (written(1, YESTERDAY), written(2, TODAY)), written(3, LATER)
    assert excuse_at_start(missed(*before, during), (), SETTLED) is Limit.BUSY_DOCUMENT
    assert excuse_at_start(missed(*before), (), SETTLED) is None
    assert excuse_at_start(missed(*before, during, name="_local/ann1"), (), SETTLED) is None


def test_nothing_excuses_a_document_that_stays_lost_or_returns_after_its_deletion():
    absences = [away_today(OWN, has_lost_volume=True), away_today(PEER), away_today(OTHER_PEER)]
    assert lasting_excuse(missed(written(1, TODAY)), absences) is None
    assert lasting_excuse(missed(written(None, TODAY)), absences) is None


def test_a_local_document_may_return_only_if_a_pod_could_miss_its_deletion():
    def excuse(write):
        return lasting_excuse(missed(write, name="_local/ann1"), [away_today(PEER)])

    assert excuse(written(None, TODAY)) is Limit.LOCAL_DOCUMENT_RETURNS
    assert excuse(written(None, YESTERDAY)) is None
    assert excuse(written(1, TODAY)) is None


def test_a_reset_of_security_needs_a_lost_volume_and_another_absent_pod():
    finding, lost = missed(written(1, TODAY), name=SECURITY), away_today(OWN, has_lost_volume=True)
    assert lasting_excuse(finding, [lost, away_today(PEER)]) is Limit.SECURITY_RESET
    refilling = away_today(OWN, has_lost_volume=True, since=SETTLED)
    assert lasting_excuse(finding, [refilling, away_today(PEER)]) is None
    assert lasting_excuse(finding, [lost]) is None
    assert lasting_excuse(finding, [away_today(OWN), away_today(PEER)]) is None


def test_a_starting_pod_may_lack_a_recent_purge_but_not_a_deletion():
    recent, old = (missed(written(None, moment, is_purge=True)) for moment in (TODAY, YESTERDAY))
    assert excuse_at_start(recent, (), SETTLED) is Limit.PURGE_IS_LATE
    assert excuse_at_start(old, (), SETTLED) is None
    assert excuse_at_start(missed(written(None, TODAY)), (), SETTLED) is None


def test_a_purge_may_be_undone_only_beside_a_refill():
    finding = missed(written(None, TODAY, is_purge=True))
    assert lasting_excuse(finding, [away_today(PEER, has_lost_volume=True)]) is Limit.PURGE_UNDONE
    assert lasting_excuse(finding, [away_today(PEER)]) is None


def test_only_an_added_pod_may_be_without_data_in_the_end():
    warning = "Nodes have no data: {}. Run `couchdiscover rebalance`."
    assert excuse_of_warning(warning.format(WITHOUT_COPY), [WITHOUT_COPY])
    assert not excuse_of_warning(warning.format(PEER), [WITHOUT_COPY])


def test_files_may_stay_behind_only_on_a_pod_that_could_miss_their_deletion():
    warning = f"Files that no shard map names could…: ann1 (shards/0-f/ann1.17 on {PEER}). Before…"
    assert excuse_of_warning(warning, [], {("ann1", PEER)}) is Limit.FILES_STAY
    assert not excuse_of_warning(warning, [], {("ann1", OWN), ("ann2", PEER)})
