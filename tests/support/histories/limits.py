"""The documented limitations that can excuse a bad outcome of a random history.

A random history can reach a state that couchdiscover cannot handle, such as the loss of a shard's
last copy. Ignoring such cases ad hoc would hide bugs and leave users uninformed. So the only
accepted excuses are those in ``Limit``, each of which quotes docs/reference/limits.md.
"""

from collections.abc import Collection
from enum import Enum

from tests.support.running.processes import Result


class Limit(Enum):
    """A case in which couchdiscover promises less. The value is a quote from limits.md."""

    PEERS_DOWN = "whose peers are all unavailable opens with the copies that it has"
    NEW_STATEFULSET = "In a StatefulSet's first hour"
    UNSEEN_CLUSTER = "other pods can join the second cluster"
    PASSED_OVER = "an empty first pod then stays outside the cluster"
    FIRST_POD_ALONE = "the first pod can become Ready alone"
    TWO_CLUSTERS = "It does not merge"
    RENAMED_VOLUME = "clients must wait until it has finished"
    NO_WAIT_FOR_COPIES = "A pod does not wait for its copies"
    READY_WITH_A_WARNING = "A member becomes Ready, with a warning, even if"
    SINGLE_NODE_MEMBER = "creates its own `_users`"
    SINGLE_NODE_RENAMED = "assigns copies of a new `_users` to the node's old name"
    NEW_COOKIE = "needs a restart of all pods at once"
    PARTITION = "While members cannot reach each other"
    LAST_COPY = "Only a backup brings back"
    NEW_SECRET = "Sessions can fail during the rollout of a new"
    PERUSER_DISABLED = "has disabled `couch_peruser` on all nodes"
    UNDRAINED = "If the remaining volumes are empty or get lost"
    EDITED_MEMBERS = "does not undo changes that you make in `_nodes`"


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
