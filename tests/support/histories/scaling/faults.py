"""The faults that the histories of a Helm release detect."""

from enum import StrEnum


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
    # after `volume`
    DESTROYED = "a volume is destroyed without --delete"
    DISAPPEARED = "a document is on no volume of a pod, although no plan said so"
    NOT_REPLACED = "a pod is said to have a new volume, but has its old one"
    NOT_ATTACHED = "a pod is said to have a volume, but has another one"
    UNDECIDED = "a command that nothing disturbs neither succeeds nor refuses"


def expect(is_true: object, fault: Fault, *details: object) -> None:
    """Raises AssertionError unless ``is_true``. The fault is the first line of its message."""
    assert is_true, "\n".join(map(str, [fault, *details]))
