"""The faults that the scaling histories detect, and the documented limitations that they accept.

The histories avoid or tolerate some situations that couchdiscover cannot handle, such as a purge
during a move. So that this hides nothing from users, each such exception is an ``Excuse`` that
quotes our documentation, and the code that makes the exception refers to it by name.
"""

from enum import Enum, StrEnum


class Fault(StrEnum):
    """A failed check. To prove that each check works, tests/slow/test_scaling_histories.py provokes
    each of these faults on purpose."""

    WRITE_LOST = "a write is lost or hidden"
    DOCUMENT_BACK = "a deleted document is back"
    DATABASE_HIDDEN = "a database is hidden"
    DATABASE_BACK = "a deleted database is back"
    LOCAL_DOCUMENT_LOST = "a local document is lost"
    SETTING_LOST = "a setting of a database is lost"
    READY_OUTSIDE = "a Ready pod is not a member"
    READ_TOO_EARLY = "peers can read a restarted node that lacks documents"
    POD_STAYS_OUT = "a pod does not start"
    ENDLESS = "a command does not end"
    REPEAT_FAILS = "a repeated drain fails"
    DRAIN_REFUSED = "a drain is refused without a reason"
    BACKUP_REFUSED = "a good backup is refused"
    FALSE_ALARM = "a message reports two clusters, or a missing volume that is there"
    # after exit code 0
    NOT_READY = "a pod is not Ready"
    TOO_MANY_COPIES = "a range has too many copies"
    STAYS_CORDONED = "a pod stays cordoned"
    MAINTENANCE_STAYS = "the maintenance mode stays"
    MOVE_STAYS = "a move stays"
    REMOVED_POD_MAPPED = "a shard map names a removed pod"
    TOO_FEW_COPIES = "a range has too few copies"
    WRONG_MEMBERS = "a node lists the wrong members"
    NO_SHARE = "a pod has not got its share"
    # when the operator follows the messages
    STUCK = "the advice does not help"
    SECOND_PASS = "old files are refused again"
    CHECK_DISAGREES = "check disagrees"
    IDLE_FAILS = "an idle upgrade fails"
    IDLE_WRITES = "an idle upgrade writes"


def expect(is_true: object, fault: Fault, *details: object) -> None:
    """Raises AssertionError unless ``is_true``. The fault is the first line of its message."""
    assert is_true, "\n".join(map(str, [fault, *details]))


class Excuse(Enum):
    """A situation that the histories avoid or accept. The value is a quote from our
    documentation."""

    PURGE_DURING_MOVE = "avoid purges during a move"
    WORN_WHILE_AWAY = "is then deleted, all while one pod is down"
    WORN_IN_A_FILL = "more often than `_revs_limit`"
    READY_BEFORE_JOIN = "Keep clients away until the pod has joined"
    PEERS_DOWN = "It can then lack writes that only these peers have"
    SETTINGS_NOT_REPAIRED = "CouchDB never repairs local documents or `_revs_limit` on a node"
    LIMIT_DURING_MOVE = "You have changed it during the move"
    LIMIT_AT_THE_END = "Until its move is finished, a new copy has the default limit"
    EMPTY_COPIES_ANSWER = "The empty copies answer clients for longer"
    LAST_COPY = "Only a backup brings back"
    ONE_VOLUME = "Writes that got status 202 can be"
    REMOVED_UNREAD = "it could have documents that no other pod has"
    LAST_WRITES_RETURN = "If the pod returns, CouchDB pushes its last writes"
    STAYS_DRAINED = "the returning pod is still marked as"
    NO_REBALANCE = "No `rebalance` follows"
    UNEVEN = "misses an even placement"
    BLOCKED_SHARE = "no copy of its range can move back to that pod"
    NEWLY_BLOCKING = "if you wait, other old files can cause the same warning"
    BEFORE_ADOPTION = "clients must wait until it has finished"
    ZONES_AFTER_ADOPT = "afterwards, which sets the zones"
    PARTIAL_COPY = "an interrupted move, and its database has since been deleted and created again"
    NEWER_PVC = "repeats the deletions that the restore has undone"
    OLD_SHARE_RECORD = "record from before the drain there, and skip the rebalance"
    UNFINISHED_REFILL = "A volume that was being refilled can lack settings and local documents"
