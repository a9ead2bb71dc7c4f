"""The documented limitations that can excuse a bad outcome of a random history.

A random history can reach a state that couchdiscover cannot handle, such as the loss of a shard's
last copy. Ignoring such cases ad hoc would hide bugs and leave users uninformed. So the only
accepted excuses are those in ``Limit``, each of which names an anchor in docs/reference/limits.md.
"""

from collections.abc import Collection
from enum import Enum, unique

from tests.support.running.processes import Result


@unique
class Limit(Enum):
    """A case in which couchdiscover promises less. The value is its anchor in limits.md."""

    PEERS_DOWN = "peers-down"
    NEW_STATEFULSET = "new-statefulset"
    UNSEEN_CLUSTER = "unseen-cluster"
    PASSED_OVER = "passed-over"
    FIRST_POD_ALONE = "first-pod-alone"
    TWO_CLUSTERS = "two-clusters"
    RENAMED_VOLUME = "before-adopt"
    NO_WAIT_FOR_COPIES = "no-wait-for-copies"
    READY_WITH_A_WARNING = "ready-with-a-warning"
    SINGLE_NODE_MEMBER = "single-node-member"
    SINGLE_NODE_RENAMED = "single-node-renamed"
    NEW_COOKIE = "new-cookie"
    PARTITION = "partition"
    LAST_COPY = "last-copy"
    NEW_SECRET = "new-secret"
    PERUSER_DISABLED = "peruser-disabled"
    UNDRAINED = "undrained"
    EDITED_MEMBERS = "edited-members"


CAUSES_OF_TWO_CLUSTERS = {
    Limit.TWO_CLUSTERS,
    Limit.SINGLE_NODE_MEMBER,
    Limit.SINGLE_NODE_RENAMED,
    Limit.UNDRAINED,
    Limit.EDITED_MEMBERS,
}
"""The limits under which pods can end up with different databases of the same name."""

WORDS = {
    Limit.PEERS_DOWN: ["(unavailable)"],
    Limit.FIRST_POD_ALONE: ["other pods could have a cluster"],
    Limit.PASSED_OVER: ["Ready outside this cluster"],
    Limit.TWO_CLUSTERS: ["could hide", "CouchDB ignores copies"],
    Limit.RENAMED_VOLUME: ["databases readable"],
    Limit.NO_WAIT_FOR_COPIES: ["not verified as complete"],
    Limit.READY_WITH_A_WARNING: ["Cannot open", "may miss doc", "cannot read shard files"],
    Limit.LAST_COPY: ["missing from all volumes"],
    Limit.PERUSER_DISABLED: ["`[couch_peruser] enable` is false"],
}
"""For each limit, the phrases by which a command's output tells the user that it applies."""


def said(result: Result) -> str:
    """Returns a result's message, warnings and skipped checks as one string."""
    report = result.json
    return " | ".join([report["message"], *report["warnings"], *report["not_checked"]])


def names(result: Result, limits: Collection[Limit]) -> bool:
    """Whether a result's output mentions one of these limits, which must be keys of ``WORDS``."""
    text = said(result)
    return any(words in text for limit in limits for words in WORDS[limit])
