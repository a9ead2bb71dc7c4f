"""The documented limitations, which are the only excuses for a bad outcome of a history.

A random history can reach a state that couchdiscover cannot handle, such as the loss of a range's
last copy. Ignoring such cases ad hoc would hide bugs, and leave users uninformed. So the code that
avoids or accepts such a state names a ``Limit``, and decides there whether that limit applies.
"""

from enum import Enum, unique


@unique
class Limit(Enum):
    """What couchdiscover does not promise. The value is an anchor in limits.md or rare-cases.md."""

    # restarts, and changes that a pod misses
    ORDERED_READY = "ordered-ready"
    STARTS_OPEN = "starts-open"
    JUST_OPENED = "just-opened"
    FROZEN = "frozen"
    PARTITION = "partition"
    BUSY_DOCUMENT = "busy-document"
    NO_WAIT_FOR_COPIES = "no-wait-for-copies"
    UNREADABLE_DATABASE = "unreadable-database"
    SETTINGS_TIE = "settings-tie"
    SETTINGS_NOT_REPAIRED = "settings-not-repaired"
    WORN_WHILE_AWAY = "worn-while-away"
    FILES_STAY = "files-stay"
    # lost volumes
    LAST_COPY = "last-copy"
    STATUS_202 = "status-202"
    SECOND_POD_DOWN = "second-pod-down"
    SECURITY_RESET = "security-reset"
    EMPTY_COPIES_ANSWER = "empty-copies-answer"
    RECREATED_FILE = "recreated-file"
    # moves
    PURGE_UNDONE = "purge-undone"
    WORN_IN_A_FILL = "worn-in-a-fill"
    LIMIT_DURING_MOVE = "limit-during-move"
    LIMIT_AT_THE_END = "limit-at-the-end"
    # changing the number of pods
    UNDRAINED = "undrained"
    NEW_NODE_WITHOUT_DATA = "new-node-without-data"
    NO_REBALANCE = "no-rebalance"
    UNEVEN = "uneven"
    OLD_SHARE_RECORD = "old-share-record"
    STAYS_DRAINED = "stays-drained"
    READY_BEFORE_JOIN = "ready-before-join"
    REMOVED_UNREAD = "removed-unread"
    LAST_WRITES_RETURN = "last-writes-return"
    BLOCKED_SHARE = "blocked-share"
    NEWLY_BLOCKING = "newly-blocking"
    PARTIAL_COPY = "partial-copy"
    # forming a cluster
    TWO_CLUSTERS = "two-clusters"
    UNSEEN_CLUSTER = "unseen-cluster"
    NEW_STATEFULSET = "new-statefulset"
    PASSED_OVER = "passed-over"
    FIRST_POD_ALONE = "first-pod-alone"
    SINGLE_NODE_MEMBER = "single-node-member"
    SINGLE_NODE_RENAMED = "single-node-renamed"
    PERUSER_DISABLED = "peruser-disabled"
    EDITED_MEMBERS = "edited-members"
    # secrets
    NEW_COOKIE = "new-cookie"
    NEW_SECRET = "new-secret"
    # restores
    UNFINISHED_REFILL = "unfinished-refill"
    NEWER_PVC = "newer-pvc"
    BEFORE_ADOPT = "before-adopt"
    ZONES_AFTER_ADOPT = "zones-after-adopt"
