"""The faults that the scaling histories detect, and the documented limitations that they accept.

The histories avoid or tolerate some situations that couchdiscover cannot handle, such as a purge
during a move. So that this hides nothing from users, each such exception is an ``Excuse`` that
names a limit in docs/reference/limits.md, and the code that makes the exception refers to it.
"""

from enum import Enum, StrEnum, unique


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


@unique
class Excuse(Enum):
    """A situation that the histories avoid or accept. The value is its anchor in limits.md."""

    PURGE_DURING_MOVE = "purge-undone"
    WORN_WHILE_AWAY = "worn-while-away"
    WORN_IN_A_FILL = "worn-in-a-fill"
    READY_BEFORE_JOIN = "ready-before-join"
    PEERS_DOWN = "peers-down"
    SETTINGS_NOT_REPAIRED = "settings-not-repaired"
    LIMIT_DURING_MOVE = "limit-during-move"
    LIMIT_AT_THE_END = "limit-at-the-end"
    EMPTY_COPIES_ANSWER = "empty-copies-answer"
    LAST_COPY = "last-copy"
    ONE_VOLUME = "status-202"
    REMOVED_UNREAD = "removed-unread"
    LAST_WRITES_RETURN = "last-writes-return"
    STAYS_DRAINED = "stays-drained"
    NO_REBALANCE = "no-rebalance"
    UNEVEN = "uneven"
    BLOCKED_SHARE = "blocked-share"
    NEWLY_BLOCKING = "newly-blocking"
    BEFORE_ADOPTION = "before-adopt"
    ZONES_AFTER_ADOPT = "zones-after-adopt"
    PARTIAL_COPY = "partial-copy"
    NEWER_PVC = "newer-pvc"
    OLD_SHARE_RECORD = "old-share-record"
    UNFINISHED_REFILL = "unfinished-refill"
