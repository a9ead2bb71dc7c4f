"""Divides the work of a move into batches of databases, and says how far it has come."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from couchdiscover.couch.shards import ShardFile
from couchdiscover.move.steps import Move
from couchdiscover.output.listing import counted, describe_size
from couchdiscover.progress import Overall, Progress, Report, Work, report_batches

DATABASES = 100
"""Databases whose copies are read, filled, named or finished at once."""

Item = TypeVar("Item")


SHARES: Mapping[Work, tuple[float, float]] = {
    Work.COPYING: (0.0, 0.6),
    Work.INDEXING: (0.0, 0.6),  # batches take turns at both, so they count together
    Work.OLD_REQUESTS: (0.6, 0.9),
    Work.FINISHING: (0.9, 0.97),
}
"""From where to where each kind of work brings a round. The rest is for verifying it."""


class Course:
    """The one measure of a whole ``rebalance`` or ``drain``: a share that only grows."""

    def __init__(self) -> None:
        self._subject = "the remaining shard copies"  # of a run that was stopped
        self._round = self._rounds = 0
        self._share = 0.0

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

    def summarize(self, part: Progress) -> Overall | None:
        """Returns the progress of the whole for that of a part, None if this run moves nothing."""
        if not self._round:
            return None
        start, end = SHARES.get(part.work, (0.0, 0.0))
        of_round = start + (end - start) * part.share
        self._share = max(self._share, (self._round - 1 + of_round) / self._rounds)
        title = f"Moving {self._subject}, round {self._round} of {self._rounds}"
        return Overall(f"{title}, {part.work.value.lower()}", self._share)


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
