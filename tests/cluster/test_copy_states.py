"""Guards against wrong conclusions from the checkpoints of CouchDB's internal replication.

The checkpoints show how far one shard copy has been replicated to another, and whether a copy is
older than its peer remembers. Misreading them could make an incomplete copy look complete.
"""

from msgspec.structs import replace

from couchdiscover.cluster.copy_states import (
    Reading,
    checkpoint_name,
    knows_later_state,
    pushed_seq,
    replicated_seq,
    seems_to_lack_purges,
)
from couchdiscover.couch.shards import Checkpoint, FileInfo
from tests.support.cases import cases

SOURCE = FileInfo("a" * 32, documents=5, deleted=0, update_seq=9, purge_seq=1)
TARGET = FileInfo("b" * 32, documents=5, deleted=0, update_seq=9, purge_seq=1)
PUSHED = {checkpoint_name(SOURCE, TARGET): Checkpoint(7, reached=9)}
MISSING = Reading()


def test_a_missing_file_is_blank():
    assert MISSING.is_blank
    assert not Reading(SOURCE).is_blank


@cases(
    ("both know the push", Reading(SOURCE, PUSHED), Reading(TARGET, PUSHED), 7),
    ("the source is missing", MISSING, Reading(TARGET, PUSHED), 0),
    ("the target is missing", Reading(SOURCE, PUSHED), MISSING, 0),
    ("the target is older", Reading(SOURCE, PUSHED), Reading(TARGET), 0),
    ("copies of one file", Reading(SOURCE, PUSHED), Reading(SOURCE, PUSHED), 0),
    ("the other direction", Reading(TARGET, PUSHED), Reading(SOURCE, PUSHED), 0),
)
def test_how_far_the_target_has_everything(source, target, seq):
    assert replicated_seq(source, target) == seq


@cases(
    ("it has pushed", Reading(SOURCE, PUSHED), 7),
    ("it has only received", Reading(TARGET, PUSHED), 0),
    ("it is missing", MISSING, 0),
)
def test_how_far_a_copy_was_pushed(copy, seq):
    assert pushed_seq(copy) == seq


@cases(
    ("as the peer remembers it", Reading(SOURCE, PUSHED), TARGET, False),
    ("an earlier sequence", Reading(SOURCE, PUSHED), replace(TARGET, update_seq=8), True),
    ("the peer is missing", MISSING, TARGET, False),
    ("it only lacks a document", Reading(SOURCE), replace(TARGET, documents=4), False),
)
def test_whether_a_copy_is_older_than_its_peer_remembers(peer, copy, is_older):
    assert knows_later_state(peer, copy) is is_older


PURGES_SENT = {f"_local/purge-mem3-{SOURCE.uuid}-{TARGET.uuid}": Checkpoint(SOURCE.purge_seq)}
SENDER = Reading(SOURCE, PURGES_SENT)
UNPURGED = replace(TARGET, purge_seq=0, documents=6)


@cases(
    ("it has a purged document again", SENDER, UNPURGED, True),
    ("a deleted one", SENDER, replace(UNPURGED, documents=5, deleted=1), True),
    ("the peer is missing", MISSING, UNPURGED, False),
    ("it has not received a purge yet", Reading(SOURCE), UNPURGED, False),
    (
        "it has not received the last purge yet",
        Reading(replace(SOURCE, purge_seq=2), PURGES_SENT),
        UNPURGED,
        False,
    ),
    (
        "that, and it has lost an earlier one",
        Reading(replace(SOURCE, purge_seq=2), PURGES_SENT),
        replace(UNPURGED, documents=7),
        True,
    ),
    ("it has a new document", SENDER, replace(UNPURGED, purge_seq=1), False),
    ("it was filled after the purge", SENDER, replace(UNPURGED, documents=5), False),
    ("that, and it lacks a document", SENDER, replace(UNPURGED, documents=4), False),
)
def test_whether_a_copy_seems_to_lack_purges(peer, copy, seems_so):
    assert seems_to_lack_purges(peer, copy) is seems_so
