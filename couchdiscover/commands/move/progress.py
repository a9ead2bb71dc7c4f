"""Divides the work of a move into batches of databases."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from couchdiscover.couch.shards import ShardFile
from couchdiscover.output.progress import ReportProgress, Work, report_batches

DATABASES = 100
"""Databases whose copies are read, filled, added to the shard map or finished at once."""

Item = TypeVar("Item")


def group_by_database(
    items: Iterable[Item], file_of: Callable[[Item], ShardFile]
) -> dict[str, list[Item]]:
    """Returns the items by the database of their files, in the order in which they come."""
    groups = dict[str, list[Item]]()
    for item in items:
        groups.setdefault(file_of(item).database, []).append(item)
    return groups


def in_batches(
    report: ReportProgress, work: Work, items: Iterable[Item], file_of: Callable[[Item], ShardFile]
) -> Iterator[list[Item]]:
    """Yields items that each concern a file in batches of whole databases, and reports progress."""
    groups = group_by_database(items, file_of)
    for databases in report_batches(report, work, [*groups], DATABASES):
        yield [item for database in databases for item in groups.pop(database)]
