"""Recognizes the documented limitations in the output of a command."""

from collections.abc import Collection

from tests.support.data.excuses import Limit
from tests.support.running.processes import Result

CAUSES_OF_TWO_CLUSTERS = {
    Limit.TWO_CLUSTERS,
    Limit.SINGLE_NODE_MEMBER,
    Limit.SINGLE_NODE_RENAMED,
    Limit.UNDRAINED,
    Limit.EDITED_MEMBERS,
}
"""The limits under which pods can end up with different databases of the same name."""

WORDS = {
    Limit.STATUS_202: ["(unavailable)"],
    Limit.ORDERED_READY: ["is open without"],
    Limit.PASSED_OVER: ["Ready outside this cluster"],
    Limit.TWO_CLUSTERS: ["could hide", "CouchDB ignores copies"],
    Limit.BEFORE_ADOPT: ["databases readable"],
    Limit.NO_WAIT_FOR_COPIES: ["not verified as complete"],
    Limit.UNREADABLE_DATABASE: ["Cannot open", "may miss doc", "cannot read shard files"],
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
