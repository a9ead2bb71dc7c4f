"""Formats the result of a dry run as text: what the command would change, and at what cost.

A move can consist of thousands of steps, which nobody can review one by one. So the text shows each
pod's data before and after, and the totals, and only counts the steps for single shard files.
"""

from collections import Counter
from collections.abc import Sequence

from couchdiscover.output.listing import counted, describe_size
from couchdiscover.output.report import PlanSummary, PodPlan, StepReport

UNKNOWN_AMOUNT = "unknown"

STEPS_FOR_ONE_FILE = {
    "copy_shards": ("Create {}.", "new shard copy", "new shard copies"),
    "drop_copy": ("Drop {}.", "shard copy", "shard copies"),
    "delete_unused_copies": ("Delete {}.", "unused shard file", "unused shard files"),
    "copy_late_writes": ("Copy the last writes from {}.", "old file", "old files"),
}
"""The kinds of step that are counted instead of listed, each with a sentence, singular and
plural."""


def pod_rows(summary: PlanSummary) -> list[Sequence[str]]:
    """Returns the table of the pods, with its header."""
    change = "CHANGE" if any(pod.change for pod in summary.pods) else ""
    header = "POD", "COPIES NOW", "AFTER", "DATA NOW", "AFTER", change
    return [header, *map(_pod_row, summary.pods)]


def _pod_row(pod: PodPlan) -> Sequence[str]:
    copies = (
        UNKNOWN_AMOUNT if count is None else f"{count:,}"
        for count in (pod.copies, pod.copies_after)
    )
    return [pod.pod, *copies, _size(pod.bytes), _size(pod.bytes_after), pod.change or ""]


def _size(size: int | None) -> str:
    return UNKNOWN_AMOUNT if size is None else describe_size(size)


def cost_lines(summary: PlanSummary) -> list[str]:
    """Returns the lines below the table: the copies, restarts, waits, feeds and notes."""
    to_copy, waits = "nothing", "none"
    if summary.copies_to_copy:
        size = "size unknown" if summary.bytes_to_copy is None else _size(summary.bytes_to_copy)
        to_copy = f"{_copies(summary.copies_to_copy)} ({size})"
    if summary.wait_seconds:
        waits = f"at least {_duration(summary.wait_seconds)}, plus the time to copy and to index"
    rewound = counted(summary.databases_with_rewinds, "database")
    feeds = f"Feeds:    `_changes` could start again from zero in {rewound}"
    return [
        f"To copy:  {to_copy}",
        *([f"To drop:  {_copies(summary.copies_to_drop)}"] if summary.copies_to_drop else []),
        f"Restarts: {', '.join(summary.restarts) or 'none'}",
        f"Waits:    {waits}",
        *([feeds] if summary.databases_with_rewinds else []),
        *(f"Note:     {note}" for note in summary.notes),
    ]


def _copies(count: int) -> str:
    return counted(count, "shard copy", "shard copies")


def _duration(seconds: int) -> str:
    minutes, rest = divmod(seconds, 60)
    return f"{minutes} min {rest} s" if rest else f"{minutes} min"


def planned_messages(steps: Sequence[StepReport]) -> list[str]:
    """Returns the messages of the steps, with one total for each kind in ``STEPS_FOR_ONE_FILE``.

    The paths of those files appear only in the JSON output and the debug log.
    """
    counts = Counter(step.step for step in steps)
    totals = {
        key: sentence.format(counted(counts[key], noun, plural))
        for key, (sentence, noun, plural) in STEPS_FOR_ONE_FILE.items()
    }
    # All steps of a counted kind map to the same total, which is kept only once.
    return [*dict.fromkeys(totals.get(step.step, step.message) for step in steps)]
