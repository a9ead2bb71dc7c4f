"""Divides the work of a move into batches of databases, and says how far it has come."""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from couchdiscover.couch.shards import ShardFile
from couchdiscover.move.steps import Move
from couchdiscover.output.listing import counted, describe_size
from couchdiscover.progress import Overall, Progress, Report, Work, report_batches

DATABASES = 100
"""Databases whose copies are read, filled, named or finished at once."""

BYTES = "bytes"
"""The unit of a progress that is shown as a size."""

Item = TypeVar("Item")

RATE_SECONDS = 5.0
"""Seconds of copying after which the rate is shown."""


class Course:
    """Puts the progress of a phase into words, with its round. ``now`` returns seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._subject = "the remaining shard copies"  # of a run that was stopped
        self._round = self._rounds = 0
        self._copying_since: float | None = None

    def note_plan(
        self, finished: int, rounds: Sequence[Sequence[Move]], *, has_begun: bool
    ) -> None:
        """Notes how many rounds are finished, those that have not begun, and whether the shard maps
        have one that has."""
        if rounds and not (self._rounds or has_begun):
            sizes = [move.size for moves in rounds for move in moves]
            copies = counted(len(sizes), "shard copy", "shard copies")
            self._subject = f"{copies} ({describe_size(sum(sizes))})"
        self._rounds = finished + has_begun + len(rounds)
        self._round = min(finished + 1, self._rounds)
        self._copying_since = None

    def summarize(self, part: Progress) -> Overall | None:
        """Returns the round, the phase and what is left of it, None if this run moves nothing."""
        if not self._round:
            return None
        title = f"Moving {self._subject}, round {self._round} of {self._rounds}"
        left = f"{math.ceil(part.left):,} {part.unit} left"
        if part.unit == BYTES:
            left = f"{describe_size(part.left)} left{self._describe_rate(part)}"
        return Overall(f"{title}, {part.work.value.lower()}", left, part.share)

    def _describe_rate(self, part: Progress) -> str:
        """Returns for example ", 1.8 MB/s, about 3 min", from the average of this round."""
        if part.work is not Work.COPYING:
            return ""
        if self._copying_since is None:
            self._copying_since = self._now()
        seconds = self._now() - self._copying_since
        if seconds < RATE_SECONDS or part.done <= 0 or part.left <= 0:
            return ""
        rate = part.done / seconds
        return f", {describe_size(rate)}/s, about {math.ceil(part.left / rate / 60):,} min"


def group_by_database(
    items: Iterable[Item], file_of: Callable[[Item], ShardFile]
) -> dict[str, list[Item]]:
    """Returns the items by the database of their files, in the order in which they come."""
    groups = dict[str, list[Item]]()
    for item in items:
        groups.setdefault(file_of(item).database, []).append(item)
    return groups


def in_batches(
    report: Report, work: Work, items: Iterable[Item], file_of: Callable[[Item], ShardFile]
) -> Iterator[list[Item]]:
    """Yields items that each concern a file in batches of whole databases, and reports progress."""
    groups = group_by_database(items, file_of)
    for databases in report_batches(report, work, [*groups], DATABASES):
        yield [item for database in databases for item in groups.pop(database)]
