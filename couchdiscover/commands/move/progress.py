"""Divides the moving of shard copies into batches of whole databases, and reports its progress."""

from collections.abc import Iterable, Iterator
from typing import Protocol, TypeVar

from couchdiscover.couch.shards import ShardFile
from couchdiscover.output.progress import ReportProgress, Work, report_batches

DATABASES = 100
"""The number of databases in a batch. They share each wait for their edited shard maps to reach
all nodes."""


class HasFile(Protocol):
    """Anything that concerns one shard file, such as a ``Copy``, ``Transfer`` or ``Move``."""

    @property
    def file(self) -> ShardFile: ...


Item = TypeVar("Item", bound=HasFile)


def group_by_database(items: Iterable[Item]) -> dict[str, list[Item]]:
    """Groups items by the database of their shard file, keeping their order."""
    groups = dict[str, list[Item]]()
    for item in items:
        groups.setdefault(item.file.database, []).append(item)
    return groups


def in_batches(report: ReportProgress, work: Work, items: Iterable[Item]) -> Iterator[list[Item]]:
    """Yields items in batches that never split a database, and reports the progress of ``work``.

    All ranges of a database share one shard map, and an edit that records moves replaces those that
    the map recorded before. So a caller that records moves needs all of a database's moves in one
    batch, because a second batch would erase those of the first.
    """
    groups = group_by_database(items)
    for databases in report_batches(report, work, [*groups], DATABASES):
        yield [item for database in databases for item in groups.pop(database)]
