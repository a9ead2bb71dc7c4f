"""Divides the work of a move into batches of databases, and says how far it has come."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import TypeVar

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import ShardFile
from couchdiscover.move.placement import EMPTY_COPY
from couchdiscover.move.steps import Move
from couchdiscover.net.workers import batches
from couchdiscover.output.listing import counted, describe_size
from couchdiscover.output.progress import Bytes, Progress, ProgressDisplay

DATABASES = 100
"""Databases whose copies are read, filled, named or finished at once."""

Item = TypeVar("Item")


class Activity(StrEnum):
    """What a round does, as the title of its progress."""

    COPYING = "Copying"
    INDEXING = "Waiting for indexes"
    WAITING = "Waiting for old requests"
    FINISHING = "Finishing"


SHARES: Mapping[str, tuple[float, float]] = {
    Activity.COPYING: (0.0, 0.6),
    Activity.INDEXING: (0.0, 0.6),  # batches take turns at both, so they count together
    Activity.WAITING: (0.6, 0.9),
    Activity.FINISHING: (0.9, 0.97),
}
"""From where to where each activity brings a round. The rest is for verifying it."""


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

    @property
    def has_rounds(self) -> bool:
        """Whether this run moves anything."""
        return self._round > 0

    def frame(self, part: Progress) -> Progress:
        """Returns the progress of the whole for that of a part. Before the plan, there is none."""
        if not self.has_rounds:
            return part
        start, end = SHARES.get(part.title, (0.0, 0.0))
        of_round = start + (end - start) * part.amount.done / max(1, part.amount.total)
        self._share = max(self._share, (self._round - 1 + of_round) / self._rounds)
        title = f"Moving {self._subject}, round {self._round} of {self._rounds}"
        return Progress.of_share(f"{title}, {part.title.lower()}", self._share)


def group_by_database(
    items: Iterable[Item], file_of: Callable[[Item], ShardFile]
) -> dict[str, list[Item]]:
    """Returns the items by the database of their files, in the order in which they come."""
    groups = dict[str, list[Item]]()
    for item in items:
        groups.setdefault(file_of(item).database, []).append(item)
    return groups


def _size(file: ShardFile, sizes: Mapping[ShardFile, int]) -> int:
    """Returns the bytes that a copy counts for in the plan."""
    return sizes.get(file, 0) + EMPTY_COPY


def moving_sizes(
    observation: Observation, sizes: Mapping[ShardFile, int], databases: Iterable[str]
) -> dict[str, int]:
    """Returns the bytes of the copies that are moving, for each of these databases."""
    maps = (observation.maps[database] for database in databases)
    return {
        shard_map.database: sum(
            _size(shard_map.file(range_), sizes) for range_ in shard_map.moving or ()
        )
        for shard_map in maps
    }


def nothing_done(title: str, sizes: Mapping[str, int]) -> Progress:
    """Returns the progress of work that has not begun. ``sizes`` has the bytes by database."""
    return Progress(title, 0, len(sizes), "databases", Bytes(0, sum(sizes.values())))


def show_batches(
    display: ProgressDisplay, title: str, sizes: Mapping[str, int]
) -> Iterator[list[str]]:
    """Yields the databases of ``sizes`` in batches, and shows how many are done."""
    progress = nothing_done(title, sizes)
    for batch in batches(sizes, DATABASES):
        display.show(progress)
        yield batch
        progress = progress.advanced(len(batch), sum(sizes[database] for database in batch))
    if sizes:
        display.show(progress)


def in_batches(
    display: ProgressDisplay,
    title: str,
    items: Iterable[Item],
    file_of: Callable[[Item], ShardFile],
    sizes: Mapping[ShardFile, int],
) -> Iterator[list[Item]]:
    """Does the same with items that each concern a file. ``sizes`` has the bytes of the files."""
    groups = group_by_database(items, file_of)
    totals = {name: sum(_size(file_of(item), sizes) for item in groups[name]) for name in groups}
    for databases in show_batches(display, title, totals):
        yield [item for database in databases for item in groups.pop(database)]
